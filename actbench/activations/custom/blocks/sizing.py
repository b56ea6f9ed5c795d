"""Finds the settings that control a block's inner width, whatever their names, by varying them and comparing shapes.

A *setting* is a constructor argument, or a field of a config argument. The values of the size settings are derived from
the inner width F offered to the block, so nn/width.py only has to search over F. A run does not record these values.
Stored runs are rebuilt by the same rules, so a change to the rules must not change the shapes of any stored model.
"""

import itertools
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Literal, NamedTuple, Self

from actbench.activations.arguments import LAYER_INDICES, RESIZE, BlockContext, for_constructor, parameters_of
from actbench.activations.context import on_cpu
from actbench.activations.custom.blocks.arguments import (
    Config,
    MissingField,
    block_arguments,
    block_parameters,
    has_setting,
    missing_arguments,
    missing_fields,
    with_setting,
)
from actbench.activations.custom.execution import working_folder
from actbench.activations.custom.isolation import isolated, silenced

WIDTH, INNER_WIDTH = 48, 80  # D and F for probing: small, and unlikely to match a constant in the user's code
PLACEHOLDERS = (8, 0.0, "gelu", None)  # tried for missing settings: a size or count, a probability, a function, other
MAX_ATTEMPTS = 100
MULTIPLE = 8  # the built-in block's inner width is rounded to a multiple of this

Shapes = dict[str, tuple[int, ...]]
# What a setting specifies: the inner width, its ratio to D, that ratio as an integer, an extra factor on the inner
# width, or the multiple that the inner width is rounded to.
Kind = Literal["width", "ratio", "whole ratio", "factor", "multiple"]
Origin = Literal["option", "missing", "default"]


class SizeSetting(NamedTuple):
    """How an argument or config field affects the inner width, and where its value comes from."""

    kind: Kind
    origin: Origin

    def value(self, width: int, inner_width: int) -> float:
        """Returns the value of this setting that gives a block of width D the inner width F."""
        match self.kind:
            case "width":
                return inner_width
            case "ratio" if inner_width % width:
                return inner_width / width
            case "factor":
                return 1
            case "multiple":
                return MULTIPLE
        return max(1, round(inner_width / width))


_observed: dict[tuple[type, str], dict[str, SizeSetting]] = {}


def sized_arguments(cls: type, options: Mapping[str, Any], width: int, model: BlockContext) -> dict[str, Any]:
    given = for_constructor(options)
    for setting, value in size_values(cls, options, width, model).items():
        given = with_setting(given, setting, value)
    return block_arguments(cls, given, width, model)


def size_values(cls: type, options: Mapping[str, Any], width: int, model: BlockContext) -> dict[str, float]:
    """Returns values for the size settings that have none. With the option RESIZE, also for those with a default."""
    settings = size_settings(cls, options, "missing")
    if options.get(RESIZE):
        settings |= size_settings(cls, options, "default")
    return {name: setting.value(width, model.inner_width or 4 * width) for name, setting in settings.items()}


def size_settings(cls: Any, options: Mapping[str, Any], origin: Origin) -> dict[str, SizeSetting]:
    """Returns the size settings with this origin, by name ("mult", "config.ratio"). Empty if the constructor fails."""
    if getattr(cls, "module_class", None) is None:
        return {}
    names = {parameter.name for parameter in parameters_of(cls)}
    given = {name: value for name, value in options.items() if name in names}
    given |= dict.fromkeys(names & LAYER_INDICES, 0)
    key = (cls.module_class, repr(sorted(given.items())))
    if key not in _observed:
        settings: dict[str, SizeSetting] = {}
        # Errors in the constructor are reported later, when the block is built for use.
        with suppress(Exception, SystemExit), silenced(), on_cpu(), isolated(working_folder(cls)):
            settings = _observe(_Call(cls.module_class, given))
        _observed[key] = settings
    return {name: setting for name, setting in _observed[key].items() if setting.origin == origin}


@dataclass(frozen=True)
class _Call:
    """A constructor call of the user's class. `BlockFactory` cannot be used here, as it depends on this module."""

    cls: type
    options: Mapping[str, Any]

    def changed(self, setting: str, value: Any) -> Self:
        return replace(self, options=with_setting(self.options, setting, value))

    def arguments(self, inner_width: int = INNER_WIDTH) -> dict[str, Any]:
        return block_arguments(self.cls, self.options, WIDTH, BlockContext(inner_width))

    def shapes(self, inner_width: int = INNER_WIDTH) -> Shapes:
        """Returns the parameters' shapes; empty if the constructor rejects these values."""
        with suppress(Exception):
            block = self.cls(**self.arguments(inner_width))
            return {name: tuple(parameter.shape) for name, parameter in block.named_parameters()}
        return {}

    def numbers(self, inner_width: int) -> dict[str, float | None]:
        """Returns the settings whose value is a number or None. A missing optional config field counts as None."""
        arguments = self.arguments(inner_width)
        self.cls(**arguments)
        values: dict[str, Any] = {}
        for parameter in block_parameters(self.cls):
            value = arguments.get(parameter.name, parameter.default)
            if isinstance(value, Config):
                values |= {f"{parameter.name}.{key}": entry for key, entry in value.fields_asked_for().items()}
            else:
                values[parameter.name] = value
        return {name: value for name, value in values.items() if value is None or type(value) in (int, float)}


