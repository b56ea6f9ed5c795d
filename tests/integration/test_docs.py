"""The commands in the manual work as they stand, in the order in which they stand; its links and keys are there.

Those that need a cluster, a GPU or the hub say so: at the head of their ```console block, or in their line of text.
"""

import os
import re
import runpy
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import get_args

import pytest
import yaml
from pydantic import BaseModel
from typer.main import get_command

from actbench import __version__
from actbench.cli.main import COMMANDS, app
from actbench.config import Recipe, load_recipe
from actbench.config.reading.resolve import read_chain
from actbench.study import load_study
from support import nli_files, request_files, squad_files, trainer_logs
from support.commands import COMMAND, checked, main_here
from support.paths import ROOT
from support.pretraining import train
from support.tiny import write_recipe
from support.trainer import fit

CHEAP = {
    "pretrain": ["--set", "budget.steps=2", "--set", "batch.length=32", "--set", "validation.sequences=32"],
    "finetune": ["--set", "epochs=1", "--seeds", "0"],
    "finetune probes": ["--tasks", "probe_swap"],
    "try": ["--seeds", "2", "--steps", "2", "--set", "validation.sequences=8", "--set", "batch.length=8"],
    "analyze approximation": ["--sizes", "16,32", "--seeds", "0"],
    "bench activations": ["--rounds", "2", "--sequences", "1"],
    "bench step": ["--steps", "2", "--set", "hardware.compile=never"],
    "bench peers": ["--rounds", "2"],
    "bench growth": ["--text-mb", "1,2"],
    "bench tricks": ["--rounds", "2", "--layers", "1", "--width", "32", "--sequences", "1"],
}
PAGES = [
    page
    for pattern in ("*.md", "docs/*.md", "docs/results/*.md", "benchmarks/README.md", "recipes/*/README.md")
    for page in sorted(ROOT.glob(pattern))
]
NEEDS = r"(needs|^\|) (a cluster|a GPU|the Hugging Face Hub)"


def blocks(page, language):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), flags=re.DOTALL)


def commands(page):
    """The commands in ```bash blocks, then those in sentences and tables."""
    lines = [
        line.partition(" #")[0].strip()
        for block in blocks(page, "bash")
        for line in block.replace("\\\n", "").splitlines()
    ]
    prose = re.sub("```.*?```", "", (ROOT / page).read_text(), flags=re.DOTALL)
    for line in prose.splitlines():
        spans = [] if re.search(NEEDS, line) else re.findall("`(actbench [^`]*)`", line)
        lines += [span for span in spans if not re.fullmatch("actbench( [a-z][a-z-]*){1,2}", span)]  # a command's name
    return [line for line in lines if line and not line.startswith(("#", "make", "source", "pip"))]


# Most commands take less time than importing torch, so they run in the test's process. The exceptions are commands that
# start workers, the README, and pages whose code registers activations.
OWN_PROCESS = {"study", "try", "bench", "data", "README.md", "docs/your-own-activation.md"}
TESTED_APART = ("studies", "install", "tutorial", "try")
RUN = [str(page.relative_to(ROOT)) for page in PAGES if commands(page) and page.stem not in TESTED_APART]


def cheaply(command, folder):
    """The command's arguments, with as little training as will do."""
    program, *words = shlex.split(re.sub(r" --minutes \d+", "", command))
    assert program == "actbench", command
    less = [*CHEAP.get(words[0], []), *CHEAP.get(" ".join(words[:2]), [])]
    if words[0] == "study":  # its name would mean the study that comes with actbench, at its full size
        words[2] = str(next(folder.glob(f"recipes/studies/**/{words[2]}.yaml"), words[2]))
    if "--ladder" in command:
        less += ["--rungs", "2"]
    if "--thorough" in command:  # each of its many runs would start a new process for the user's own code
        words = ["relu2" if word == "mine.py:SoftCube" else word for word in words]
    if "recall" in command:
        less += ["--set", "corpus.pairs=8", "--set", "corpus.examples=64"]
    return [word for each in words for word in expanded(each, folder)] + less


