"""The installed command starts fast, has help, and reports bad input with file, line and key."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from typer.main import get_command

from actbench import __version__
from actbench.cli.main import app
from actbench.cli.options import parse_seeds
from actbench.cli.recipe import FOR_THE_RECORD, TO_START_FROM
from actbench.config import load_recipe
from actbench.config.shipped import shipped
from actbench.errors import BadInput
from actbench.study import load_study
from support.commands import command
from support.paths import ROOT

NANO = ROOT / "recipes" / "nano" / "bert.yaml"


def subcommands(command=None, path=()):
    """Every leaf command, with its arguments after `actbench`."""
    command = command or get_command(app)
    for name, inner in getattr(command, "commands", {}).items():
        yield from subcommands(inner, (*path, name))
    if not hasattr(command, "commands"):
        yield path, command


def only_object(stdout):
    """Parses stdout, which must be a single JSON object."""
    assert len(stdout.splitlines()) == 1, stdout
    data = json.loads(stdout)
    assert isinstance(data, dict)
    return data


def test_help_groups_every_command_with_try_first(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    _, *sections = command("--help").stdout.partition("--help")[2].split("\n\n")
    rows = [row for section in sections for row in section.splitlines()[1:]]
    names = [row.split()[0] for row in rows]
    assert len(sections) > 1 and names[0] == "try"
    assert sorted(names) == sorted(get_command(app).commands), "each is there, on one line"


def test_no_help_cuts_a_summary_off(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    for group in {path[:-1] for path, _ in subcommands()}:
        assert "...\n" not in command(*group, "--help").stdout.partition("Options:")[2], group


@pytest.mark.parametrize("names", [("--against", "--baseline"), ("--out", "--output")])
def test_an_option_is_taken_by_either_of_its_names(names):
    tried = set()
    for path, leaf in subcommands():
        for parameter in leaf.params:
            if set(names) & set(parameter.opts):
                forms = [form for name in names for form in ([name, "a.md"], [f"{name}=a.md"])]
                contexts = [leaf.make_context(path[-1], form, resilient_parsing=True) for form in forms]
                assert all("a.md" in str(context.params[parameter.name]) for context in contexts), path
                tried.update(parameter.opts)
    assert tried >= set(names)


@pytest.mark.slow
def test_no_help_imports_anything_heavy():
    """The help of the command, of its groups and of every subcommand, one after the other in one process."""
    calls = {path[:length] for path, _ in subcommands() for length in range(len(path) + 1)}
    code = (
        "import json, sys\n"
        "from actbench.cli.main import main\n"
        "heavy = {'torch', 'lightning', 'numpy', 'datasets', 'yaml', 'matplotlib', 'scipy', 'transformers', 'rich'}\n"
        "for words in json.loads(sys.argv[1]):\n"
        "    sys.argv = ['actbench', *words, '--help']\n"
        "    try: main()\n"
        "    except SystemExit as end: assert not end.code, (words, end.code)\n"
        "    assert not heavy & set(sys.modules), (words, heavy & set(sys.modules))\n"
    )
    words = [sys.executable, "-c", code, json.dumps(sorted(calls))]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert all(f" {path[0]} " in done.stdout for path, _ in subcommands())


def test_every_help_has_an_example_that_names_real_options():
    for path, leaf in subcommands():
        example = leaf.help.split("Example: actbench ")[1].splitlines()[0].split()
        assert tuple(example[: len(path)]) == path
        known = {option for parameter in leaf.params for option in parameter.opts}
        assert {word for word in example if word.startswith("-")} <= known, example


@pytest.mark.slow
def test_python_dash_m_is_the_same_command(actbench):
    done = subprocess.run([sys.executable, "-m", "actbench", "--version"], capture_output=True, text=True, check=True)
    assert done.stdout == actbench("--version", check=0).stdout == f"actbench {__version__}\n"


@pytest.mark.slow
def test_bad_input_ends_with_2_and_makes_nothing(actbench, tmp_path, monkeypatch):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    for words, expected in (
        ("pretrain --recipe nano/brt.yaml", "no such file"),
        (f"pretrain --recipe {NANO} --set seeds=1", "--set seeds=1: seeds: unknown key (did you mean 'seed'?)"),
        (f"pretrain --recipe {NANO} --seed -4", "--set seed=-4: seed: "),
        (f"pretrain --recipe {NANO} --set model.activation.name=no.py:A", "no such file: no.py"),
        (f"pretrain --recipe {NANO} --set model.activation.name=~nobody-here/a.py:A", "no such file: ~nobody-here"),
        ("pretrain", "--recipe"),
        (f"pretrain --recipe {NANO} --sed 4", "--sed"),
        ("pretrain --recipe nano/gpt --lr=1e-4", "--lr: no such option (--set optimizer.lr=1e-4)"),
        ("pretrain --config r.yaml", "--config: no such option (--recipe r.yaml)"),
        ("finetune glue --from x --learning-rate 1e-4", "no such option (--set lr=1e-4)"),
        (f"pretrain --recipe {NANO} --seed four", "--seed"),
        ("recipe check a.yaml b.yaml", "b.yaml: no such file"),
        ("runs show no-such-run", "no run 'no-such-run' in runs/"),
        ("runs list --runs nowhere", "--runs nowhere: no such folder"),
        (f"runs list --runs {NANO}", "is a file, not a folder"),
        ("runs import .", ".: is a folder"),
        ("finetune probes --from no-such-run --train-size 1.5e2 --epochs=1E1", "no run 'no-such-run' in runs/"),
        ("eval zero-shot no-such-run --tasks piqa --batch-size 1e2", "no run 'no-such-run' in runs/"),
        ("analyze rank no-such-run --table ranks.xls", "ranks.xls: cannot write a table as '.xls'"),
        ("finetune probes --from x --tasks probe_swop", "did you mean 'probe_swap'?"),
        ("study run no.yaml", "no.yaml: no such file"),
        ("study run findings --data glue", "--data glue: expected NAME=DIR"),
        ("recipe chek", "chek"),
    ):
        done = actbench(*words.split(), check=2)
        assert expected in " ".join(done.stderr.split()), words
        assert "Traceback" not in done.stderr and done.stdout == "" and not list(tmp_path.iterdir()), words


def test_seeds_are_numbers_and_ranges_each_once():
    assert parse_seeds("3") == [3]
    assert parse_seeds("0-3, 7,2") == [0, 1, 2, 3, 7]
    for seeds in ("a", "3-1", "", "1,,2", "-1", "0-99999999999"):
        with pytest.raises(BadInput, match="is not a seed or a range of at most 10,000"):
            parse_seeds(seeds)


@pytest.mark.slow
def test_json_is_one_object_on_stdout(actbench, tmp_path):
    shown = only_object(actbench("recipe", "show", NANO, "--json", check=0).stdout)
    assert shown.pop("size")["vocabulary"] == 1024
    assert shown == load_recipe(NANO).model_dump(mode="json")
    assert only_object(actbench("runs", "list", "--json", check=0).stdout) == {"runs": []}
    (tmp_path / "bad.yaml").write_text("seed: 1\nseed: 2\nseed: 3\n", encoding="utf-8")
    done = actbench("recipe", "check", "bad.yaml", NANO, "--json", check=2)
    problems = [f"bad.yaml:{line}: seed: duplicate key, first given on line 1" for line in (2, 3)]
    assert only_object(done.stdout) == {"recipes": 2, "problems": problems}
    assert done.stderr.splitlines() == ["errors:", *problems]


def test_a_dry_run_tells_what_would_be_trained_and_trains_nothing(actbench, tiny_recipe, tmp_path):
    recipe = tiny_recipe("gpt", model={"activation": {"name": "poly_norm"}})
    facts = only_object(actbench("pretrain", "--recipe", recipe, "--seed", "3", "--dry-run", "--json", check=0).stdout)
    assert str(facts["run"]).startswith("tiny-gpt-poly_norm-s3-")
    assert (facts["steps"], facts["tokens"], facts["activation_parameters"]) == (12, 12 * 8 * 32, 2 * 4)
    assert not (tmp_path / "runs").exists()


def test_what_recipe_show_prints_is_the_same_recipe(actbench, tmp_path):
    overrides = ["model.activation.name=raf", "optimizer.lr=3e-4"]
    copy = tmp_path / "copy.yaml"
    shown = actbench("recipe", "show", NANO, "--set", overrides[0], "--set", overrides[1], check=0).stdout
    copy.write_text(shown, encoding="utf-8")
    assert load_recipe(copy) == load_recipe(NANO, overrides)
    assert actbench("recipe", "show", copy, check=0).stdout == shown


@pytest.mark.slow
def test_recipes_that_come_with_actbench_have_names_in_every_folder(actbench, tmp_path):
    names = only_object(actbench("recipe", "list", "--json", check=0).stdout)
    assert {*names["recipes"], *names["studies"], *FOR_THE_RECORD} == set(shipped())
    assert "ladder/2" not in names["recipes"]
    assert actbench("recipe", "check", *names["recipes"], check=0).stdout == f"{len(names['recipes'])} good\n"
    few, every = (actbench("recipe", "list", *option, check=0).stdout for option in ([], ["--all"]))
    assert "raft-cola" not in few and "Do RAFT's claims hold" in every
    assert all(name in few and name in names[kind] for kind in names for name in TO_START_FROM[kind])
    assert len(load_study(Path("reproduce")).jobs) == 60
    assert "(did you mean 'nano/gpt'?)" in actbench("recipe", "show", "nano/gtp", check=2).stderr
    (tmp_path / "nano").mkdir()
    (tmp_path / "nano" / "gpt").write_text("extends: nano/bert\nseed: 7\n")  # a file of one's own comes first
    recipe = only_object(actbench("recipe", "show", "nano/gpt", "--json", check=0).stdout)
    assert (recipe["name"], recipe["seed"]) == ("bert-nano", 7)


@pytest.mark.slow
def test_what_init_writes_runs(actbench, corpus_file, tmp_path):
    written = only_object(actbench("init", "new", "--json", check=0).stdout)["files"]
    assert "new/study.yaml: exists already" in actbench("init", "new", check=2).stderr
    for file in written:
        (tmp_path / file).rename(tmp_path / Path(file).name)
    recipe = tmp_path / "recipe.yaml"
    small = {"corpus": {"source": "files", "files": [str(corpus_file)]}, "budget": {"steps": 2}, "batch": {"length": 8}}
    recipe.write_text(yaml.safe_dump(yaml.safe_load(recipe.read_text()) | small))
    actbench("activations", "check", "mine.py:SoftCube", check=0)
    actbench("pretrain", "--recipe", "recipe.yaml", check=0)
    assert "12 runs" in actbench("study", "plan", "study.yaml", check=0).stdout


@pytest.mark.slow
def test_a_shell_completes_subcommands_and_options(installed):
    for words, expected in {"actbench runs co": "compare", "actbench runs list --des": "--descending"}.items():
        shell = {"_ACTBENCH_COMPLETE": "complete_bash", "COMP_WORDS": words, "COMP_CWORD": str(words.count(" "))}
        assert installed(check=0, **shell).stdout.split() == [expected]


def test_no_runs_is_no_error(actbench, tmp_path, monkeypatch):
    assert actbench("runs", "list", check=0).stdout == "no runs in runs/\n"
    monkeypatch.setenv("ACTBENCH_RUNS", "elsewhere")
    assert actbench("runs", "list", check=0).stdout == "no runs in elsewhere/\n"
    assert not list(tmp_path.iterdir())
