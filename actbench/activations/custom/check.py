"""The checks of `activations check`, which verify the properties that actbench relies on.

All inputs are deterministic, so an activation always gets the same result. Each check either returns a short message
with the measured value, or raises a Finding.
"""

import math
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.autograd import gradcheck

from actbench.activations import registry
from actbench.activations.arguments import BLOCK, ONLY_THE_GATE, is_block, with_required_layer_index
from actbench.activations.base import Activation
from actbench.activations.constructor import is_gated, suitable_width
from actbench.activations.custom.blocks.blueprint import BlockFactory
from actbench.activations.custom.blocks.hints import why_not_comparable
from actbench.activations.custom.check_subject import Finding, Status, Subject, gradients_of, leaves_of, within
from actbench.activations.custom.faults import (
    IS_COMPLEX,
    MIXES_TOKENS,
    NO_GRADIENT,
    OTHER_AXIS,
    UNREGISTERED,
    are_close,
    complex_parameters,
    has_unregistered_parameters,
    loose_tensor_message,
    loose_tensors,
    means_other_axis,
    mixes_tokens,
    unreached_parameters,
)
from actbench.activations.custom.loading import error_text
from actbench.activations.options import SMALL_WIDTH, example, expand_single, looks_like_block
from actbench.activations.validation import validate_options
from actbench.errors import BadInput, Problem, rewriting_problems

LENGTH = 64  # sequence length for the check that tokens are not mixed
BATCH_SHAPES = ((), (5,), (2, 3))  # the axes before F
FOR_COMPARISON = ("made", "shape", "repeatable", "state", "rows", "gradient", "nan")  # run by `try` and by studies
FOR_BLOCKS = ("shape", "rows", "repeatable", "state", "compile")  # the other checks do not apply to a whole block
AS_BLOCK = f"if it is a whole feed-forward block, use try --block, or the option {BLOCK}=true; or {ONLY_THE_GATE}"
IN_FP64 = ("state", "gradient", "backward", "bf16", "fp16")  # the checks that run the activation in fp64
FP64_TOLERANCE = 1e-8  # between two computations of a gradient, relative to 1 + |gradient|
COMPILE_TOLERANCE = 1e-4  # between compiled and eager in fp32
MAX_ROUNDOFFS = 1.5  # relative tolerance in unit roundoffs of the low-precision dtype; rounding the result costs 1
ERROR_FLOOR = 0.1  # floor on the denominator of a relative error
LARGE = 50.0  # an input magnitude that can occur in any training run
HUGE = 1e4  # an input magnitude that rarely occurs


@dataclass(frozen=True)
class Verdict:
    """The result of one check, with a short message. A note is neither a pass nor a failure."""

    check: str
    status: Status
    words: str


def check(name: str, options: Mapping[str, Any] | None = None, only: Collection[str] | None = None) -> list[Verdict]:
    """Runs all checks, or those named in `only`, on the activation `name` with these options.

    Raises BadInput if the activation does not exist or does not accept the options.
    """
    cls = registry.get(name)
    if options and is_block(options):  # raises an error that names any missing option
        example(name, with_required_layer_index(cls, options), SMALL_WIDTH)

    def explained(problem: Problem) -> Problem:
        if problem.kind == "no option" and looks_like_block(name, options or {}):
            problem = replace(problem, hint=AS_BLOCK)
        return replace(problem, key=f"{name}.{problem.key}")

    with rewriting_problems(explained):
        subject = Subject(
            cls, validate_options(cls, expand_single(name, with_required_layer_index(cls, options or {})))
        )
    start = _verdict("made", subject)
    if start.status == "fail":
        if options:
            raise BadInput(Problem(f"cannot be constructed with these options: {start.words}", key=name))
        return [start]
    verdicts = [start]
    as_block = is_block(subject.options)
    for key in FOR_BLOCKS if as_block else CHECKS:
        if key != "made" and (only is None or key in only):
            verdicts.append(_verdict(key, subject))
    missing = [attribute for attribute in ("formula", "source") if not getattr(cls, attribute)]
    if as_block:
        verdicts.append(_block_verdict(subject))
    elif any(verdict.status == "fail" for verdict in verdicts) and looks_like_block(name, subject.options):
        verdicts.insert(1, Verdict("block", "fail", f"it has its own weight matrices: {AS_BLOCK}"))
    elif missing and only is None:
        verdicts.append(Verdict("description", "note", f"attributes that are not set: {', '.join(missing)}"))
    return verdicts


