"""What `actbench activations show` prints, fitted to the terminal's width."""

from __future__ import annotations

import math
import shutil
import textwrap
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from actbench.activations.describe import Description

ROWS, WIDEST, INDENT = 12, 72, 14
SHOWN = 6  # initial values shown per parameter
DOTS = ((0x01, 0x02, 0x04, 0x40), (0x08, 0x10, 0x20, 0x80))  # of a Braille character, by column, then by row


def page(facts: Description, x: list[float], y: list[float]) -> str:
    """Formats an activation's properties, curve and recipe options as plain text, without colours."""
    columns = min(WIDEST, shutil.get_terminal_size().columns)
    finite = [(a, b) for a, b in zip(x, y, strict=True) if math.isfinite(b)]
    lines = [facts.name + (f", from {facts.distribution}" if facts.distribution else "")]
    lines += textwrap.wrap(facts.about, columns, break_on_hyphens=False)
    lines += ["", *(draw(finite, columns, ROWS) if len(finite) > 1 else ["its curve is nowhere finite"]), ""]
    for name, text in _facts(facts):
        first, others = name.ljust(INDENT), " " * INDENT
        lines += textwrap.wrap(text, columns, initial_indent=first, subsequent_indent=others, break_on_hyphens=False)
    return "\n".join(lines)


def _facts(facts: Description) -> Iterator[tuple[str, str]]:
    yield "formula", facts.formula or "-"
    yield "source", facts.source or "-"
    yield "inputs", ("a gate and a value" if facts.gated else "one") + (", whole rows" if facts.whole_row else "")
    yield "cost", f"{facts.flops_per_element:g} FLOPs an element"
    for parameter in facts.coefficients:
        symbol = f" ({parameter.symbol})" if parameter.symbol else ""
        values = [f"{value:.6g}" for value in parameter.start[:SHOWN]]
        more = [f"... ({len(parameter.start)} values)"] if len(parameter.start) > SHOWN else []
        yield "learns", f"{parameter.name}{symbol}, at first {', '.join(values + more)}"
    if facts.coefficients:
        yield "trained with", f"weight decay {facts.weight_decay:g}, {facts.lr_multiplier:g} x the learning rate"
    for option in facts.options:
        yield "option", f"{option.name} = {option.default} ({option.allowed})"


def draw(points: Sequence[tuple[float, float]], columns: int, rows: int) -> list[str]:
    """The curve through the points (x, y) in Braille characters, both axes dotted, with the ends of both ranges.

    Returns `rows` + 1 lines, none longer than `columns`. The x values must ascend, and all values must be finite.
    """
    first, last = points[0][0], points[-1][0]
    low, high = min(0.0, *(y for _, y in points)), max(0.0, *(y for _, y in points))
    high = high if high > low else low + 1
    labels = [f"{high:.2g}", *[""] * (rows - 2), f"{low:.2g}"]
    margin = max(map(len, labels)) + 1
    width, height = 2 * max(4, columns - margin), 4 * rows

    def dot(x: float, y: float) -> tuple[int, int]:
        return round((x - first) / (last - first) * (width - 1)), round((high - y) / (high - low) * (height - 1))

    dots = {(i, dot(0, 0)[1]) for i in range(0, width, 4)} | {(dot(0, 0)[0], j) for j in range(0, height, 4)}
    for (i, j), (k, m) in pairwise(dot(x, y) for x, y in points):
        steps = max(1, abs(k - i), abs(m - j))
        dots |= {(round(i + (k - i) * s / steps), round(j + (m - j) * s / steps)) for s in range(steps + 1)}
    cells = [[0x2800] * (width // 2) for _ in range(rows)]
    for i, j in dots:
        if 0 <= i < width:  # the axis is off the plot if 0 is out of range
            cells[j // 4][i // 2] |= DOTS[i % 2][j % 4]
    lines = [f"{label:>{margin - 1}} {''.join(map(chr, line))}" for label, line in zip(labels, cells, strict=True)]
    return [*lines, " " * margin + f"{first:g}" + f"{last:g}".rjust(width // 2 - len(f"{first:g}"))]
