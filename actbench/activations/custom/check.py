"""The checks of `activations check`, which verify the properties that actbench relies on.

All inputs are deterministic, so an activation always gets the same verdict. A check returns a short message with the
measured value, or raises a Finding.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import Any, Literal

import torch
from torch import Tensor, nn
from torch.autograd import gradcheck

from actbench.activations import registry
from actbench.activations.base import Activation, ElementwiseActivation
from actbench.activations.custom.loading import error_text
from actbench.activations.options import (
    UNREGISTERED,
    construct,
    expand_single,
    has_unregistered_parameters,
    options_model,
    suitable_width,
    validate_options,
)
from actbench.errors import BadInput, Problem, rewriting_problems

Status = Literal["pass", "fail", "note"]

WIDTH = 8
BATCH_SHAPES = ((), (5,), (2, 3))  # the axes before F
IN_FP64 = ("state", "gradient", "backward", "bf16", "fp16")  # the checks that run the activation in fp64
FP64_TOLERANCE = 1e-8  # between two computations of a gradient, relative to 1 + |gradient|
COMPILE_TOLERANCE = 1e-4  # between compiled and eager in fp32
MAX_ROUNDOFFS = 1.5  # relative tolerance in unit roundoffs of the low-precision dtype; rounding the result costs 1
ERROR_FLOOR = 0.1  # floor on the denominator of a relative error
LARGE, HUGE = 50.0, 1e4  # input magnitudes: possible in any training run, and rare


@dataclass(frozen=True)
class Verdict:
    """The result of one check, with a short message. A note is neither a pass nor a failure."""

    check: str
    status: Status
    words: str


class Finding(Exception):
    """A failed check or a note, with a message that explains it."""

    def __init__(self, words: str, status: Status = "fail"):
        super().__init__(words)
        self.status = status


@dataclass(frozen=True)
class Subject:
    """The activation under test: its class and the options to make it with."""

    cls: type[Activation]
    options: Mapping[str, Any] = field(default_factory=dict)

    @cached_property
    def width(self) -> int:
        """F."""
        return suitable_width(self.cls, self.options, WIDTH)

    def make(self, **overrides: Any) -> Activation:
        """A new module, in evaluation mode."""
        return construct(self.cls, {**self.options, **overrides}, self.width).eval()

    def make_fp64(self, **overrides: Any) -> Activation:
        """A new fp64 module whose coefficients are perturbed away from kinks and from their initial values."""
        module = self.make(**overrides).double()
        with torch.no_grad():
            for parameter in module.parameters():
                steps = torch.arange(parameter.numel(), dtype=parameter.dtype).view_as(parameter)
                parameter.add_(0.05 + 0.01 * torch.sin(steps))
        return module

    def inputs(self, *shape: int, amplitude: float = 2.0, dtype: torch.dtype = torch.float32) -> list[Tensor]:
        """One tensor per input, in [-amplitude, amplitude]. Avoids round numbers, so it rarely hits a kink."""
        places = torch.arange(torch.Size(shape).numel(), dtype=torch.float64)
        waves = (amplitude * torch.sin(1.7 * places + start) for start in (0.3, 1.1))
        return [wave.view(shape).to(dtype) for wave in waves][: 2 if self.cls.gated else 1]

    def sharings(self) -> dict[str, dict[str, Any]]:
        """The sharing modes to test, as {message prefix: options}; the chosen mode comes first."""
        modes: dict[str, dict[str, Any]] = {"": {}}
        is_open = "sharing" in options_model(self.cls).model_fields.keys() - self.options.keys()
        if is_open and issubclass(self.cls, ElementwiseActivation):
            modes |= {"by channel, ": {"sharing": "channel"}, "in 2 groups, ": {"sharing": 2}}
        return modes


def check(name: str, options: Mapping[str, Any] | None = None, only: Collection[str] | None = None) -> list[Verdict]:
    """Runs all checks, or those named in `only`, on the activation `name` with these options.

    Raises BadInput when there is no such activation or it does not take the options.
    """
    cls = registry.get(name)
    with rewriting_problems(lambda problem: replace(problem, key=f"{name}.{problem.key}")):
        subject = Subject(cls, validate_options(cls, expand_single(name, options or {})))
    start = _verdict("made", subject)
    if start.status == "fail":
        if options:
            raise BadInput(Problem(f"cannot be constructed with these options: {start.words}", key=name))
        return [start]
    verdicts = [start, *(_verdict(key, subject) for key in CHECKS if key != "made" and (only is None or key in only))]
    missing = [attribute for attribute in ("formula", "source") if not getattr(cls, attribute)]
    if missing and only is None:
        verdicts.append(Verdict("description", "note", f"no {' and no '.join(missing)}"))
    return verdicts


def _verdict(key: str, subject: Subject) -> Verdict:
    try:
        return Verdict(key, "pass", CHECKS[key](subject))
    except Finding as finding:
        return Verdict(key, finding.status, str(finding))
    except (Exception, SystemExit) as error:  # a user's own code may raise anything
        if key in IN_FP64 and re.search(r"\b[Dd]ouble\b", str(error)):  # an fp32 constant
            return Verdict(key, "note", f"not checked, since it does not run in fp64: {error_text(error)}")
        return Verdict(key, "fail", error_text(error))


def _initialisation(subject: Subject) -> str:
    """Initialisation is deterministic, and every tensor to save, move or train is a parameter or a buffer."""
    module, second_state = subject.make(), subject.make().state_dict()
    for key, value in vars(module).items():
        if isinstance(value, Tensor) and (value.requires_grad or value.dim()):
            hint = f"nn.Parameter({key})" if value.requires_grad else f'self.register_buffer("{key}", ...)'
            raise Finding(f"self.{key} is a tensor, but neither an nn.Parameter nor a buffer: make it {hint}")
    for key, value in module.state_dict().items():
        if not torch.equal(value, second_state[key]):
            raise Finding(f"self.{key} is initialised differently each time: use torch's generator, without a seed")
    count = sum(parameter.numel() for parameter in module.parameters())
    return f"{count} coefficient{'s' * (count != 1)}, initialised reproducibly"


def _shape(subject: Subject) -> str:
    """The output has the input's shape and dtype."""
    for prefix, sharing in subject.sharings().items():
        module = subject.make(**sharing)
        for sizes in ((*batch, subject.width) for batch in BATCH_SHAPES):
            for dtype in (torch.float32, torch.bfloat16):
                output = module(*subject.inputs(*sizes, dtype=dtype))
                if output.shape != sizes or output.dtype != dtype:
                    change = f"{tuple(sizes)} {dtype} into {tuple(output.shape)} {output.dtype}".replace("torch.", "")
                    raise Finding(f"{prefix}turns {change}")
    return "takes a gate and a value, " * subject.cls.gated + "keeps (F,), (B, F) and (B, T, F)"


