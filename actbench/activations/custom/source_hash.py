"""Hashes the part of a Python file that an activation depends on, without executing it. Run names include this hash."""

import ast
import functools
import hashlib
from collections.abc import Iterable
from typing import Any

DISPLAY_ONLY = {"formula", "source", "symbols"}  # class attributes that only affect how an activation is displayed
DEFINITIONS = (ast.ClassDef, ast.FunctionDef)
IMMUTABLE = (ast.Constant, ast.Tuple, ast.UnaryOp, ast.BinOp, ast.unaryop, ast.operator, ast.Load)


def file_hash(code: bytes) -> str:
    """A sha256 of a whole Python file, without its comments, docstrings, layout and `if __name__ == "__main__":`."""
    statements = _parse(code)
    if statements is None:
        return hashlib.sha256(code).hexdigest()
    return hashlib.sha256(repr(_serialised(statements)).encode()).hexdigest()


@functools.lru_cache  # called for every layer of every run in a study
def definition_hash(code: bytes, name: str) -> str:
    """A sha256 of the definition of `name` and everything in the file that it depends on.

    Ignores comments, docstrings, layout, DISPLAY_ONLY attributes, unused definitions and `if __name__ == "__main__":`.
    The module docstring is an exception: it is hashed, and must stay so, or the names of stored runs would change.
    Statements other than imports, definitions and assignments may have side effects, so they are always hashed.
    An unused assignment or definition is hashed if executing it may affect used code, as in `_ = init(W, 2)`.
    """
    statements = _parse(code)
    if statements is None:
        return hashlib.sha256(code).hexdigest()
    nodes = _walk(statements)
    read = {node.attr for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load)}
    ignored = DISPLAY_ONLY - read
    statements = [statement for statement in statements if not _sets(statement, ignored, ast.Attribute)]
    used = _used_statements(statements, _starting_names(name, statements, nodes))
    for node in nodes:
        if isinstance(node, ast.ClassDef):
            node.body = [member for member in node.body if not _sets(member, ignored, ast.Name)]
    serialised = [_serialised(statement) for statement in used]
    return hashlib.sha256(repr(serialised).encode()).hexdigest()


def _parse(code: bytes) -> list[ast.stmt] | None:
    try:
        return [statement for statement in ast.parse(code).body if not _is_main_guard(statement)]
    except SyntaxError, ValueError:  # corrupted, or written for a later version of Python
        return None


def _starting_names(name: str, statements: list[ast.stmt], nodes: list[ast.AST]) -> set[str]:
    """Returns the names that define the activation, or all names in the file if they cannot be determined."""
    all_names: set[str] = set()
    names = {name}  # a helper function may have the registered name too
    for statement in statements:
        all_names |= _bound_names(statement)
        if isinstance(statement, ast.ClassDef) and _is_registered_as(statement, name):
            names.add(statement.name)
    names &= all_names
    if not names or _is_indirect(nodes):
        return all_names
    return names


def _is_registered_as(cls: ast.ClassDef, name: str) -> bool:
    return any(repr(name) in ast.dump(decorator) for decorator in cls.decorator_list)


def _used_statements(statements: list[ast.stmt], starting_names: set[str]) -> list[ast.stmt]:
    """Returns the statements that the names depend on, in the file's order.

    Repeats two steps until nothing is added: collect the statements that bind a used name, then mark every name in
    those statements as used.
    """
    bound_names = [_bound_names(statement) for statement in statements]
    names = set(starting_names)
    used: set[int] = set()  # indices
    while True:
        needed = {i for i, bound in enumerate(bound_names) if not bound or bound & names}
        new = needed - used or _with_side_effects(statements, used)
        if not new:
            return [statements[i] for i in sorted(used)]
        used |= new
        names |= _all_names(statements[i] for i in new)


def _with_side_effects(statements: list[ast.stmt], used: set[int]) -> set[int]:
    """Returns the indices of the unused statements whose execution may change what the used statements compute."""
    used_statements = [statements[i] for i in used]
    variables = _variables(used_statements, statements)
    definitions = {node.name for node in used_statements if isinstance(node, DEFINITIONS)}
    last_call = max((i for i in used if _stores_call_result(statements[i])), default=-1)
    effective = set()
    for i, statement in enumerate(statements):
        if i in used:
            continue
        executed = _executed_parts(statement)
        reached = _reached(executed, statements)
        # An earlier call may advance the random number generator, and so change the result of a used statement.
        may_move_generator = i < last_call and bool(_targets(statement)) and _calls(executed)
        is_called_for_effect = _bound_names(statement) == {"_"} and _calls(executed)
        may_change_variable = bool(_all_names(reached) & variables)
        may_change_definition = bool(_used_as_values(reached) & definitions)
        if may_move_generator or is_called_for_effect or may_change_variable or may_change_definition:
            effective.add(i)
    return effective


def _stores_call_result(statement: ast.stmt) -> bool:
    """Whether the statement stores a call's result, possibly random, in a variable, class attribute or default."""
    if isinstance(statement, ast.ClassDef):
        return any(map(_stores_call_result, statement.body))
    if isinstance(statement, ast.FunctionDef):
        return _calls([*statement.args.defaults, *filter(None, statement.args.kw_defaults)])
    return bool(_targets(statement)) and _calls(_executed_parts(statement))


