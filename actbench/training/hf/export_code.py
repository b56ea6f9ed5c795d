"""Writes the Python code of an exported model whose activations are not available in `transformers`.

The code needs only PyTorch and `transformers`: each activation is traced to a graph of PyTorch's operators.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import redirect_stderr
from copy import deepcopy
from io import StringIO
from string import Template
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from actbench.activations import Activation
from actbench.activations.custom.loading import error_text
from actbench.errors import BadInput, Problem
from actbench.training.hf.conversion import WeightNames

IN_PLACE = re.compile(r"[a-z]\w*_|__setitem__|__i(add|sub|mul|truediv)__")  # names of methods, such as clamp_
SUBCLASS = Template("""

class Actbench$base(OwnActivations, $base):
    pass


register(Actbench$base, transformers.$auto)
""")
CODE = Template('''"""Models with the activation functions that they were trained with, which transformers lacks.

Each `activation_N` is a function's graph as torch.export writes it: coefficients and inputs (N, F) to outputs (N, F).
"""

import json
from copy import copy

import torch
import transformers
from torch import inf, nan, nn
from transformers import $bases

$functions

# Values before training, as JSON. Along an axis on which they are all the same, only the first is written.
STARTS = [
$starts]
# For each layer, its function and its tensors: shape, type, whether it is learned, and its index in STARTS.
LAYERS = [
$layers]
# False if the original has its own backward pass, noise or running statistics, which a graph does not hold.
IS_TRAINABLE = $is_trainable


class Activation(nn.Module):
    """A function of (..., F) with learned coefficients, computed in fp32."""

    def __init__(self, function, tensors):
        super().__init__()
        self.function, self.tensors = function, tensors
        for name, (shape, dtype, learned, _) in tensors.items():
            if learned:
                self.register_parameter(name, nn.Parameter(torch.empty(shape, dtype=dtype)))
            else:
                self.register_buffer(name, torch.empty(shape, dtype=dtype))
        self.reset_parameters()

    @torch.no_grad()
    def reset_parameters(self, fill=torch.Tensor.copy_):
        """Sets the coefficients and buffers to their values before training."""
        for name, (_, dtype, _, start) in self.tensors.items():
            values = json.loads(STARTS[start], object_hook=lambda parts: complex(**parts))
            fill(getattr(self, name), torch.tensor(values, dtype=dtype, device="cpu"))

    def forward(self, *inputs):
        if self.training and torch.is_grad_enabled() and not IS_TRAINABLE:
            raise RuntimeError("this export's activation is for inference, since it would train in another way")
        self.device = inputs[0].device
        tensors = [*(getattr(self, name) for name in self.tensors), *(x.flatten(0, -2) for x in inputs)]
        (y,) = self.function(self, *(x.float() if x.is_floating_point() else x for x in tensors))
        return y.reshape(inputs[0].shape).to(inputs[0].dtype)


class GatedMLP(nn.ModuleDict):
    """A Llama's feed-forward block whose activation receives both the gate and the value."""

    def forward(self, x):
        return self.down_proj(self.act_fn(self.gate_proj(x), self.up_proj(x)))


class OwnActivations:
    """Builds a model of transformers, and replaces its activations."""

    def __init__(self, config):
        unknown, config.$key = config.$key, "$placeholder"
        super().__init__(config)
        if hasattr(getattr(self, "classifier", None), "config"):  # RoFormer's looks its activation up at each call
            self.classifier.config = copy(config)
        config.$key = unknown  # so that loading without this file fails
        layers = self.base_model.$layer
        if len(layers) > len(LAYERS) and LAYERS.count(LAYERS[0]) < len(LAYERS):
            raise ValueError(f"the activations of its {len(LAYERS)} layers differ, so this model cannot have more")
        for number, layer in enumerate(layers):
            layer.$activation = Activation(*LAYERS[number % len(LAYERS)])
            if config.model_type == "llama":
                layer.mlp = GatedMLP(layer.mlp.named_children())

    def initialize_weights(self):
        """Also initialises the coefficients that a checkpoint lacks."""
        activations = [module for module in self.modules() if isinstance(module, Activation)]
        try:
            from transformers.initialization import copy_  # leaves alone what was loaded
        except ImportError:  # version 4 marks the modules that it loads
            copy_ = torch.Tensor.copy_
            activations = [module for module in activations if not getattr(module, "_is_hf_initialized", False)]
        super().initialize_weights()
        for activation in activations:
            activation.reset_parameters(copy_)


