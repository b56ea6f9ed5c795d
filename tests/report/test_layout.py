"""A table is fitted into a width, and loses nothing."""

from hypothesis import given, settings
from hypothesis import strategies as st

from actbench.report.tables.layout import aligned

HEADERS = ["model", "activation", "Δ (95% CI)", "p", "verdict"]
NUMERIC = [False, False, True, True, False]
ROWS = [
    ["a-small-decoder", "raf", "−0.0499 [−0.0533, −0.0464]", "< 0.001", "better"],
    ["a-small-decoder", "poly_norm", "+0.0010 [−0.0100, +0.0120]", "0.800", "inconclusive"],
]


def test_a_table_that_fits_has_a_line_for_each_row():
    assert len([*aligned(HEADERS, ROWS, 80, NUMERIC)]) == 4


def test_a_name_that_rows_share_becomes_their_heading_before_a_number_wraps():
    assert [*aligned(HEADERS, ROWS, 66, NUMERIC)] == [
        "model",
        "  activation                  Δ (95% CI)        p  verdict",
        "  ──────────  ──────────────────────────  ───────  ────────────",
        "a-small-decoder",
        "  raf         −0.0499 [−0.0533, −0.0464]  < 0.001  better",
        "  poly_norm   +0.0010 [−0.0100, +0.0120]    0.800  inconclusive",
    ]


def test_columns_that_do_not_fit_follow_beneath_with_their_rows_names():
    headers = ["name", *(f"column{n}" for n in range(6))]
    rows = [[name, *(f"{n}.{digit}00000" for n in range(6))] for digit, name in enumerate("ab")]
    first, second = "\n".join(aligned(headers, rows, 36, [False, *[True] * 6])).split("\n\n")
    assert first.splitlines()[-1].split() == rows[1][:4]
    assert second.splitlines()[-1].split() == ["b", *rows[1][4:]]


def test_a_word_longer_than_a_line_is_folded():
    lines = [*aligned(["key", "A", "B"], [["files", "z" * 100, "short"]], 40)]
    assert "".join(lines).count("z") == 100 and max(map(len, lines)) <= 40 and lines[-1] == "files  short"


CELLS = st.lists(st.sampled_from(["gelu", "a-long-name-of-a-model", "−0.0499", "[−0.05, +0.04]", "12.3 M"]), max_size=3)
TABLES = st.integers(1, 9).flatmap(lambda n: st.lists(st.lists(CELLS, min_size=n, max_size=n), min_size=1, max_size=4))


@settings(max_examples=60, deadline=None)
@given(TABLES, st.integers(35, 100), st.integers(0, 9))
def test_any_table_fits_and_keeps_each_word_and_interval_whole(table, width, n_texts):
    headers, *rows = ([" ".join(cell) for cell in row] for row in table)
    lines = [*aligned(headers, rows, width, [index >= n_texts for index in range(len(headers))])]
    assert max(map(len, lines)) <= width
    words = {word for row in table for cell in row for word in cell}
    assert all(word in "\n".join(lines) for word in words)
