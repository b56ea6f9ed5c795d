"""Suggests the two-line edit that turns an activation called inline in `forward` into a replaceable attribute."""

import ast
import contextlib
import inspect
import textwrap
from collections.abc import Iterable

from torch import nn

FUNCTIONS = {"relu", "relu6", "leaky_relu", "gelu", "silu", "mish", "elu", "selu", "celu", "hardswish"}
LIBRARIES = {"F", "torch", "functional", "nn.functional", "torch.nn.functional"}
POWERS = {"square", "pow"}
LATER_LINES_HINT = "If a later line squares or scales the result, move that into self.act too."
EXAMPLE = f"""A call such as F.gelu(x) cannot be replaced. Change two lines, so that self.act is the whole function:
  in __init__, add:  self.act = nn.GELU()
  in forward, write: x = self.act(x)
{LATER_LINES_HINT}"""


def lines_to_change(blocks: Iterable[nn.Module]) -> str:
    """Returns the edit for the first block whose source calls a known activation, or else a generic example."""
    for cls in dict.fromkeys(type(block) for block in blocks):
        with contextlib.suppress(OSError, TypeError, SyntaxError):  # the source code is not available
            if advice := _advice(cls):
                return advice
    return EXAMPLE


def _advice(cls: type[nn.Module]) -> str | None:
    lines, first = inspect.getsourcelines(cls.forward)
    for statement in ast.walk(ast.parse(textwrap.dedent("".join(lines)))):
        if not isinstance(statement, ast.Assign | ast.Return):
            continue
        for node in ast.walk(statement):  # outer expressions come first, so relu(x) ** 2 is found as a whole
            argument = _input_of(node)
            if argument is None:
                continue
            call, x = ast.unparse(node), ast.unparse(argument)
            changed = ast.unparse(statement).replace(call, f"self.act({x})")
            function = ast.unparse(_NameInput(argument).visit(node))
            place = f"{inspect.getfile(inspect.unwrap(cls.forward))}:{first + statement.lineno - 1}"
            return (
                f"{place} calls {function} inline. Change two lines, so that self.act is the whole function:\n"
                f"  in {cls.__name__}.__init__, add:  self.act = lambda x: {function}\n"
                f"  in {cls.__name__}.forward, write: {changed}\n{LATER_LINES_HINT}"
            )
    return None


def _input_of(node: ast.AST) -> ast.expr | None:
    """Returns the input h of an expression such as F.gelu(h), h.relu() ** 2 or F.relu(h).square(); else None."""
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Pow):
        return _input_of(node.left)
    if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute):
        return None
    if node.args and ast.unparse(node.func.value) in LIBRARIES:
        operand = node.args[0]
    elif node.func.attr in POWERS or not node.args:  # a tensor's method
        operand = node.func.value
    else:
        return None
    if node.func.attr in POWERS:
        return _input_of(operand)
    return operand if node.func.attr in FUNCTIONS else None


class _NameInput(ast.NodeTransformer):
    def __init__(self, part: ast.expr):
        self.part = part

    def visit(self, node: ast.AST) -> ast.AST:
        return ast.Name("x") if node is self.part else self.generic_visit(node)
