"""A table as LaTeX floats that fit a page, in one column or in two, with the papers' spellings."""

import math
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from actbench.errors import plain
from actbench.report.spelling import spelled
from actbench.report.tables.layout import Cells, Panel, Row, headed_once, panels

# In type of 8 points: the characters in a line of 4.8 inches and in a column of 3.25, and the lines of a short page.
PAGE_WIDTH, COLUMN_WIDTH, PAGE_LINES = 86, 54, 46
GREEK = "alpha beta gamma delta epsilon zeta eta theta iota kappa lambda mu nu xi pi rho sigma tau phi chi psi omega"
# Characters that are commands in LaTeX, and some that the fonts of pdfTeX lack.
ESCAPES: dict[str, str | int | None] = {
    "\\": r"\textbackslash{}",
    **{character: f"\\{character}" for character in "{}$&#%_"},
    **{letter: f"$\\{name}$" for letter, name in zip("αβγδεζηθικλμνξπρστφχψω", GREEK.split(), strict=True)},
    "~": r"\textasciitilde{}",
    "^": r"\textasciicircum{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    '"': "''",
    "\N{MINUS SIGN}": "$-$",
    "\N{EN DASH}": "--",
    "\N{DAGGER}": r"$^\dagger$",
    "\N{PLUS-MINUS SIGN}": r"$\pm$",
    "\N{MULTIPLICATION SIGN}": r"$\times$",
    "\N{SUPERSCRIPT TWO}": "$^2$",
    "\N{LESS-THAN OR EQUAL TO}": r"$\leq$",
    "\N{GREEK CAPITAL LETTER DELTA}": r"$\Delta$",
    "\N{RIGHTWARDS ARROW}": r"$\rightarrow$",
    "\N{REPLACEMENT CHARACTER}": "?",
}
PACKAGES = r"% \usepackage{booktabs,graphicx}"
# Letters differ in width and so do pages, so a tabular that is still too wide is scaled down. That takes graphicx; a
# document without it gets the tabular as it is.
STYLE = (r"\centering\footnotesize\setlength{\tabcolsep}{4pt}", r"\providecommand{\resizebox}[3]{#3}")
SHRINK = r"\resizebox{\ifdim\width>\linewidth\linewidth\else\width\fi}{!}{%"


class Block(NamedTuple):
    """Lines of LaTeX that stay on one page, and how many printed lines they take."""

    source: list[str]
    height: int


def latex_table(
    name: str, title: str, headers: Cells, rows: Iterable[Cells], numeric: Sequence[bool], notes: Sequence[str]
) -> str:
    """Returns a float with the label tab:`name`. A table too long for a page continues in further floats."""
    spelled_rows = [list(map(spelled, cells)) for cells in rows]
    layout = panels(list(map(spelled, headers)), spelled_rows, PAGE_WIDTH, numeric)
    is_wide = any(panel.width > COLUMN_WIDTH for panel in layout)
    environment = "table*" if is_wide else "table"  # the same in a document of one column
    blocks = [_tabular(panel, page) for panel in layout for page in _rows_by_page(panel)]
    for note in notes:
        height = math.ceil(len(note) / (PAGE_WIDTH if is_wide else COLUMN_WIDTH))
        blocks.append(Block([rf"\par\smallskip\raggedright {latex(spelled(note))}"], height))
    lines = [PACKAGES]
    for number, body in enumerate(_floats(blocks)):
        caption = [rf"\caption{{{latex(spelled(title))}.}}", rf"\label{{tab:{name}}}"]
        if number:
            caption = [rf"\caption{{{latex(spelled(title))} (continued).}}"]
        if number > 1:  # LaTeX can hold back only a few floats
            lines.append(r"\clearpage")
        lines.append(rf"\begin{{{environment}}}")
        lines += [f"  {line}" for line in (*caption, *STYLE, *body)]
        lines.append(rf"\end{{{environment}}}")
    return "\n".join(lines) + "\n"


def latex(text: str) -> str:
    """Escapes text for LaTeX and puts it on one line."""
    escaped = plain(" ".join(text.split())).translate(str.maketrans(ESCAPES))
    return re.sub(r"(?<![\w-])d\\_z(?![\w\\])", "$d_z$", escaped)  # the effect size


def _rows_by_page(panel: Panel) -> Iterator[list[Row]]:
    page: list[Row] = []
    for row in panel.rows:
        if page and panel.height([*page, row]) > PAGE_LINES:
            yield page
            page = []
        page.append(row)
    yield page


def _floats(blocks: Iterable[Block]) -> Iterator[list[str]]:
    """Yields the source of as many blocks as fit a page."""
    source: list[str] = []
    height = 0
    for block in blocks:
        if source and height + block.height > PAGE_LINES:
            yield source
            source, height = [], 0
        source += block.source
        height += block.height
    yield source


def _tabular(panel: Panel, rows: Sequence[Row]) -> Block:
    alignment = "".join("r" if is_numeric else "l" for is_numeric in panel.numeric)
    body = [r"\toprule", *_lines(panel, [panel.head]), r"\midrule", *_lines(panel, rows), r"\bottomrule"]
    source = [
        rf"\par\smallskip{SHRINK}",
        rf"\begin{{tabular}}{{@{{}}{alignment}@{{}}}}",
        *(f"  {line}" for line in body),
        r"\end{tabular}}",
    ]
    return Block(source, panel.height(rows))


def _lines(panel: Panel, rows: Sequence[Row]) -> Iterator[str]:
    indent = r"\quad " if panel.indent else ""
    for row in headed_once(rows):
        for line in row.heading:
            yield rf"\multicolumn{{{len(panel.widths)}}}{{@{{}}l@{{}}}}{{\itshape {latex(line)}}} \\"
        for cells in row.lines:
            yield indent + " & ".join(map(_cell, cells)) + r" \\"


def _cell(text: str) -> str:
    # A bracket or star after a line's end would be read as that command's option.
    return "{" + latex(text) + "}" if text.startswith(("[", "*")) else latex(text)