def _rows(subject: Subject) -> str:
    """An output depends on its own row alone, and on its own element alone unless `whole_row` says otherwise."""
    module, inputs = subject.make(), subject.inputs(4, subject.width)
    before = module(*inputs)
    for x in inputs:
        x[1, 5] += 0.5
    changed = (module(*inputs) != before).nonzero().tolist()
    if any(row != 1 for row, _ in changed):
        raise Finding("a row's output depends on another row")
    if any(column != 5 for _, column in changed) and not module.whole_row:
        raise Finding("an element's output depends on the rest of its row: set whole_row = True")
    return "row-wise" if module.whole_row else "element-wise"


def _repeatable(subject: Subject) -> str:
    """In evaluation mode the same input gives the same output, regardless of calls in between."""
    module, inputs = subject.make(), subject.inputs(5, subject.width)
    first = module(*inputs)
    module(*subject.inputs(3, subject.width, amplitude=9.0))
    if distance := _distance(module(*inputs), first):
        raise Finding(f"two calls in evaluation mode differ by {distance:.1e}")
    module.train()
    before = {name: value.clone() for name, value in module.state_dict().items()}
    outputs = []
    for seed in (1, 2):
        with torch.random.fork_rng():
            torch.manual_seed(seed)
            outputs.append(module.compute(*inputs))
    if not module.draws and _distance(*outputs) != 0:
        raise Finding(f"it draws random numbers in training: set {subject.cls.__name__}.draws = True")
    for name, value in module.state_dict().items():
        if not torch.equal(value, before[name]):
            raise Finding(
                f"it changes the buffer {name}, and it may be called several times a step, each with some rows"
            )
    return "deterministic"


def _state(subject: Subject) -> str:
    """Loading the state dict of a perturbed, trained module into a new one reproduces its output."""
    if has_unregistered_parameters(subject.make(), subject.width):
        raise Finding(UNREGISTERED)
    module, copy = subject.make_fp64(), subject.make().double()
    module.train()(*subject.inputs(3, subject.width, amplitude=5.0, dtype=torch.float64))
    module.eval()
    copy.load_state_dict(module.state_dict())
    inputs = subject.inputs(5, subject.width, dtype=torch.float64)
    if distance := _distance(module(*inputs), copy(*inputs)):
        raise Finding(f"a copy loaded from the state dict differs by {distance:.1e}: some state is not in it")
    return "a copy loaded from the state dict is equal"


