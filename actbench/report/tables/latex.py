"""Renders a table as LaTeX floats that fit a one-column or two-column page, with the papers' spellings."""

import re
import unicodedata
from collections.abc import Sequence
from itertools import batched

from pylatexenc.latexencode import unicode_to_latex

from actbench.errors import strip_control_chars
from actbench.report.numbers import Bold
from actbench.report.spelling import spelled

# At 8 pt: the characters per line in a column of 3.25 inches, and the rows that leave room for notes on a short page.
COLUMN_WIDTH, PAGE_ROWS = 54, 36
MAX_CELL = 32  # a column of text with longer cells is wrapped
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
PACKAGES = r"% \usepackage{booktabs,graphicx}"
STYLE = r"\centering\footnotesize\setlength{\tabcolsep}{4pt}"
SHRINK = r"\resizebox{\ifdim\width>\linewidth\linewidth\else\width\fi}{!}{%"


def latex_table(
    name: str, title: str, lines: Sequence[Sequence[str]], numeric: Sequence[bool], notes: Sequence[str]
) -> str:
    """Returns a float with the label tab:`name`. The first of the `lines` has the titles of the columns.

    A table that is too wide is scaled down, and one that is too long for a page continues in further floats.
    """
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    environment = "table*" if sum(widths) + 2 * len(widths) > COLUMN_WIDTH else "table"
    alignment = "".join(map(_alignment, widths, numeric, strict=True))
    head, *rows = (" & ".join(map(_cell, cells)) + r" \\" for cells in lines)
    pages = list(batched(rows, PAGE_ROWS, strict=False)) or [()]
    source = [PACKAGES]
    for number, page in enumerate(pages, start=1):
        caption = latex(spelled(title))
        body = [
            rf"\caption{{{caption}.}}\label{{tab:{name}}}" if number == 1 else rf"\caption{{{caption} (continued).}}"
        ]
        body += [STYLE, SHRINK, rf"\begin{{tabular}}{{@{{}}{alignment}@{{}}}}"]
        body += [r"\toprule", head, r"\midrule", *page, r"\bottomrule", r"\end{tabular}}"]
        if number == len(pages):
            body += [rf"\par\smallskip\raggedright {latex(spelled(note))}" for note in notes]
        if number > 2:  # LaTeX can queue only a few floats that it has not placed yet
            source.append(r"\clearpage")
        source += [rf"\begin{{{environment}}}", *(f"  {line}" for line in body), rf"\end{{{environment}}}"]
    return "\n".join(source) + "\n"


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


def _alignment(width: int, is_numeric: bool) -> str:
    if is_numeric:
        return "r"
    return "l" if width <= MAX_CELL else f"p{{{MAX_CELL // 2}em}}"


def _cell(text: str) -> str:
    if isinstance(text, Bold):
        return rf"\textbf{{{latex(text)}}}"
    # LaTeX would read a bracket or star at the start of a row as an option of the preceding \\.
    return "{" + latex(text) + "}" if text.startswith(("[", "*")) else latex(spelled(text))
