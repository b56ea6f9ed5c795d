"""Finds the settings that size a block, whatever their names, by building it with other values and comparing shapes.

Each then gets its value from the F that the block is offered, so nn/width.py has only F to search for. A run does not
record these values: stored runs are built by the same rules, and must keep their shapes if the rules change.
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

WIDTH, INNER_WIDTH = 48, 80  # at which options are tried: small, and unlike the numbers that code has in it
STAND_INS = (8, 0.0, "gelu", None)  # for settings without a value: a size or a count, a rate, a function, the rest
MAX_ATTEMPTS = 100
MULTIPLE = 8  # to which the built-in block is rounded

Shapes = dict[str, tuple[int, ...]]
# The inner width itself, its ratio to D, the same in whole numbers, a further factor on it, and what it is rounded to.
Kind = Literal["width", "ratio", "whole ratio", "factor", "multiple"]
Origin = Literal["option", "missing", "default"]


class SizeSetting(NamedTuple):
    """How an argument, or a field of a config, acts on the inner width, and where it has its value from."""

    kind: Kind
    origin: Origin

    def value(self, width: int, inner_width: int) -> float:
        """The value that passes on F to a block of width D."""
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
    """The constructor's arguments: `block_arguments`, with the `size_values`."""
    given = for_constructor(options)
    for setting, value in size_values(cls, options, width, model).items():
        given = with_setting(given, setting, value)
    return block_arguments(cls, given, width, model)


def size_values(cls: type, options: Mapping[str, Any], width: int, model: BlockContext) -> dict[str, float]:
    """Values for the size settings that have none, and with the option RESIZE also for those that have a default."""
    settings = size_settings(cls, options, "missing")
    if options.get(RESIZE):
        settings |= size_settings(cls, options, "default")
    return {name: setting.value(width, model.inner_width or 4 * width) for name, setting in settings.items()}


def size_settings(cls: Any, options: Mapping[str, Any], origin: Origin) -> dict[str, SizeSetting]:
    """The size settings of this origin, by names such as "mult" or "config.ratio". Empty if it cannot be built."""
    if getattr(cls, "module_class", None) is None:
        return {}
    names = {parameter.name for parameter in parameters_of(cls)}
    given = {name: value for name, value in options.items() if name in names}
    given |= dict.fromkeys(names & LAYER_INDICES, 0)
    key = (cls.module_class, repr(sorted(given.items())))
    if key not in _observed:
        settings: dict[str, SizeSetting] = {}
        # What is wrong with the constructor is reported when the block is built for use.
        with suppress(Exception, SystemExit), silenced(), on_cpu(), isolated(working_folder(cls)):
            settings = _observe(_Call(cls.module_class, given))
        _observed[key] = settings
    return {name: setting for name, setting in _observed[key].items() if setting.origin == origin}


@dataclass(frozen=True)
class _Call:
    """A call of the user's own class. A `BlockFactory` would ask this file for the sizes."""

    cls: type
    options: Mapping[str, Any]

    def changed(self, setting: str, value: Any) -> Self:
        return replace(self, options=with_setting(self.options, setting, value))

    def arguments(self, inner_width: int = INNER_WIDTH) -> dict[str, Any]:
        return block_arguments(self.cls, self.options, WIDTH, BlockContext(inner_width))

    def shapes(self, inner_width: int = INNER_WIDTH) -> Shapes:
        """The shapes of the parameters; empty if the constructor does not take these values."""
        with suppress(Exception):
            block = self.cls(**self.arguments(inner_width))
            return {name: tuple(parameter.shape) for name, parameter in block.named_parameters()}
        return {}

    def numbers(self, inner_width: int) -> dict[str, float | None]:
        """The settings whose value is a number or None. A field that the constructor can do without counts as None."""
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
    """Tries each number that the constructor takes. May raise anything."""
    call = next(filter(None, itertools.islice(_with_stand_ins(written), MAX_ATTEMPTS)))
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

    # Coarse rounding would hide what the other settings do.
    settings = {}
    for name, origin in origins.items():
        is_fine_enough = origin == "default" and 0 < (numbers[name] or 0) <= MULTIPLE
        if not is_fine_enough and _is_multiple(call, name):
            settings[name] = SizeSetting("multiple", origin)
            call = call.changed(name, MULTIPLE)

    # Only one setting may pass on F: an option or a required one, rather than one with a default.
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


def _with_stand_ins(call: _Call) -> Iterator[_Call | None]:
    """Tries values for all that the call lacks. Yields each attempt that builds, and None for each other."""
    arguments = call.arguments()
    missing = missing_arguments(call.cls, arguments)
    if not missing:
        try:
            call.cls(**arguments)
            yield call
        except MissingField as error:
            missing = missing_fields(call.cls, call.options, error)
        except Exception:  # a user's own code may raise anything
            yield None
    if missing:
        for value in STAND_INS:
            yield from _with_stand_ins(call.changed(missing[0], value))


def _grows_slowly(call: _Call, setting: str) -> bool:
    """Whether larger values are safe to try. A tree with 2 ** depth leaves would fill the memory."""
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
    """What the setting is, if the inner width grows in proportion to it."""
    low, high = 24, 56
    widths = _inner_widths(call, setting, low, high)
    if widths is None or not 1.5 < widths[1] / widths[0] < 3:  # 7/3, but for rounding
        return None
    if widths[1] < 4 * high:
        return "width"
    return "ratio" if call.changed(setting, 2.5).shapes() else "whole ratio"


def _inner_widths(call: _Call, setting: str, first: int, second: int) -> tuple[int, int] | None:
    """The inner width at two values of the setting. None if it changes nothing, or anything else.

    A number of experts, a rank or a degree changes the size too, but it belongs to the design that is to be compared.
    """
    before = call.changed(setting, first).shapes()
    after = call.changed(setting, second).shapes()
    if before.keys() != after.keys():
        return None
    lengths = set()  # of the axes that change, before and after
    n_projections = 0
    stacking_axes = set()
    for name, shape in after.items():
        for axis, (old, new) in enumerate(zip(before[name], shape, strict=False)):
            if old != new:
                lengths.add((old, new))
                n_projections += WIDTH in shape
                if len(shape) > 2 and WIDTH in shape:
                    stacking_axes.add(axis)
            elif new > WIDTH:  # the inner width, which has stayed
                return None
    # The inner width is on the way from D and on the way back, as rows and as columns. Experts are on one axis in both.
    if n_projections < 2 or len(stacking_axes) == 1:
        return None
    old, new = min(lengths)
    fused = {(parts * old, parts * new) for parts in (1, 2, 3, 4)}  # one matrix may hold gate and value
    return (old, new) if lengths <= fused else None
