"""A table in every format: the same cells, exact numbers, and users' text that stays text."""

import csv
import io
import re

from actbench.report.numbers import count, fixed, mean_and_sd, with_interval
from actbench.report.tables.table import Table, number, text

SPECIAL = '\\ { } $ & # % _ ~ ^ < > | "'


def table(name, value=1.5, **more):
    """A table of one row."""
    columns = [text("a"), number("b", "b.mean", fixed(2)), number("none", "b.sd")]
    rows = [{"a": name, "b": {"mean": value, "sd": None}, "runs": ["r1", "r2"], "_shown": "only", **more}]
    return Table.of("name", "A title", columns, rows, ["A note with 5 %."])


def test_latex_has_the_rules_of_booktabs_and_escapes_cells():
    lines = [line.strip() for line in table("[1, 2]").to_latex().splitlines()]
    rules = [lines.index(rf"\{rule}") for rule in ("toprule", "midrule", "bottomrule")]
    assert lines[rules[0] + 1 : rules[1]] == [r"a & b & none \\"]
    assert lines[rules[1] + 1 : rules[2]] == [r"{[1, 2]} & 1.50 & -- \\"], "no option of the line before"
    assert "{*mine} &" in table("*mine").to_latex(), "nor its star"
    assert r"\begin{tabular}{@{}lrr@{}}" in lines and lines[-2].endswith(r"A note with 5 \%.")
    (line,) = (line for line in table(f"{SPECIAL} − ± × Δ").to_latex().splitlines() if "textbackslash" in line)
    left = re.sub(r"\\(?:text\w+\{\}|[{}$&#%_])", "", line[: line.index(r" $-$")])
    assert not set(left) & set('\\{}$&#%_~^<>|"') and r"$-$ $\pm$ $\times$ $\Delta$" in line


def test_markdown_cells_cannot_break_the_table():
    lines = table("a|b\n<i>*c* $d$").to_markdown().splitlines()
    assert r"| a\|b \<i\>\*c\* \$d\$ | 1.50 | – |" in lines and "| --- | ---: | ---: |" in lines


def test_text_fits_the_terminal_and_prints_markup_as_it_is():
    printed = table("[red]x " * 30).to_text(width=60)
    assert "[red]x" in printed and "\x1b" not in printed and max(map(len, printed.splitlines())) <= 60


def test_csv_holds_the_exact_values_and_the_runs():
    made = table("x", 1 / 3, c={"interval_95": (1.0, 2.0)}, d={"interval_95": None}, e=[1, 2])
    (row,) = csv.DictReader(io.StringIO(made.to_csv()))
    assert float(row["b.mean"]) == 1 / 3 and row["runs"] == "r1 r2" and row["e"] == "[1, 2]" and "_shown" not in row
    assert (row["c.interval_95.low"], row["c.interval_95.high"], row["d.interval_95.low"]) == ("1.0", "2.0", "")


def test_text_is_no_formula_in_a_spreadsheet_and_numbers_stay_numbers():
    """In a heading too, as users name tasks and validation sets."""
    for value, cell in (
        *((word, f"'{word}") for word in ("=1+1", "+A1", "-A1+2", "@SUM(1)", "\t=1", " =1", "\n-x", "＝1")),
        *((word, word) for word in ("gelu", "-1.5", "+1e-3", "-inf", "-", "a=b", "don't")),
        ("\r=1", "'�=1"),
        (-1.5, "-1.5"),
    ):
        made = Table.of("", "", (), [{"a": value, f"{value}": 1}])
        head, row, *_ = csv.reader(io.StringIO(made.to_csv(), newline=""))
        assert (row[0], head[1]) == (cell, cell)


def test_control_characters_reach_no_file():
    made = table("\x1b[2J\x00")
    assert not any(set(text) & set("\x1b\x00") for text in (made.to_latex(), made.to_markdown(), made.to_csv()))


def test_small_numbers_do_not_look_like_zero_and_large_ones_are_short():
    assert with_interval(0.00009, (0.00003, 0.00015), 4, "+") == "+0.000090 [+0.000030, +0.000150]"
    assert with_interval(2e-16, (-0.1, 0.1), 4, "+") == "+0.0000 [−0.1000, +0.1000]"
    assert with_interval(-0.0041, (-0.7601, 0.752), 1, "+") == "0.0 [−0.8, +0.8]"
    spreads = [{"mean": 5.0123, "sd": sd} for sd in (0.004, 0.0000117, 4e-16, None)]
    assert [*map(mean_and_sd(4), spreads)] == ["5.0123 ± 0.0040", "5.012300 ± 0.000012", "5.0123 ± 0.0000", "5.0123"]
    assert [*map(count, (999, 999_400, 1.64e6, 999_981_056))] == ["999", "999,400", "1.64 M", "1 B"]
