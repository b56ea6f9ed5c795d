"""The constructor arguments that actbench 0.2 passed to a block. Stored runs depend on this, so do not change it."""

import dataclasses
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

from actbench.activations.arguments import BlockContext
from actbench.activations.custom.blocks.arguments import block_parameters, is_config

WIDTHS = ("d_model", "dim", "embed_dim", "hidden_size", "in_features", "model_dim", "n_embd", "out_features", "width")
INNER_WIDTHS = ("d_ff", "d_hidden", "d_mlp", "ffn_dim", "hidden", "hidden_dim", "hidden_features", "intermediate_size")


def released_arguments(cls: type, options: Mapping[str, Any], width: int, model: BlockContext) -> dict[str, Any]:
    """The 0.2 version of `block_arguments`. The main difference: arguments after the first keep their defaults."""
    inner_width = model.inner_width or 4 * width
    sizes: dict[str, Any] = dict.fromkeys(WIDTHS, width) | dict.fromkeys(INNER_WIDTHS, inner_width)
    sizes |= dict.fromkeys(("n_layer", "n_layers", "num_hidden_layers"), model.n_layers)
    sizes |= {"bias": model.bias, "mlp_bias": model.bias, "dropout": 0.0}  # the model applies its own dropout
    arguments = dict(options)
    for position, parameter in enumerate(block_parameters(cls)):
        name = parameter.name
        is_required = parameter.default is parameter.empty
        if is_config(parameter):
            arguments[name] = SimpleNamespace(**_defaults(parameter.annotation) | sizes | options.get(name, {}))
        elif position == 0 and (is_required or name in WIDTHS):
            arguments.setdefault(name, width)
        elif is_required and name == "hidden_size":  # D in transformers, but F if it follows another width
            arguments.setdefault(name, inner_width)
        elif is_required and name in sizes:
            arguments.setdefault(name, sizes[name])
    return arguments


def _defaults(config_class: Any) -> dict[str, Any]:
    fields = dataclasses.fields(config_class) if dataclasses.is_dataclass(config_class) else ()
    return {field.name: field.default for field in fields if field.default is not dataclasses.MISSING}