def write_readers_files(folder):
    """Made-up texts and tasks, where the manual expects the reader's."""
    sentences = [f"The wind carries {i} over the river, and {i % 7} birds see it." for i in range(600)]
    rte = [f"{text}\tBirds see it.\t{'not_' * (i % 2)}entailment" for i, text in enumerate(sentences)]
    cola = [f"own\t{i % 2}\t\t{text}" for i, text in enumerate(sentences)]
    files = {f"{texts}/one.txt": [f"{text}\n" for text in sentences] for texts in ("papers", "books")}
    reviews = ["review,sentiment", *(f'"{text}",{("bad", "good")[i % 2]}' for i, text in enumerate(sentences))]
    files |= {"reviews.csv": reviews, "more-reviews.csv": reviews[:8]}
    stsb = ["sentence1\tsentence2\tscore", *(f"{text}\tBirds see it.\t{i % 6}.0" for i, text in enumerate(sentences))]
    for task, rows in (("RTE", ["sentence1\tsentence2\tlabel", *rte]), ("CoLA", cola), ("STS-B", stsb)):
        files |= {f"GLUE/{task}/train.tsv": rows, f"GLUE/{task}/dev.tsv": rows[:8]}
    for path, rows in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text("\n".join(rows))
    trainer_logs.write_examples(folder)
    nli_files.mnli(folder / "GLUE")
    nli_files.labelled(folder, "snli_1.0_test.txt", nli_files.pairs(9, seed=0))
    squad_files.made_up(folder / "SQUAD", train=140)
    for task in ("piqa", "arc_easy", "sciq", "boolq"):
        request_files.choices(folder / "eval", task, too_long=False)
    request_files.pairs(request_files.last_words(folder / "eval"))


def copy_small_studies(folder):
    for path in shutil.copytree(ROOT / "recipes", folder / "recipes").glob("studies/**/*.yaml"):
        shrink_study(path)


def shrink_study(path, seed=0):
    """Rewrites a study to have one seed, one point of a grid and two short steps."""
    short = {"budget.steps": [2], "batch.length": [32], "validation.sequences": [8], "seed": [seed]}
    study = {**read_chain(path).data, "claim": None, "claims": []}  # one seed cannot show a claim
    for experiment in study["experiments"]:
        experiment["axes"] |= short
        if "recall" in experiment["recipe"]:
            experiment["axes"] |= {"corpus.pairs": [8], "corpus.examples": [64]}
        experiment["grid"] = {key: values[:1] for key, values in experiment.get("grid", {}).items()}
        experiment |= dict.fromkeys(("extend_grid", "interpolate_grid", "extrapolate_grid"), False)
        experiment["follow_ups"] = [
            {**each, "settings": {"train_size": 8, "epochs": 1}} if "finetune" in each else {**each, "corpus": "papers"}
            for each in experiment.get("follow_ups", ())
        ]
    path.write_text(yaml.safe_dump(study))


@pytest.fixture(scope="module")
def trained(tmp_path_factory, corpus_file):
    """Tiny runs under the names that the manual uses."""
    folder = tmp_path_factory.mktemp("manual")
    models = [("bert", "gelu"), ("bert", "raf"), ("gpt", "gelu"), ("gpt", "poly_norm")]
    names = {"bert": "bert-nano-local", "gpt": "gpt-nano"}
    for family, activation in models:
        sections = {"model": {"activation": {"name": activation}}, "logging": {"every_steps": 1, "ranks": True}}
        train(write_recipe(folder, corpus_file, family, name=names[family], **sections))
    return folder / "runs"