def check_for_comparison(name: str, options: Mapping[str, Any], as_typed: str) -> None:
    for verdict in check(name, options, FOR_COMPARISON):
        if verdict.status != "fail":
            continue
        hint = f"for details: actbench activations check {as_typed.partition('(')[0]}"
        if is_block(options) or verdict.check == "block":  # the message already ends with the remedy
            hint = ""
        raise BadInput(Problem(f"{verdict.check}: {verdict.words}", as_typed, hint=hint))


def _block_verdict(subject: Subject) -> Verdict:
    factory = BlockFactory(subject.cls, subject.options, suitable_width(subject.cls, subject.options, 64))
    if reason := why_not_comparable(factory):
        return Verdict("block", "fail", f"it {reason}")
    return Verdict("block", "note", "the curve, range and gradient of a whole block are not checked")


def _verdict(key: str, subject: Subject) -> Verdict:
    try:
        return Verdict(key, "pass", CHECKS[key](subject))
    except Finding as finding:
        return Verdict(key, finding.status, str(finding))
    except (Exception, SystemExit) as error:  # user code may raise anything
        if key in IN_FP64 and re.search(r"\b[Dd]ouble\b", str(error)):  # typically caused by an fp32 constant
            return Verdict(key, "note", f"not checked, since it does not run in fp64: {error_text(error)}")
        return Verdict(key, "fail", error_text(error))


def _initialisation(subject: Subject) -> str:
    """Initialisation is deterministic, and every tensor attribute is registered as a parameter or a buffer."""
    module = subject.make()
    if names := complex_parameters(module):
        raise Finding(f"{names[0]} {IS_COMPLEX}")
    second_state = subject.make().state_dict()
    for key, value in module.state_dict().items():
        if not are_close(value, second_state[key]):
            raise Finding(f"self.{key} is initialised differently each time: use torch's generator, without a seed")
    for key, value in loose_tensors(module).items():
        if key in vars(module) or value.requires_grad:
            raise Finding(loose_tensor_message(key, value))
        raise Finding(f"it runs on a CPU only, since {loose_tensor_message(key, value)}", "note")
    count = sum(parameter.numel() for parameter in module.parameters())
    noun = "coefficient" if count == 1 else "coefficients"
    return f"{count} {noun}, initialised reproducibly"


def _shape(subject: Subject) -> str:
    for prefix, sharing in subject.sharings().items():
        module = subject.make(**sharing)
        for batch in BATCH_SHAPES:
            sizes = (*batch, subject.width)
            for dtype in (torch.float32, torch.bfloat16):
                output = module(*subject.inputs(*sizes, dtype=dtype))
                if output.shape != sizes or output.dtype != dtype:
                    change = f"{tuple(sizes)} {dtype} into {tuple(output.shape)} {output.dtype}".replace("torch.", "")
                    raise Finding(f"{prefix}turns {change}")
    message = "keeps (F,), (B, F) and (B, T, F)"
    return f"takes a gate and a value, {message}" if is_gated(subject.cls, subject.options) else message


def _rows(subject: Subject) -> str:
    """An output depends only on its own row (token), and only on its own element unless `whole_row` is set."""
    for training in (False, True):
        if mixes_tokens(subject.make, subject.width, LENGTH, training=training):
            raise Finding(f"a row's output depends on another row: it {MIXES_TOKENS}")
    if is_block(subject.options):
        return "token by token"
    module = subject.make()
    inputs = subject.inputs(4, subject.width)
    before = module(*inputs)
    if not are_close(before, module(*inputs)):  # not deterministic, which `_repeatable` reports
        return "token by token"
    for x in inputs:
        x[1, 5] += 0.5
    is_same = torch.isclose(module(*inputs), before, rtol=0, atol=0, equal_nan=True)
    changed = (~is_same).nonzero().tolist()
    if any(row != 1 for row, _ in changed):
        raise Finding("a row's output depends on another row")
    if any(column != 5 for _, column in changed) and not module.whole_row:
        raise Finding("an element's output depends on the rest of its row: set whole_row = True")
    if means_other_axis(subject.make(), subject.width):
        raise Finding(f"it {OTHER_AXIS}")
    return "row-wise" if module.whole_row else "element-wise"


def _repeatable(subject: Subject) -> str:
    """In evaluation mode the same input gives the same output, regardless of calls in between."""
    module = subject.make()
    inputs = subject.inputs(5, subject.width)
    first = module(*inputs)
    module(*subject.inputs(3, subject.width, amplitude=9.0))
    if distance := _distance(module(*inputs), first):
        hint = "if it calls F.dropout or the like, pass training=self.training"
        raise Finding(f"two calls in evaluation mode differ by {distance:.1e}: {hint}")
    module.train()
    before = {name: value.clone() for name, value in module.state_dict().items()}
    outputs = []
    for seed in (1, 2):
        with torch.random.fork_rng(devices=[]):  # by default, fork_rng initialises every GPU, even a broken one
            torch.default_generator.manual_seed(seed)
            outputs.append(module.compute(*inputs))
    if not module.draws and _distance(*outputs) != 0:
        raise Finding(f"it draws random numbers in training: set {subject.cls.__name__}.draws = True")
    for name, value in module.state_dict().items():
        if not torch.equal(value, before[name]):
            reason = "it may be called several times per step, each time on a subset of the rows"
            raise Finding(f"it changes the buffer {name}, but {reason}")
    return "deterministic"