def _observe(written: _Call) -> dict[str, SizeSetting]:
    """Finds the size settings by varying each numeric argument of the constructor. May raise any exception."""
    call = next(filter(None, itertools.islice(_with_placeholders(written), MAX_ATTEMPTS)))
    numbers = call.numbers(INNER_WIDTH)
    when_wider = call.numbers(2 * INNER_WIDTH)
    origins: dict[str, Origin] = {}
    for name, value in numbers.items():
        receives_inner_width = value != when_wider[name]
        if receives_inner_width or not _grows_slowly(call, name):
            continue
        if has_setting(written.options, name):
            origins[name] = "option"
        else:
            origins[name] = "missing" if has_setting(call.options, name) else "default"

    # Find the settings that round the inner width first, since coarse rounding would hide the effect of the others.
    settings = {}
    for name, origin in origins.items():
        is_fine_enough = origin == "default" and 0 < (numbers[name] or 0) <= MULTIPLE
        if not is_fine_enough and _is_multiple(call, name):
            settings[name] = SizeSetting("multiple", origin)
            call = call.changed(name, MULTIPLE)

    # Only one setting may carry F. Prefer an explicit option, then a required argument, then one with a default.
    has_source = call.shapes() != call.shapes(10 * INNER_WIDTH)
    for name in sorted(origins, key=lambda name: ("option", "missing", "default").index(origins[name])):
        origin = origins[name]
        if name in settings or (has_source and origin == "default"):
            continue
        kind = _kind_of_source(call, name)
        if kind and not has_source:
            settings[name] = SizeSetting(kind, origin)
            has_source = True
        elif kind in ("ratio", "whole ratio"):
            settings[name] = SizeSetting("factor", origin)
    return settings


def _with_placeholders(call: _Call) -> Iterator[_Call | None]:
    """Tries placeholder values for all missing arguments. Yields the call for each attempt that builds, else None."""
    arguments = call.arguments()
    missing = missing_arguments(call.cls, arguments)
    if not missing:
        try:
            call.cls(**arguments)
            yield call
        except MissingField as error:
            missing = missing_fields(call.cls, call.options, error)
        except Exception:  # user code may raise anything
            yield None
    if missing:
        for value in PLACEHOLDERS:
            yield from _with_placeholders(call.changed(missing[0], value))


def _grows_slowly(call: _Call, setting: str) -> bool:
    """Whether large values of the setting are safe to try. A tree with 2 ** depth leaves would run out of memory."""
    builds = (call.changed(setting, value).shapes() for value in (2, 3, 4, 8))
    for before, after in itertools.pairwise(filter(None, builds)):
        if before.keys() != after.keys():
            return False
        for name, shape in after.items():
            if any(new > 4 * old for old, new in zip(before[name], shape, strict=False)):
                return False
    return True


def _is_multiple(call: _Call, setting: str) -> bool:
    """Whether the inner width is rounded to a multiple of the setting."""
    fine, coarse = 3, 37  # primes, which seldom divide a width by chance
    if widths := _inner_widths(call, setting, fine, coarse):
        first, second = widths
        return first > fine and first % fine == 0 and second % coarse == 0 and abs(second - first) < coarse
    return False


def _kind_of_source(call: _Call, setting: str) -> Kind | None:
    """Returns the setting's kind if the inner width grows in proportion to it, else None."""
    low, high = 24, 56
    widths = _inner_widths(call, setting, low, high)
    if widths is None or not 1.5 < widths[1] / widths[0] < 3:  # 56 / 24 = 7/3, up to rounding
        return None
    if widths[1] < 4 * high:
        return "width"
    return "ratio" if call.changed(setting, 2.5).shapes() else "whole ratio"


def _inner_widths(call: _Call, setting: str, first: int, second: int) -> tuple[int, int] | None:
    """Returns the inner width at two values of the setting; None if the setting controls something else, or nothing.

    The number of experts, a rank or a degree also changes the parameter count, but is part of the design under test.
    """
    before = call.changed(setting, first).shapes()
    after = call.changed(setting, second).shapes()
    if before.keys() != after.keys():
        return None
    lengths = set()  # (before, after) for each axis that changes
    n_projections = 0
    stacking_axes = set()
    for name, shape in after.items():
        for axis, (old, new) in enumerate(zip(before[name], shape, strict=False)):
            if old != new:
                lengths.add((old, new))
                n_projections += WIDTH in shape
                if len(shape) > 2 and WIDTH in shape:
                    stacking_axes.add(axis)
            elif new > WIDTH:  # this is the inner width, and it has not changed
                return None
    # The inner width appears in both the up and the down projection, as rows in one and as columns in the other.
    # The number of experts appears on the same axis in both.
    if n_projections < 2 or len(stacking_axes) == 1:
        return None
    old, new = min(lengths)
    fused = {(parts * old, parts * new) for parts in (1, 2, 3, 4)}  # one matrix may hold gate and value
    return (old, new) if lengths <= fused else None