@pytest.mark.slow
@pytest.mark.timeout(1800)  # some twenty commands a page
@pytest.mark.parametrize("page", RUN)
def test_commands_work_as_they_stand(actbench, trained, tiny_recipe, tmp_path, page):
    for block in [*blocks(page, "python"), *blocks(page, "yaml")]:
        if file := re.match(r"# (\w+\.(py|yaml))\n", block):
            (tmp_path / file[1]).write_text(block)
    copy_small_studies(tmp_path)
    if page.startswith("docs"):
        shutil.copytree(trained, tmp_path / "runs")
    if page == "docs/python.md":
        fit(load_recipe(tiny_recipe()), max_steps=1).trainer.save_checkpoint(tmp_path / "model.ckpt")
    if page == "docs/runs.md":
        actbench(*cheaply("actbench finetune probes --from bert-nano-local-raf-s0 --train-size 20", tmp_path), check=0)
    write_readers_files(tmp_path)
    for command in commands(page):
        words = cheaply(command, tmp_path)
        if OWN_PROCESS.isdisjoint((page, words[0])):
            checked(main_here(words, tmp_path), 0)
            continue
        # Compiling their models takes many minutes. test_activations.py tests the compiled kernels.
        uncompiled = {"TORCHDYNAMO_DISABLE": "1"} if "--in-model" in words or "peers" in words else {}
        actbench(*words, timeout=900, check=0, **uncompiled)


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_the_tutorial_leads_to_the_files_that_it_names(actbench, tmp_path):
    page = "docs/tutorial.md"
    function, formula, script = blocks(page, "python")
    (tmp_path / "mine.py").write_text(function + formula)
    (tmp_path / "train.py").write_text(re.sub(r"max_steps=\d+, warmup_steps=\d+", "max_steps=2", script))
    (tmp_path / "paper.yaml").write_text(*blocks(page, "yaml"))
    write_readers_files(tmp_path)
    actbench("study", "plan", "paper.yaml", check=0)
    shrink_study(tmp_path / "paper.yaml", seed=20)
    for command in commands(page):
        if command.startswith("python "):
            subprocess.run([sys.executable, *command.split()[1:]], cwd=tmp_path, check=True)
        else:
            actbench(*cheaply(command, tmp_path), timeout=900, check=0)
    assert "6 paired seeds" in actbench("verdict", "logs/gelu", "logs/raf").stdout
    named = re.findall(r"^\| `(\S+\.\w+)` \|", (ROOT / page).read_text(), re.MULTILINE)
    assert len(named) == 4 and all((tmp_path / "runs" / "paper" / name).exists() for name in named)
    methods = (tmp_path / "runs/paper/methods.tex").read_text()
    assert r"is $x \cdot \mathrm{GELU}(x)$" in methods and "recency bias: yes" in methods
    assert "<h3>Caveats</h3>" in (tmp_path / "runs/paper/report.html").read_text()


def expanded(word, folder):
    """Expands a glob as the shell does."""
    return sorted(map(str, folder.glob(word))) if word.startswith("runs/") else [word]


@pytest.mark.slow
def test_the_manuals_python_works(trained, tmp_path):
    (tmp_path / "recipes").symlink_to(ROOT / "recipes")
    shutil.copytree(trained, tmp_path / "runs")
    text = "".join(blocks("docs/python.md", "python"))
    text = text.replace("seeds=6", 'steps=2, seeds=2, changes=["validation.sequences=8", "batch.length=8"]')
    quick = text.replace('"budget.steps=20"', '"budget.steps=2", "hardware.compile=never", "validation.sequences=32"')
    done = subprocess.run([sys.executable, "-c", quick], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


@pytest.mark.skipif("ACTBENCH_COMMAND" not in os.environ, reason="takes minutes: .ci/installation runs it on a wheel")
@pytest.mark.timeout(1200)  # the models are downloaded
def test_published_models_go_on_learning_by_name(installed, tmp_path, monkeypatch):
    monkeypatch.delenv("HF_HUB_OFFLINE")
    download = "import huggingface_hub; huggingface_hub.hf_hub_download('gpt2', 'config.json')"
    if subprocess.run([sys.executable, "-c", download], capture_output=True).returncode:
        pytest.skip("the hub cannot be reached")
    write_readers_files(tmp_path)
    less = {
        "pretrain": ["--set", "batch={sequences: 2, length: 16}"],
        "finetune": ["--tasks", "rte", "--train-size", "4"],
    }
    block = blocks("docs/tasks.md", "console")[-1]
    for command in block.splitlines()[1:]:
        words = cheaply(command, tmp_path)
        installed(*words, *less.get(words[0], []), timeout=600, check=0)
    assert len(list(tmp_path.glob("*-with-raf/modeling_actbench.py"))) == 2
    shutil.rmtree(tmp_path)  # gigabytes


NOTEBOOK = """
import json, sys
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance()
for cell in json.load(open(sys.argv[1]))["cells"]:
    if cell["cell_type"] == "code":
        shell.run_cell("".join(cell["source"]).replace("nano/gpt", sys.argv[2])).raise_error()
print([len(line.get_xdata()) for line in shell.user_ns["plt"].gca().lines])
"""


@pytest.mark.slow
def test_the_notebook_works_from_its_first_cell_to_its_last(tiny_recipe, tmp_path):
    """With a small model. Where there is no screen, all its lines are drawn into one figure."""
    recipe = tiny_recipe("gpt", name="gpt-nano", budget={"steps": 4}, validation={"every_steps": 2})
    notebook = ROOT / "docs" / "from-activation-to-figure.ipynb"
    environment = {**os.environ, "MPLBACKEND": "agg", "PATH": f"{Path(COMMAND).parent}:{os.environ['PATH']}"}
    command = [sys.executable, "-c", NOTEBOOK, notebook, recipe]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, env=environment)
    assert done.returncode == 0, done.stderr
    assert "[200, 200, 2, 2]" in done.stdout and "activation.a" in done.stdout