def _curve(subject: Subject) -> str:
    """`curve` returns one finite value per point, as the figures require."""
    x = torch.linspace(-4, 4, 81)
    with torch.no_grad():
        y = subject.make().curve(x, subject.inputs(8, subject.width)[0])
    if y.shape != x.shape or not torch.isfinite(y).all():
        finite = int(torch.isfinite(y).sum())
        raise Finding(f"curve() turns {tuple(x.shape)} into {tuple(y.shape)}, {finite} of it finite")
    return f"from {y.min().item():.3g} to {y.max().item():.3g} on [-4, 4]"


def _gradient(subject: Subject) -> str:
    """Autograd of `compute` matches finite differences in fp64, for every input and coefficient."""
    for prefix, sharing in subject.sharings().items():
        module, inputs = subject.make_fp64(**sharing), subject.inputs(3, subject.width, dtype=torch.float64)
        name = _wrong_gradient(module, inputs)
        if name and _wrong_gradient(module, [x.detach() + 0.05 for x in inputs]):  # a step may have crossed a kink
            if module.surrogate_gradient:
                raise Finding(f"{prefix}the gradient of {name} is a surrogate, as declared", "note")
            hint = f"if this is a surrogate gradient, set {subject.cls.__name__}.surrogate_gradient = True"
            raise Finding(f"{prefix}the gradient of {name} does not match finite differences; {hint}")
    return "matches finite differences in fp64"


def _wrong_gradient(module: Activation, inputs: Sequence[Tensor]) -> str | None:
    """The first input or coefficient whose gradient differs from finite differences."""

    def compute(*_: Tensor) -> Tensor:
        return module.compute(*map(torch.clone, inputs))

    steps: dict[str, Any] = {}  # a function that uses fp32 internally needs coarse steps, or rounding dominates
    if torch.equal(output := compute(), output.float().double()):
        steps = {"eps": 1e-2, "atol": 1e-2, "rtol": 1e-2}
    for name, leaf in _leaves(module, inputs).items():
        if not gradcheck(compute, leaf.requires_grad_(), raise_exception=False, **steps):
            return name
    return None


def _backward(subject: Subject) -> str:
    """The module's gradients match autograd of `compute`, and freezing a coefficient does not change the others."""
    module, inputs = subject.make_fp64(), subject.inputs(3, subject.width, dtype=torch.float64)
    expected = _gradients(module.compute, module, inputs)
    worst = _within(FP64_TOLERANCE, _gradients(module, module, inputs), expected, "autograd of compute")
    for frozen, parameter in module.named_parameters():
        parameter.requires_grad_(False)
        others = {name: value for name, value in expected.items() if name != frozen}
        gradients = _gradients(module, module, inputs)
        worst = max(worst, _within(FP64_TOLERANCE, gradients, others, f"autograd of compute, {frozen} frozen"))
        parameter.requires_grad_(True)
    return f"within {worst:.1e} of autograd of compute in fp64"


def _low_precision(subject: Subject, dtype: torch.dtype) -> str:
    """Low-precision inputs, small and large, give the rounded fp64 result wherever the fp32 result is finite."""
    module, exact = subject.make(), subject.make().double()
    worst, unit = 0.0, torch.finfo(dtype).eps / 2
    for amplitude in (8.0, 200.0):
        inputs = subject.inputs(40, subject.width, amplitude=amplitude, dtype=dtype)
        with torch.no_grad():
            actual, expected = module(*inputs).double(), exact(*(x.double() for x in inputs))
            is_finite = module(*(x.float() for x in inputs)).isfinite()
        fits = is_finite & (expected.abs() < 0.99 * torch.finfo(dtype).max)
        roundoffs = (actual - expected).abs() / expected.abs().clamp(min=ERROR_FLOOR) / unit
        worst = max(worst, roundoffs[fits].nan_to_num(nan=torch.inf).max().item())
    words = f"{worst:.2f} roundings from fp64 ({worst * unit:.1e} relative)"
    if worst > MAX_ROUNDOFFS:
        raise Finding(f"{words}: more than {MAX_ROUNDOFFS}")
    return words


