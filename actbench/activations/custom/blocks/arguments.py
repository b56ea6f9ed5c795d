"""Chooses a block's constructor arguments: the recipe's options, and the model's sizes under their usual names.

This module matches arguments by name, and sizing.py probes the remaining ones. In an option, the strings "d_model" and
"d_ff" stand for the model's width and the inner width. A *setting* is either a constructor argument, such as "mult", or
a field of a config argument, such as "config.ratio".
"""

import dataclasses
import inspect
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, get_type_hints

from actbench.activations.arguments import LAYER_INDICES, BlockContext, parameters_of

D_MODEL, D_FF = "d_model", "d_ff"
CONFIGS = {"args", "cfg", "conf", "config"}
WIDTHS = {
    D_MODEL, "dim", "emb_dim", "embed_dim", "hidden_size", "in_features", "model_dim", "n_embd", "out_features",
    "width",
}  # fmt: skip
INNER_WIDTHS = {D_FF, "d_hidden", "d_mlp", "ffn_dim", "hidden", "hidden_dim", "hidden_features", "intermediate_size"}


class MissingField(AttributeError):
    """Raised when a block reads a field that its config does not have. `name` is the field."""


class Config:
    """A substitute for a block's config object. Supports access by attribute or key, and records what is read."""

    def __init__(self, offered: Mapping[str, Any]):
        self._offered = offered
        self._lacking: dict[str, None] = {}

    def __getattr__(self, name: str) -> Any:
        if name not in vars(self).get("_offered", ()):  # `copy` calls this before `_offered` is set
            vars(self).get("_lacking", {})[name] = None
            raise MissingField(f"the config has no field {name}", name=name)
        setattr(self, name, self._offered[name])
        return self._offered[name]

    def __getitem__(self, name: str) -> Any:
        return getattr(self, name)

    def __contains__(self, name: str) -> bool:
        return hasattr(self, name)

    def get(self, name: str, default: Any = None) -> Any:
        return getattr(self, name, default)

    def fields_read(self) -> dict[str, Any]:
        return {name: self._offered[name] for name in vars(self) if name in self._offered}

    def fields_asked_for(self) -> dict[str, Any]:
        """Returns `fields_read()`, plus None for each missing field that the block tried to read."""
        return self.fields_read() | self._lacking

    def __repr__(self) -> str:
        return repr(self.fields_read())


def is_config(parameter: inspect.Parameter) -> bool:
    """Whether the argument takes an object with the model's sizes, as in nanoGPT."""
    return parameter.name in CONFIGS or dataclasses.is_dataclass(parameter.annotation)


def block_parameters(cls: type) -> list[inspect.Parameter]:
    """The constructor's arguments, without the layer's index."""
    return [parameter for parameter in parameters_of(cls) if parameter.name not in LAYER_INDICES]


def block_arguments(cls: type, options: Mapping[str, Any], width: int, model: BlockContext) -> dict[str, Any]:
    """Returns the constructor's arguments: the options, plus the model's values for arguments that they omit."""
    inner_width = model.inner_width or 4 * width
    offered: dict[str, Any] = dict.fromkeys(WIDTHS, width) | dict.fromkeys(INNER_WIDTHS, inner_width)
    offered |= dict.fromkeys(("n_layer", "n_layers", "num_hidden_layers"), model.n_layers)
    offered |= {"bias": model.bias, "mlp_bias": model.bias, "dropout": 0.0}  # the model applies its own dropout
    given = with_sizes(dict(options), width, inner_width)

    parameters = block_parameters(cls)
    arguments: dict[str, Any] = {}
    for parameter in parameters:
        name = parameter.name
        if is_config(parameter):
            defaults = fields_of(_annotation(cls, parameter)) | fields_of(parameter.default)
            arguments[name] = Config(defaults | offered | given.pop(name, {}))
        elif (meaning := _meaning(parameter, parameters)) in offered:
            arguments[name] = offered[meaning]
    return arguments | given


def missing_arguments(cls: type, arguments: Mapping[str, Any]) -> list[str]:
    return [each.name for each in block_parameters(cls) if each.default is each.empty and each.name not in arguments]