@pytest.mark.slow
@pytest.mark.timeout(1800)  # a thorough trial has over a hundred runs
def test_commands_on_studies_work_as_they_stand(actbench, tiny_recipe, tmp_path):
    """The page's own study, its recipe and its seeds made small."""
    (text,) = blocks("docs/studies.md", "yaml")
    (tmp_path / "recipes").symlink_to(ROOT / "recipes")
    file = tmp_path / re.match(r"# ([\w.]+)\n", text)[1]
    file.write_text(text)
    assert len(load_study(file).jobs) == 12
    study = yaml.safe_load(text)
    del study["claim"]  # which one seed cannot show
    (experiment,) = study["experiments"]
    experiment["recipe"] = tiny_recipe("bert").name
    experiment["axes"]["seed"], experiment["grid"] = [0], {}
    experiment["follow_ups"][0] |= {"seeds": [0], "tasks": ["probe_swap"], "settings": {"train_size": 20, "epochs": 1}}
    file.write_text(yaml.safe_dump(study))
    found = [*commands("docs/try.md"), *commands("docs/studies.md")]
    assert {shlex.split(command)[2] for command in found} > {"plan", "run", "status", "report"}
    actbench("init", check=0)  # mine.py, and a study of it
    actbench("study", "run", "study.yaml", *CHEAP["pretrain"], check=0)
    for command in found:
        actbench(*cheaply(command, tmp_path), timeout=900, check=0)
    assert (tmp_path / "runs" / study["name"] / "report.html").exists()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_examples_of_help_work_one_after_the_other(actbench, tmp_path):
    write_readers_files(tmp_path)
    core = ("pretrain", "finetune glue", "eval perplexity", "plot activations")
    on_their_runs = ("runs show", "runs compare", "runs export", "plot curves", "generate", "analyze activity")
    for name in (*core, *on_their_runs):
        command = get_command(app)
        for word in name.split():
            command = command.commands[word]
        for example in re.findall(r": (actbench .*)", command.help):
            if "hf:" not in example:
                actbench(*cheaply(example, tmp_path), check=0)
    assert (tmp_path / "raf.svg").exists()


def test_the_pages_commands_are_found():
    without = ("activations", "scaling-out", "swap", "python", "glossary", "CONTRIBUTING", "CHANGELOG")
    for page in PAGES:
        is_result = "results" in (page.stem, page.parent.name)  # most have their commands in their studies' files
        assert is_result or page.stem in without or len(commands(page)) >= 2, page


def test_commands_that_no_test_runs_say_what_they_need():
    for page in PAGES:
        for block in blocks(page, "console"):
            assert re.search(f"^# {NEEDS}", block, re.MULTILINE), f"{page}: {block}"


@pytest.mark.slow
def test_make_has_the_targets_that_pages_name_and_its_commands_parse():
    named = {
        target for page in PAGES for target in re.findall(r"(?:^|`)make ([a-z-]+)", page.read_text(), re.MULTILINE)
    }
    script = subprocess.run(["make", "--dry-run", *named], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    calls = re.findall(r"bin/actbench (\w+) (\w+) (.*)", script)
    for group, name, arguments in calls:
        get_command(app).commands[group].commands[name].make_context(name, shlex.split(arguments))
    assert {"bench", "docs", "lint"} < named and len(calls) > 5


def test_commands_after_installing_work_in_a_shell(tmp_path):
    environment = {**os.environ, "HOME": str(tmp_path), "PATH": f"{COMMAND.parent}:{os.environ['PATH']}"}
    script = "\n".join([*commands("docs/install.md"), "exit"])
    subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=environment, check=True)
    assert (tmp_path / "experiments" / "mine.py").exists() and "actbench" in (tmp_path / ".bashrc").read_text()