def _range(subject: Subject) -> str:
    """Rows of 0, and of 50 and 1e4 with either sign, have finite values and gradients in fp32."""
    module, values = subject.make(), []
    for x in (0.0, LARGE, -LARGE, HUGE, -HUGE):
        inputs = [torch.full((2, subject.width), x) for _ in subject.inputs(1)]
        output = module(*inputs)[0, 0].item() + 0.0  # no -0
        text = f"f({x:g}) = {output:.3g}"
        bad = [name for name, grad in _gradients(module, module, inputs).items() if not torch.isfinite(grad).all()]
        if not abs(output) < torch.inf or bad:
            text += f", with a non-finite gradient of {bad[0]}" if bad else ""
            if abs(x) == HUGE:
                raise Finding(f"{text}: such an input would end training", "note")
            raise Finding(text)
        values += [text] if abs(x) != LARGE else []
    return ", ".join(values)


def _nan(subject: Subject) -> str:
    """An input that is nan gives nan, and changes no other row."""
    module = subject.make()
    for index in range(len(subject.inputs(1))):
        inputs = subject.inputs(3, subject.width)
        inputs[index][1, 5] = torch.nan
        output = module(*inputs)
        if not output[1, 5].isnan():
            raise Finding(f"maps nan to {output[1, 5].item():.3g}, which would hide a diverged run")
        output[1, slice(None) if module.whole_row else 5] = 0
        if output.isnan().any():
            raise Finding("a nan spreads to other outputs")
    return "propagates nan"


def _compiled(subject: Subject) -> str:
    """It compiles to one graph in training and in evaluation mode, and outputs and gradients match eager mode."""
    module, inputs = subject.make(), subject.inputs(6, subject.width)
    torch.compiler.reset()  # all activations share one recompile limit
    compiled, broken = torch.compile(module, fullgraph=True, backend="aot_eager"), ""
    try:
        module.train()
        compiled(*inputs)
        module.eval()
        compiled(*inputs)
    except Exception as error:
        broken = f"has graph breaks, so it is a little slower: {error_text(error)}"
        compiled = torch.compile(module, backend="aot_eager")
    with torch.no_grad():
        worst = _within(COMPILE_TOLERANCE, {"the output": compiled(*inputs)}, {"the output": module(*inputs)}, "eager")
    gradients, expected = (_gradients(function, module, inputs) for function in (compiled, module))
    worst = max(worst, _within(COMPILE_TOLERANCE, gradients, expected, "eager"))
    if broken:
        raise Finding(broken, "note")
    return f"one graph, within {worst:.1e} of eager"


def _infinity(subject: Subject) -> str:
    """The output of one infinite input."""
    module, values = subject.make(), []
    for x in (torch.inf, -torch.inf):
        inputs = subject.inputs(2, subject.width)
        inputs[0][0, 0] = x
        values.append(f"f({x:g}) = {module(*inputs)[0, 0].item() + 0.0:.3g}")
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


def _loss(output: Tensor) -> Tensor:
    """A weighted sum with a different weight for every element."""
    weights = torch.cos(torch.arange(output.numel(), dtype=torch.float64)).to(output.dtype)
    return (output * weights.view_as(output)).sum()


def _leaves(module: nn.Module, inputs: Sequence[Tensor]) -> dict[str, Tensor]:
    learnable = {name: parameter for name, parameter in module.named_parameters() if parameter.requires_grad}
    names = ("x",) if len(inputs) == 1 else ("gate", "value")
    return {**dict(zip(names, inputs, strict=True)), **learnable}


def _gradients(function: Callable[..., Tensor], module: nn.Module, inputs: Sequence[Tensor]) -> dict[str, Tensor]:
    """The gradients with respect to every input and trainable coefficient, by name."""
    inputs = [x.detach().requires_grad_() for x in inputs]
    leaves = _leaves(module, inputs)
    loss = _loss(function(*map(torch.clone, inputs)))  # it may overwrite them
    gradients = torch.autograd.grad(loss, list(leaves.values()), materialize_grads=True)
    return dict(zip(leaves, gradients, strict=True))


def _within(limit: float, values: dict[str, Tensor], expected: dict[str, Tensor], reference: str) -> float:
    """The largest distance, relative to 1 + |expected|. Raises a Finding when it is over the limit."""
    errors = {name: ((values[name] - expected[name]).abs() / (1 + expected[name].abs())) for name in expected}
    worst = {name: value.nan_to_num(nan=torch.inf).max().item() for name, value in errors.items()}
    name = max(worst, key=lambda key: worst[key])
    if worst[name] > limit:
        by = name if name.startswith("the ") else f"the gradient of {name}"
        raise Finding(f"{by} is {worst[name]:.1e} from {reference}")
    return worst[name]