def missing_fields(cls: type, options: Mapping[str, Any], error: MissingField) -> list[str]:
    """Returns the missing field's full name, such as "config.ratio", for each config argument that may lack it."""
    configs = [parameter.name for parameter in block_parameters(cls) if is_config(parameter)]
    return [f"{name}.{error.name}" for name in configs if error.name not in options.get(name, {})]


def open_fields(cls: type) -> list[str]:
    """Returns the config fields whose default is a placeholder: None, 0 or a negative integer.

    The config class may compute these fields itself, but `Config` replaces that class, so its code is never run.
    """
    settings = []
    for parameter in filter(is_config, block_parameters(cls)):
        defaults = fields_of(_annotation(cls, parameter))
        settings += [f"{parameter.name}.{key}" for key, value in defaults.items() if _is_open(value)]
    return settings


def _is_open(default: Any) -> bool:
    return default is None or (type(default) is int and default <= 0)


def has_setting(options: Mapping[str, Any], setting: str) -> bool:
    name, _, key = setting.partition(".")
    return key in options.get(name, {}) if key else name in options


def with_setting(options: Mapping[str, Any], setting: str, value: Any) -> dict[str, Any]:
    """Returns a copy of the options that sets an argument, or a config field such as "config.ratio", to `value`."""
    name, _, key = setting.partition(".")
    if key:
        value = {**options.get(name, {}), key: value}
    return {**options, name: value}


def without_settings(options: Mapping[str, Any], settings: Collection[str]) -> dict[str, Any]:
    kept = {name: value for name, value in options.items() if name not in settings}
    for name, value in kept.items():
        if isinstance(value, dict):
            kept[name] = {key: entry for key, entry in value.items() if f"{name}.{key}" not in settings}
    return kept


def _meaning(parameter: inspect.Parameter, parameters: list[inspect.Parameter]) -> str:
    """Returns the name of the model value to pass for this argument; "" if the argument keeps its default."""
    name = parameter.name
    is_required = parameter.default is parameter.empty
    if parameter is parameters[0]:
        if name in (D_FF, "intermediate_size") and len(parameters) > 1:  # as in GPT2MLP(intermediate_size, config)
            return D_FF
        return D_MODEL if is_required or name in WIDTHS else ""
    others = [other for other in parameters[1:] if other is not parameter]
    has_other_inner_width = any(other.name in INNER_WIDTHS for other in others)
    if name == "hidden_size" and not has_other_inner_width:
        name = D_FF  # hidden_size is D in transformers, but F in MLP(input_size, hidden_size)
    # If another argument provides F, a default such as hidden=16 is the width of some smaller component.
    is_only_source = not has_other_inner_width and not any(map(is_config, parameters))
    is_number = type(parameter.default) is int
    is_open_width = name in INNER_WIDTHS and (parameter.default is None or (is_number and is_only_source))
    is_dropout = name == "dropout" and bool(parameter.default)
    return name if is_required or is_open_width or is_dropout else ""


def with_sizes(value: Any, width: int, inner_width: int) -> Any:
    """Replaces the words "d_model" and "d_ff" in an option's value by these sizes."""
    if isinstance(value, dict):
        return {key: with_sizes(entry, width, inner_width) for key, entry in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(with_sizes(entry, width, inner_width) for entry in value)
    if isinstance(value, str):
        return {D_MODEL: width, D_FF: inner_width}.get(value, value)
    return value


def fields_of(config: Any) -> dict[str, Any]:
    """Returns the fields of a config mapping or object, or the defaults of a config class."""
    if isinstance(config, Mapping):
        return dict(config)
    fields = {name: value for name, value in getattr(config, "__dict__", {}).items() if not name.startswith("_")}
    if isinstance(config, type):
        fields = {name: value for name, value in fields.items() if not hasattr(value, "__get__")}  # no methods
        for parameter in parameters_of(config):
            if parameter.default is not parameter.empty:
                fields[parameter.name] = parameter.default
    if isinstance(config, type) and dataclasses.is_dataclass(config):
        for field in dataclasses.fields(config):
            if field.default_factory is not dataclasses.MISSING:
                fields[field.name] = field.default_factory()
    return fields


def _annotation(cls: Any, parameter: inspect.Parameter) -> Any:
    with suppress(NameError, KeyError, TypeError):
        return get_type_hints(cls.__init__)[parameter.name]
    return parameter.annotation