def register(model_class, auto_class):
    """Makes a class known to `save_pretrained`, and to pipelines, which call other classes unsupported."""
    model_class.register_for_auto_class(auto_class.__name__)
    # Registered under the library's configuration itself, it would replace the library's class for every model.
    config_class = model_class.config_class
    unused_config = type(config_class.__name__, (config_class,), {"__module__": __name__})
    auto_class.register(unused_config, model_class, exist_ok=True)
$classes''')


def write_code(
    trained: Sequence[Activation],
    untrained: Sequence[Activation],
    bases: Mapping[str, str],
    names: WeightNames,
    width: int,
    setting: tuple[str, str],
) -> tuple[str, dict[str, Tensor]]:
    """Returns the model's source code, and the activations' trained tensors by their state dict keys.

    `bases` maps each Auto class to its model class. The code defines a subclass of each model class, which uses each
    layer's own activation. A model that is built from the configuration alone is initialised with the values of
    `untrained`. `setting` is a pair: the configuration's key for the activation, and the placeholder value with which
    the base classes are built. Raises BadInput if an activation cannot be traced.
    """
    functions: dict[str, str] = {}  # names by code
    starts: dict[str, int] = {}  # indices by JSON text
    layers: list[str] = []
    coefficients: dict[str, Tensor] = {}
    is_trainable = True
    for number, (activation, new) in enumerate(zip(trained, untrained, strict=True)):
        program = _graph(activation, width)
        is_trainable = is_trainable and _trains_alike(activation, program, width)
        initial = dict(new.named_parameters(remove_duplicate=False)) | dict(new.named_buffers(remove_duplicate=False))
        declared = {}
        for path, tensor in _tensors(program).items():
            name = path.replace(".", "_")
            start = _as_json(initial.get(path, tensor))  # a constant of the graph is neither parameter nor buffer
            index = starts.setdefault(start, len(starts))
            declared[name] = (tuple(tensor.shape), tensor.dtype, tensor.requires_grad, index)
            coefficients[f"{names.layer}.{number}.{names.activation}.{name}"] = tensor
        function = functions.setdefault(_source(program), f"activation_{len(functions)}")
        layers.append(f"    ({function}, {declared}),\n")
    definitions = [code.replace("def forward(", f"def {name}(", 1) for code, name in functions.items()]
    source = CODE.substitute(
        bases=", ".join(bases.values()),
        functions="\n\n\n".join(definitions),
        starts="".join(f"    {start!r},\n" for start in starts),
        layers="".join(layers),
        is_trainable=is_trainable,
        key=setting[0],
        placeholder=setting[1],
        layer=names.layer.partition(".")[2],
        activation=names.activation,
        classes="".join(SUBCLASS.substitute(auto=auto, base=base) for auto, base in bases.items()),
    )
    return source, coefficients


def _as_json(tensor: Tensor) -> str:
    """Returns, as JSON, the fewest values that broadcast to the tensor.

    This keeps the file short, because per-channel coefficients are usually initialised to one value.
    """
    for axis in range(tensor.ndim):
        if tensor.numel() and (tensor == tensor.narrow(axis, 0, 1)).all():
            tensor = tensor.narrow(axis, 0, 1)
    return json.dumps(tensor.tolist(), default=lambda number: {"real": number.real, "imag": number.imag})


class _ThroughDetach(TorchFunctionMode):
    """Rewrites updates of a coefficient that bypass autograd as in-place updates of `coefficient.detach()`.

    torch.export fails on reading `.data` and drops an assignment to it. It also drops `torch.no_grad()`, without which
    a parameter cannot be changed in place.
    """

    def __torch_function__(self, func: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None) -> Any:
        data: Any = Tensor.data
        if func == data.__get__:
            return args[0].detach()
        if func == data.__set__:
            args[0].detach().copy_(args[1].detach())
            return None
        is_parameter = bool(args) and isinstance(args[0], Tensor) and args[0].requires_grad
        if is_parameter and IN_PLACE.fullmatch(func.__name__):
            func(args[0].detach(), *args[1:], **(kwargs or {}))
            return args[0]
        return func(*args, **(kwargs or {}))


class _Compute(nn.Module):
    """Wraps an activation's `compute`, including any scale matching, in a module."""

    def __init__(self, activation: Activation):
        super().__init__()
        self.activation = activation

    def forward(self, inputs: list[Tensor]) -> Tensor:
        with _ThroughDetach():
            return self.activation.compute_at_scale(*inputs)


@torch.no_grad()  # otherwise a `with torch.no_grad()` in the activation becomes a subgraph
def _graph(activation: Activation, width: int) -> torch.export.ExportedProgram:
    """Exports the activation as a single graph with inputs (N, F). Raises BadInput if that fails."""
    inputs = [torch.ones(3, width) for _ in range(1 + activation.gated)]
    rows = [{0: torch.export.Dim.DYNAMIC} for _ in inputs]
    try:
        with redirect_stderr(StringIO()):  # torch prints the partial graph there
            program = torch.export.export(_Compute(activation), (inputs,), dynamic_shapes=(rows,))
        if list(program.graph_module.children()):
            raise ValueError("it is several graphs")
    except Exception as error:  # torch may raise anything while tracing user code
        hint = "torch.export must trace it as one graph: use torch.where instead of `if`, and no autocast"
        raise BadInput(Problem(f"cannot be exported: {error_text(error)}", key="model.activation", hint=hint)) from None
    return program


def _trains_alike(activation: Activation, program: torch.export.ExportedProgram, width: int) -> bool:
    """Whether a training step through the graph gives the original's outputs, gradients and buffers."""
    inputs = torch.randn(1 + activation.gated, 64, width, generator=torch.Generator().manual_seed(0))

    def after_step(module: nn.Module) -> list[Tensor]:
        x = inputs.clone().requires_grad_()
        with torch.enable_grad(), torch.random.fork_rng([]):
            y = module([part.clone() for part in x])
            learned = [x, *(parameter for parameter in module.parameters() if parameter.requires_grad)]
            loss = (y * inputs[0].flip(0)).sum() + 0 * x.sum()  # the last term is for a y that has no gradient
            return [y, *torch.autograd.grad(loss, learned, materialize_grads=True)]

    original = _Compute(deepcopy(activation)).train()
    expected, got = after_step(original), after_step(program.module())
    keeps_buffers = all(map(torch.equal, original.buffers(), activation.buffers(), strict=True))
    pairs = zip(expected, got, strict=True)
    return keeps_buffers and all(torch.allclose(a, b, rtol=1e-3, atol=1e-3, equal_nan=True) for a, b in pairs)


def _tensors(program: torch.export.ExportedProgram) -> dict[str, Tensor]:
    """Returns the parameters, buffers and constants that the graph takes, in order, by their path in the activation."""
    tensors = {**program.state_dict, **program.constants}
    targets = [spec.target for spec in program.graph_signature.input_specs if spec.target is not None]
    return {target.removeprefix("activation."): tensors[target] for target in targets}


def _source(program: torch.export.ExportedProgram) -> str:
    """Returns the graph as a Python function that runs on any device."""
    code = program.graph_module.code.strip().replace("device(type='cpu')", "self.device")
    # Update tensors in place through `.data` instead of `detach`. Only `.data` allows two forward passes before a
    # backward pass.
    return re.sub(r"torch\.ops\.aten\.detach\.default\(([pb]_\w+)\)", r"\1.data", code)