def _state(subject: Subject) -> str:
    """The state dict reproduces the module's output, even after the module is perturbed and called in training mode."""
    if has_unregistered_parameters(subject.make(), subject.width):
        raise Finding(UNREGISTERED)
    module = subject.make_fp64()
    copy = subject.make().double()
    module.train()(*subject.inputs(3, subject.width, amplitude=5.0, dtype=torch.float64))
    module.eval()
    copy.load_state_dict(module.state_dict())
    inputs = subject.inputs(5, subject.width, dtype=torch.float64)
    if distance := _distance(module(*inputs), copy(*inputs)):
        raise Finding(f"a copy loaded from the state dict differs by {distance:.1e}: some state is not saved")
    return "a copy loaded from the state dict is equal"


def _curve(subject: Subject) -> str:
    """`curve` returns one finite value per point, as the figures require."""
    x = torch.linspace(-4, 4, 81)
    with torch.no_grad():
        y = subject.make().curve(x, subject.inputs(8, subject.width)[0])
    if y.shape != x.shape or not torch.isfinite(y).all():
        finite = int(torch.isfinite(y).sum())
        raise Finding(f"curve() turns {tuple(x.shape)} into {tuple(y.shape)}, with {finite} finite values")
    return f"from {y.min().item():.3g} to {y.max().item():.3g} on [-4, 4]"


def _gradient(subject: Subject) -> str:
    """Autograd of `compute` matches finite differences in fp64, for every input and coefficient."""
    for prefix, sharing in subject.sharings().items():
        module = subject.make_fp64(**sharing)
        inputs = subject.inputs(3, subject.width, dtype=torch.float64)
        name = _wrong_gradient(module, inputs)
        # Retry, in case a finite difference crossed a kink.
        if name and _wrong_gradient(module, [x.detach() + 0.05 for x in inputs]):
            if module.surrogate_gradient:
                raise Finding(f"{prefix}the gradient of {name} is a surrogate, as declared", "note")
            if name in unreached_parameters(subject.make(**sharing), subject.width):
                raise Finding(f"{prefix}{name} {NO_GRADIENT}")
            hint = f"if this is a surrogate gradient, set {subject.cls.__name__}.surrogate_gradient = True"
            raise Finding(f"{prefix}the gradient of {name} does not match finite differences; {hint}")
    return "matches finite differences in fp64"


def _wrong_gradient(module: Activation, inputs: Sequence[Tensor]) -> str | None:
    def compute(*_: Tensor) -> Tensor:
        return module.compute(*map(torch.clone, inputs))

    output = compute()
    steps: dict[str, Any] = {}
    if torch.equal(output, output.float().double()):  # computed in fp32, so rounding would swamp small steps
        steps = {"eps": 1e-2, "atol": 1e-2, "rtol": 1e-2}
    for name, leaf in leaves_of(module, inputs).items():
        if not gradcheck(compute, leaf.requires_grad_(), raise_exception=False, **steps):
            return name
    return None


def _backward(subject: Subject) -> str:
    """The module's gradients match autograd of `compute`, and freezing a coefficient does not change the others."""
    module = subject.make_fp64()
    inputs = subject.inputs(3, subject.width, dtype=torch.float64)
    expected = gradients_of(module.compute, module, inputs)
    worst = within(FP64_TOLERANCE, gradients_of(module, module, inputs), expected, "autograd of compute")
    for frozen, parameter in module.named_parameters():
        parameter.requires_grad_(False)
        others = {name: value for name, value in expected.items() if name != frozen}
        gradients = gradients_of(module, module, inputs)
        worst = max(worst, within(FP64_TOLERANCE, gradients, others, f"autograd of compute, {frozen} frozen"))
        parameter.requires_grad_(True)
    return f"within {worst:.1e} of autograd of compute in fp64"