def _variables(used: list[ast.stmt], statements: list[ast.stmt]) -> set[str]:
    """Returns the names in the used statements whose values can change, because they are mutable or reassigned."""
    variables = set()
    for statement in statements:
        is_constant = isinstance(statement, ast.Assign | ast.AnnAssign) and _is_immutable(statement.value)
        binds_variables = not is_constant and not isinstance(statement, DEFINITIONS)
        for node in ast.walk(statement):
            if isinstance(node, ast.Global):
                variables.update(node.names)
            elif binds_variables and isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                variables.add(node.id)
    return variables & _all_names(used)


def _is_immutable(value: ast.expr | None) -> bool:
    return value is None or all(isinstance(node, IMMUTABLE) for node in ast.walk(value))


def _executed_parts(statement: ast.stmt) -> list[ast.AST]:
    """The parts of a statement that may do more than bind a name when the file is imported."""
    if isinstance(statement, ast.FunctionDef):
        if _calls([statement.args]):  # in a default or an annotation
            return [*statement.decorator_list, statement.args]
        return list(statement.decorator_list)
    if isinstance(statement, ast.ClassDef):
        parts: list[ast.AST] = [*statement.decorator_list, *statement.keywords]
        parts += [ast.Call(base, [], []) for base in statement.bases]  # its __init_subclass__ is called
        for member in statement.body:
            parts += _executed_parts(member)
        return parts
    if isinstance(statement, ast.Assign | ast.AnnAssign):
        sets_a_part = any(isinstance(node, ast.Attribute | ast.Subscript) for node in _walk(_targets(statement)))
        is_lambda = isinstance(statement.value, ast.Lambda)
        return [statement] if sets_a_part or (_calls([statement]) and not is_lambda) else []
    return [] if isinstance(statement, ast.Import | ast.ImportFrom) else [statement]


def _reached(parts: list[ast.AST], statements: list[ast.stmt]) -> list[ast.AST]:
    """Returns `parts` plus all the statements that they depend on by name, directly or transitively."""
    reached = list(parts)
    while True:
        names = _all_names(reached)
        new = [node for node in statements if node not in reached and _bound_names(node) & names]
        if not new:
            return reached
        reached += new


def _used_as_values(parts: list[ast.AST]) -> set[str]:
    """Returns the names that are used as values, that is, other than by being called or subclassed."""
    nodes = _walk(parts)
    called = set()
    for node in nodes:
        if isinstance(node, ast.Call):
            called.add(node.func)
        elif isinstance(node, ast.ClassDef):
            called.update(node.bases)
    return {node.id for node in nodes if isinstance(node, ast.Name) and node not in called}


def _calls(parts: Iterable[ast.AST]) -> bool:
    return any(isinstance(node, ast.Call | ast.NamedExpr) for node in _walk(parts))


def _walk(parts: Iterable[ast.AST]) -> list[ast.AST]:
    nodes: list[ast.AST] = []
    for part in parts:
        nodes += ast.walk(part)
    return nodes


def _all_names(parts: Iterable[ast.AST]) -> set[str]:
    return {node.id for node in _walk(parts) if isinstance(node, ast.Name)}


def _is_main_guard(node: ast.stmt) -> bool:
    return isinstance(node, ast.If) and ast.unparse(node.test).startswith("__name__ ==") and not node.orelse


def _is_indirect(nodes: list[ast.AST]) -> bool:
    """Whether the code may use a definition without naming it: via eval, globals or a decorator from the same file."""
    definitions = [node for node in nodes if isinstance(node, DEFINITIONS)]
    decorators: set[str] = set()
    for definition in definitions:
        decorators |= _all_names(definition.decorator_list)
    is_dynamic = any(isinstance(node, ast.Name) and node.id in ("eval", "globals") for node in nodes)
    return is_dynamic or any(node.name in decorators for node in definitions)


def _sets(statement: ast.stmt, attributes: set[str], target_type: type[ast.expr]) -> bool:
    """Whether the statement assigns only to these attributes. `target_type` is Name in a class, else Attribute."""
    targets = _targets(statement)
    for target in targets:
        last_name = ast.unparse(target).rpartition(".")[2]
        if not isinstance(target, target_type) or last_name not in attributes:
            return False
    return bool(targets)


def _targets(statement: ast.stmt) -> list[ast.expr]:
    if isinstance(statement, ast.Assign):
        return statement.targets
    return [statement.target] if isinstance(statement, ast.AnnAssign | ast.AugAssign) else []


def _bound_names(statement: ast.stmt) -> set[str]:
    """The names that an import, a definition or an assignment binds or changes; empty for other statements."""
    if isinstance(statement, ast.ClassDef | ast.FunctionDef):
        return {statement.name}
    if isinstance(statement, ast.Import | ast.ImportFrom):
        return {alias.asname or alias.name.partition(".")[0] for alias in statement.names if alias.name != "*"}
    return _all_names(_targets(statement))


def _serialised(node: Any) -> Any:
    """A syntax tree as lists and strings, without docstrings and independent of the Python version."""
    if isinstance(node, list):
        return [_serialised(part) for part in node if not _is_docstring(part)]
    if not isinstance(node, ast.AST):
        return repr(node)
    serialised: list[Any] = [type(node).__name__]
    for key, value in ast.iter_fields(node):
        if value is not None and value != []:  # a later Python adds fields, which are empty in older code
            serialised.append((key, _serialised(value)))
    return serialised


def _is_docstring(node: Any) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
