"""The colours of figures. An activation's colour depends on its name, so it is the same in every figure."""

from __future__ import annotations

import itertools
import zlib
from collections.abc import Iterable
from typing import TYPE_CHECKING

import numpy as np
from matplotlib import colormaps
from matplotlib.colors import LinearSegmentedColormap, to_hex

from actbench.config.placement import short_name
from actbench.report.spelling import SPELLINGS

if TYPE_CHECKING:
    from actbench.analysis.cohorts import Variant
    from actbench.analysis.results import Results

# After Okabe & Ito (2008) and the muted scheme of Tol (2021), each with a contrast of at least 3:1 on white (WCAG 2.2).
KNOWN_COLOURS = {
    "gelu": "#222222",
    "raf": "#d55e00",
    "poly_norm": "#0072b2",
    "poly_relu": "#009e73",
    "swiglu": "#cc79a7",
    "silu": "#c38700",
    "relu": "#4999c6",
    "geglu": "#882255",
    "reglu": "#999933",
    "relu2": "#41a291",
    "xielu": "#aa4499",
    "splash": "#117733",
    "prelu": "#332288",
    "swish_beta": "#af8e3b",
}
SPARE_COLOURS = ("#7b2fbe", "#8c510a", "#e0115f", "#5f8700", "#b2182b", "#4b4bd6", "#c000c0", "#01555e")
PALETTE = tuple(KNOWN_COLOURS.values())  # for anything other than activations, such as tasks
MUTED = "#6b6b6b"
MAX_SHADES = 3  # the most shades of one colour that a reader can distinguish


def colours(names: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Returns a colour for each label, given pairs of (label, activation).

    If several labels have the same activation, the first gets its colour and the others get lighter shades. A label
    without an activation gets the next colour of the palette.
    """
    labels_of: dict[str, list[str]] = {}
    for label, activation in sorted(set(names), key=lambda pair: (len(pair[0]), pair)):
        labels_of.setdefault(short_name(activation), []).append(label)
    colour_of = dict(zip(labels_of.pop("", []), itertools.cycle(PALETTE)))
    # If two names hash to one colour, the user's own function keeps it.
    for name in sorted(labels_of, key=lambda name: (name in SPELLINGS, name)):
        first, *others = labels_of[name]
        colour_of[first] = KNOWN_COLOURS.get(name) or _spare_colour(name, colour_of.values())
        if len(others) < MAX_SHADES:
            colour_of |= zip(others, shades(colour_of[first], 1 + len(others))[1:], strict=True)
        else:
            for label in others:
                colour_of[label] = _spare_colour(label, colour_of.values())
    return colour_of


def _spare_colour(name: str, taken: Iterable[str]) -> str:
    """Returns the colour that the name hashes to or, if that is taken, the next free one."""
    start = zlib.crc32(name.encode()) % len(SPARE_COLOURS)
    candidates = SPARE_COLOURS[start:] + SPARE_COLOURS[:start]
    return min(candidates, key=list(taken).count)


def variant_colours(variants: Iterable[tuple[str, Variant]]) -> dict[str, str]:
    return colours((name, variant.first.activation) for name, variant in variants)


def activation_colours(results: Results) -> dict[str, str]:
    return colours((each.activation, each.run.activation) for each in results.observations if each.run)


def shades(colour: str, count: int) -> list[str]:
    """Returns `count` shades, from the colour itself to lighter ones, for several lines of one activation."""
    lighter = LinearSegmentedColormap.from_list("", [colour, "white"])
    return [to_hex(lighter(fraction)) for fraction in np.linspace(0, 0.55, count)]


def progress_colours(count: int) -> list[str]:
    """Colours from light to dark, for ordered things: layers, or steps of training."""
    # Without viridis's yellow, which is hard to see on white.
    return [to_hex(colormaps["viridis_r"](fraction)) for fraction in np.linspace(0.14, 1.0, count)]