def _low_precision(subject: Subject, dtype: torch.dtype) -> str:
    """For small and large inputs in `dtype`, the output matches fp64 up to rounding, wherever it is finite in fp32."""
    module = subject.make()
    exact = subject.make().double()
    worst = 0.0
    unit = torch.finfo(dtype).eps / 2
    for amplitude in (8.0, 200.0):
        inputs = subject.inputs(40, subject.width, amplitude=amplitude, dtype=dtype)
        with torch.no_grad():
            actual = module(*inputs).double()
            expected = exact(*(x.double() for x in inputs))
            is_finite = module(*(x.float() for x in inputs)).isfinite()
        fits = is_finite & (expected.abs() < 0.99 * torch.finfo(dtype).max)
        roundoffs = (actual - expected).abs() / expected.abs().clamp(min=ERROR_FLOOR) / unit
        worst = max(worst, roundoffs[fits].nan_to_num(nan=torch.inf).max().item())
    words = f"{worst:.2f} unit roundoffs from fp64 ({worst * unit:.1e} relative)"
    if worst > MAX_ROUNDOFFS:
        raise Finding(f"{words}: more than {MAX_ROUNDOFFS}")
    return words


def _range(subject: Subject) -> str:
    """Outputs and gradients are finite in fp32 for constant rows of 0, ±50 and ±1e4."""
    module = subject.make()
    values = []
    for x in (0.0, LARGE, -LARGE, HUGE, -HUGE):
        inputs = [torch.full((2, subject.width), x) for _ in subject.inputs(1)]
        output = module(*inputs)[0, 0].item() + 0.0  # adding 0.0 turns -0.0 into 0.0
        text = f"f({x:g}) = {output:.3g}"
        gradients = gradients_of(module, module, inputs)
        not_finite = [name for name, gradient in gradients.items() if not gradient.isfinite().all()]
        if not_finite:
            text += f", with a non-finite gradient of {not_finite[0]}"
        if not_finite or not math.isfinite(output):
            if abs(x) == HUGE:
                raise Finding(f"{text}: such an input would make training diverge", "note")
            raise Finding(text)
        if abs(x) != LARGE:
            values.append(text)
    return ", ".join(values)


def _nan(subject: Subject) -> str:
    """A nan input gives a nan output, and no other output becomes nan. With `whole_row`, it may spread in its row."""
    module = subject.make()
    for index in range(len(subject.inputs(1))):
        inputs = subject.inputs(3, subject.width)
        inputs[index][1, 5] = torch.nan
        output = module(*inputs)
        if not output[1, 5].isnan():
            raise Finding(f"maps nan to {output[1, 5].item():.3g}, which would hide a diverged run")
        may_be_nan = slice(None) if module.whole_row else 5
        output[1, may_be_nan] = 0
        if output.isnan().any():
            raise Finding("a nan spreads to other outputs")
    return "propagates nan"


def _compiled(subject: Subject) -> str:
    """The activation compiles to one graph in both modes, and its outputs and gradients match eager mode."""
    module = subject.make()
    inputs = subject.inputs(6, subject.width)
    torch.compiler.reset()  # all activations share one recompile limit
    compiled = torch.compile(module, fullgraph=True, backend="aot_eager")
    broken = ""
    try:
        module.train()
        compiled(*inputs)
        module.eval()
        compiled(*inputs)
    except Exception as error:
        broken = f"has graph breaks, so it is a little slower: {error_text(error)}"
        compiled = torch.compile(module, backend="aot_eager")
    with torch.no_grad():
        worst = within(COMPILE_TOLERANCE, {"the output": compiled(*inputs)}, {"the output": module(*inputs)}, "eager")
    gradients = gradients_of(compiled, module, inputs)
    expected = gradients_of(module, module, inputs)
    worst = max(worst, within(COMPILE_TOLERANCE, gradients, expected, "eager"))
    if broken:
        raise Finding(broken, "note")
    return f"one graph, within {worst:.1e} of eager"


def _infinity(subject: Subject) -> str:
    """Reports the outputs for +inf and -inf as a note. Any output is acceptable."""
    module = subject.make()
    values = []
    for x in (torch.inf, -torch.inf):
        inputs = subject.inputs(2, subject.width)
        inputs[0][0, 0] = x
        output = module(*inputs)[0, 0].item() + 0.0  # adding 0.0 turns -0.0 into 0.0
        values.append(f"f({x:g}) = {output:.3g}")
    raise Finding(", ".join(values), "note")


CHECKS: dict[str, Callable[[Subject], str]] = {
    "made": _initialisation,
    "shape": _shape,
    "rows": _rows,
    "repeatable": _repeatable,
    "state": _state,
    "curve": _curve,
    "gradient": _gradient,
    "backward": _backward,
    "bf16": partial(_low_precision, dtype=torch.bfloat16),
    "fp16": partial(_low_precision, dtype=torch.float16),
    "range": _range,
    "nan": _nan,
    "compile": _compiled,
    "infinity": _infinity,
}


def _distance(a: Tensor, b: Tensor) -> float:
    return (a - b).abs().nan_to_num(nan=torch.inf).max().item()
