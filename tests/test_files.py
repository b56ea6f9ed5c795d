"""A hint names the nearest word, and a message stays short whatever it quotes."""

from actbench.errors import BadInput, Problem, nearest


def test_a_hint_names_the_nearest_word():
    for word, known, hint in (
        ("Gelu", ["relu", "gelu"], "did you mean 'gelu'?"),
        ("raf", ["RAF", "ref"], "did you mean 'RAF'?"),
        ("x", ["relu", "gelu"], "known: gelu, relu"),
        ("x", [f"name{number}" for number in range(500)], ""),
        ("x" * 1_000_000, ["x" * 1_000_001] * 1000, ""),
    ):
        assert nearest(word, known) == hint


def test_a_message_repeats_no_long_text():
    problem = Problem("not a number: " + "x" * 1_000_000 + " here", "--set a=" + "x" * 1_000_000, "a" * 5000)
    assert len(str(problem)) < 4000 and str(problem).endswith("x here")
    assert str(BadInput([problem] * 5000)).endswith("\nand 4,900 more problems")