def test_links_and_recipes_are_there():
    for page in [*PAGES, *ROOT.glob("docs/reference/*.md"), ROOT / "runs/README.md"]:
        text = page.read_text()
        for path in re.findall(r"\brecipes/[\w./-]+\.yaml", text):
            assert (ROOT / path).exists(), page
        for file, anchor in re.findall(r"\]\(([^):#\s]*)#?([^):]*)\)", text):
            target = page.parent / file if file else page
            assert target.exists() and (not anchor or anchor in anchors(target)), f"{page}: {file}#{anchor}"


def anchors(page):
    headings = re.findall("^#+ (.*)", page.read_text(), re.MULTILINE)
    return [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]


def test_troubleshooting_quotes_messages_that_the_code_has():
    code = "".join(file.read_text() for file in ROOT.glob("actbench/**/*.py"))
    table = (ROOT / "docs/install.md").read_text().partition("| you see")[2].partition("\n\n")[0]
    cells = [row.split("|")[1] for row in table.splitlines()[3:]]  # the first row's are torch's and the kernel's
    phrases = re.split(r"`, `|`|\.\.\.|,|\b(?:N|cuda)\b", "".join(cells))
    assert len(cells) > 6 and [phrase for phrase in phrases if phrase.strip() not in code] == []


@pytest.mark.slow
def test_the_run_folders_readme_names_every_file(trained):
    text = (ROOT / "runs" / "README.md").read_text()
    names = {path.name for path in trained.rglob("*") if path.is_file()} - {".lock"}
    assert "manifest.json" in names and [name for name in names if name not in text] == []


@pytest.mark.slow
def test_generated_parts_are_current_and_have_every_command_and_key(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "scripts")
    generator = runpy.run_path(str(ROOT / "scripts/generate.py"))
    for page, text in generator["pages"]().items():
        assert page.read_text() == text, "run `make docs`"
    assert set(re.findall(r"^## ([\w-]+)", (ROOT / "docs/reference/commands.md").read_text(), re.M)) == set(COMMANDS)
    text = "".join((ROOT / f"docs/{page}.md").read_text() for page in ("reference/recipe-keys", "recipes"))
    named = {word for code in re.findall(r"`([^`\n]+)`", text) for word in re.findall(r"\w+", code)}
    assert keys(Recipe) - named == set()


def test_the_index_of_studies_has_each_once():
    listed = re.findall(r"^\| \[`([\w-]+)`", (ROOT / "docs/reference/studies.md").read_text(), re.MULTILINE)
    assert sorted(listed) == sorted(path.stem for path in ROOT.glob("recipes/studies/*.yaml"))


def test_the_changelogs_newest_release_is_this_version():
    assert re.search("^## (?!Unreleased)(.*)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[1] == __version__


def build_site(project, site):
    return subprocess.run([sys.executable, project / "scripts/build_site.py", site], capture_output=True, text=True)


@pytest.mark.slow
def test_the_site_builds_unless_a_link_is_broken(tmp_path):
    project = tmp_path / "project"
    shutil.copytree(ROOT, project, symlinks=True, ignore=shutil.ignore_patterns(".*", "site", "runs", "tests"))
    (project / "runs").mkdir()
    shutil.copy(ROOT / "runs/README.md", project / "runs")
    done = build_site(project, tmp_path / "site")
    assert done.returncode == 0, done.stderr
    assert "lora" in (tmp_path / "site/searchindex.js").read_text()
    assert "<math" in (tmp_path / "site/docs/activations.html").read_text()
    with (project / "docs/glossary.md").open("a") as page:
        page.write("\n[gone](try.md#no-such-heading)\n")
    done = build_site(project, tmp_path / "site")
    assert done.returncode == 1 and "no-such-heading" in done.stderr


def keys(annotation):
    """The names of all keys below a section, or below whatever sections a type is made of."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        fields = annotation.model_fields
        return set(fields).union(*(keys(field.annotation) for field in fields.values()))
    return set().union(*map(keys, get_args(annotation)))
