"""Renders a table as LaTeX floats that fit a one-column or two-column page, with the papers' spellings."""

import math
import re
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from pylatexenc.latexencode import unicode_to_latex

from actbench.errors import strip_control_chars
from actbench.report.numbers import Bold
from actbench.report.spelling import spelled
from actbench.report.tables.layout import Cells, Panel, Row, headed_once, panels

# At 8 pt: characters per line on a page (4.8 inches) and in a column (3.25 inches), and lines per short page.
PAGE_WIDTH, COLUMN_WIDTH, PAGE_LINES = 86, 54, 46
TEXT_WIDTH = 110  # 6 inches, for tables with many columns of text, which would wrap too often at PAGE_WIDTH
# The special characters that our own tables use. pylatexenc converts all others.
ESCAPES = {
    "\\": r"\textbackslash{}",
    **{character: f"\\{character}" for character in "{}$&#%_"},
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
    "\N{GREEK CAPITAL LETTER DELTA}": r"$\Delta$",
    "\N{GREEK SMALL LETTER BETA}": r"$\beta$",
    "\N{RIGHTWARDS ARROW}": r"$\rightarrow$",
    "\N{REPLACEMENT CHARACTER}": "?",
}
NEEDS_T1 = re.compile(r"\\(guil\w+|quote\w+base|k|DH|TH|DJ|NG|dh|th|dj|ng)\b")  # LaTeX's default encoding lacks these
DOES_NOT_COMPILE = "ɛΐϒ♭♮♯⊏⊐⟿"  # pylatexenc's LaTeX for these characters fails
BOLD = "\ue000"  # a private-use character, which marks a bold cell while the table is laid out as plain text
PACKAGES = r"% \usepackage{booktabs,graphicx}"
# The widths above are estimates, so a tabular that is still too wide is scaled down. Scaling needs graphicx. In a
# document without it, the tabular keeps its size.
STYLE = (r"\centering\footnotesize\setlength{\tabcolsep}{4pt}", r"\providecommand{\resizebox}[3]{#3}")
SHRINK = r"\resizebox{\ifdim\width>\linewidth\linewidth\else\width\fi}{!}{%"


class Block(NamedTuple):
    """Lines of LaTeX that must stay on one page, and their height in printed lines."""

    source: list[str]
    height: int


def latex_table(
    name: str, title: str, headers: Cells, rows: Iterable[Cells], numeric: Sequence[bool], notes: Sequence[str]
) -> str:
    """Returns a float with the label tab:`name`. A table too long for a page continues in further floats."""
    spelled_rows = [[spelled(cell) + BOLD * isinstance(cell, Bold) for cell in cells] for cells in rows]
    width = PAGE_WIDTH if any(numeric) or len(headers) <= 3 else TEXT_WIDTH
    layout = panels(list(map(spelled, headers)), spelled_rows, width, numeric)
    is_wide = any(panel.width > COLUMN_WIDTH for panel in layout)
    blocks = [_tabular(panel, page) for panel in layout for page in _rows_by_page(panel)]
    return _with_caption(name, title, blocks, notes, is_wide=is_wide)


def _with_caption(name: str, title: str, blocks: list[Block], notes: Sequence[str], *, is_wide: bool) -> str:
    environment = "table*" if is_wide else "table"  # these are equivalent in a one-column document
    for note in notes:
        height = math.ceil(len(note) / (PAGE_WIDTH if is_wide else COLUMN_WIDTH))
        blocks.append(Block([rf"\par\smallskip\raggedright {latex(spelled(note))}"], height))
    lines = [PACKAGES]
    for number, body in enumerate(_floats(blocks)):
        caption = [rf"\caption{{{latex(spelled(title))}.}}", rf"\label{{tab:{name}}}"]
        if number:
            caption = [rf"\caption{{{latex(spelled(title))} (continued).}}"]
        if number > 1:  # LaTeX can queue only a few floats that it has not placed yet
            lines.append(r"\clearpage")
        lines.append(rf"\begin{{{environment}}}")
        lines += [f"  {line}" for line in (*caption, *STYLE, *body)]
        lines.append(rf"\end{{{environment}}}")
    return "\n".join(lines) + "\n"


def latex(text: str) -> str:
    """Escapes text for LaTeX and puts it on one line."""
    text = unicodedata.normalize("NFC", strip_control_chars(" ".join(text.split())))
    text = re.sub(r'(?<![^\s(\[])"', "``", text)  # an opening quotation mark
    return "-{}-".join("".join(map(_escaped, part)) for part in text.split("--"))  # LaTeX would turn -- into a dash


def _escaped(character: str) -> str:
    """Returns the LaTeX for a character. In a document that lacks the package or font, it prints the code point."""
    if character.isascii() or character in ESCAPES:
        return ESCAPES.get(character, character)
    code_point = f"[U+{ord(character):04X}]"
    code = unicode_to_latex(character, unknown_char_policy="keep", unknown_char_warning=False)
    if not code.isascii() or character in DOES_NOT_COMPILE:  # XeLaTeX and LuaLaTeX accept it unescaped
        return rf"{{\ifdefined\Umathchar {character}\else{code_point}\fi}}"
    if NEEDS_T1.search(code):
        return rf"{{\fontencoding{{T1}}\selectfont {code}}}"
    for command in dict.fromkeys(re.findall(r"\\(?!ensuremath)[a-zA-Z]+", code)):
        code = rf"{{\ifdefined{command}{code}\else{code_point}\fi}}"
    return code


def _rows_by_page(panel: Panel) -> Iterator[list[Row]]:
    page: list[Row] = []
    for row in panel.rows:
        if page and panel.height([*page, row]) > PAGE_LINES:
            yield page
            page = []
        page.append(row)
    yield page


def _floats(blocks: Iterable[Block]) -> Iterator[list[str]]:
    """Packs the blocks into floats of at most one page, and yields the source of each."""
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
    return Block(_ruled(alignment, _lines(panel, [panel.head]), _lines(panel, rows)), panel.height(rows))


def _ruled(alignment: str, head: Iterable[str], rows: Iterable[str]) -> list[str]:
    body = [r"\toprule", *head, r"\midrule", *rows, r"\bottomrule"]
    return [
        rf"\par\smallskip{SHRINK}",
        rf"\begin{{tabular}}{{@{{}}{alignment}@{{}}}}",
        *(f"  {line}" for line in body),
        r"\end{tabular}}",
    ]


def _lines(panel: Panel, rows: Sequence[Row]) -> Iterator[str]:
    indent = r"\quad " if panel.indent else ""
    for row in headed_once(rows):
        for line in row.heading:
            yield rf"\multicolumn{{{len(panel.widths)}}}{{@{{}}l@{{}}}}{{\itshape {latex(line)}}} \\"
        for number, cells in enumerate(row.lines):
            continues_name = number and cells[0] and not panel.numeric[0]
            yield indent + (r"\quad " if continues_name else "") + _line(cells)


def _line(cells: Cells) -> str:
    return " & ".join(map(_cell, cells)) + r" \\"


def _cell(text: str) -> str:
    if text.endswith(BOLD):
        return rf"\textbf{{{latex(text.removesuffix(BOLD))}}}"
    # LaTeX would read a bracket or star at the start of a row as an option of the preceding \\.
    return "{" + latex(text) + "}" if text.startswith(("[", "*")) else latex(text)
