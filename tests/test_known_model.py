"""A published BERT or RoBERTa becomes a finished run: the library's numbers, swapped activations, honest records."""

import json
import subprocess
import sys

import pytest
import squad_files
import torch
from checkpoints import (
    LENGTH,
    PIECES,
    WORDS,
    equal,
    model_of,
    reference,
    reference_tokenizer,
    roberta,
    save,
    save_roberta,
    take,
    weights_of,
)
from hub_stand_in import COMMIT, HubStandIn
from safetensors.torch import load_file
from studies import carry_out, planned

from actbench.activations import create
from actbench.analysis.compare import compare
from actbench.cli import finetune
from actbench.config import load_recipe
from actbench.config.placement import placement
from actbench.errors import BadInput
from actbench.evaluation.analyses import plan_analysis
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.perplexity import plan_perplexity
from actbench.nn.bert import BertClassifier
from actbench.nn.heads import Classifier
from actbench.store import Run, find_run
from actbench.store.index import records
from actbench.study.estimate import estimate
from actbench.study.status import status
from actbench.training import import_model as importing
from actbench.training.import_model import LIKE_GELU, LIKE_TANH, TOLERANCE, plan_checkpoint, plan_import

CLOSE = {"rtol": 0.0, "atol": 1e-5}
RAF = "model.activation.name=raf"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return save(reference(), tmp_path_factory.mktemp("hub") / "Tiny-BERT")


@pytest.fixture(scope="module")
def of_roberta(tmp_path_factory):
    return save_roberta(roberta(), tmp_path_factory.mktemp("hub") / "Tiny-RoBERTa")


def tokens_of(vocabulary):
    """Token ids, and which of them are no padding."""
    tokens = torch.randint(5, vocabulary, (3, LENGTH), generator=torch.Generator().manual_seed(1))
    return tokens, torch.arange(LENGTH) < torch.tensor([[LENGTH], [31], [2]])


@pytest.mark.parametrize("changes", [{}, {"hidden_act": "gelu_new", "layer_norm_eps": 1e-5}])
def test_a_bert_gives_hugging_faces_numbers(tmp_path, changes):
    theirs = reference(**changes)
    ours = model_of(take(save(theirs, tmp_path / "model")))
    tokens, real = tokens_of(len(WORDS))
    segments = (torch.arange(LENGTH) >= 20).long().expand_as(tokens)
    inputs, classifier = {"attention_mask": real.long(), "token_type_ids": segments}, Classifier(32, 3, 0.1)
    for gradients in (False, True):  # the two ways to compute attention
        with torch.set_grad_enabled(gradients):
            expected = theirs(tokens, **inputs)
            hidden, pooled = ours.encode(tokens, segments, real), theirs.bert(tokens, **inputs).pooler_output
            torch.testing.assert_close(ours.head.logits(hidden)[real], expected.prediction_logits[real], **CLOSE)
            torch.testing.assert_close(ours.pooler(hidden), pooled, **CLOSE)
            found = BertClassifier(ours, classifier).eval()(tokens, segments, real)
            torch.testing.assert_close(found, classifier.dense(pooled), **CLOSE)
            torch.testing.assert_close(ours.logits(tokens), theirs(tokens).prediction_logits, **CLOSE)


@pytest.mark.parametrize("changes", [{}, {"pad_token_id": 4, "hidden_act": "gelu_new", "type_vocab_size": 2}])
@torch.no_grad()
def test_a_roberta_gives_hugging_faces_numbers(tmp_path, changes):
    theirs = roberta(**changes)
    run = take(save_roberta(theirs, tmp_path / "model"))
    ours, (tokens, real) = model_of(run), tokens_of(len(PIECES))
    tokens = tokens.where(real, theirs.config.pad_token_id)
    expected = theirs(tokens, attention_mask=real.long()).logits
    found = ours.head.logits(ours.encode(tokens, torch.zeros_like(tokens), real))
    torch.testing.assert_close(found[real], expected[real], **CLOSE)
    assert run.info["recipe"]["batch"]["length"] == ours.positions.num_embeddings == LENGTH


@torch.no_grad()
def test_what_a_checkpoint_lacks_is_new_and_always_the_same(tmp_path, folder, of_roberta):
    theirs, said = roberta(kind="RobertaModel"), []
    bare = take(save_roberta(theirs, tmp_path / "model"), said=said)
    assert bare.info["origin"]["new"] == ["head"] and "has no head: initialised anew" in said[0]
    with pytest.raises(BadInput, match="came without a head"):  # of which any perplexity would be chance
        plan_perplexity(bare, ["text.txt"], tmp_path)
    (text := tmp_path / "text.txt").write_text("the river " * 200)
    list(evaluate([plan_analysis(bare, "activity", [str(text)], tmp_path, 1)], said.append))
    assert "gradient norms come from a random one" in "".join(said)
    tokens, _ = tokens_of(len(PIECES))
    ours = model_of(bare)
    torch.testing.assert_close(ours.pooler(ours.encode(tokens)), theirs(tokens).pooler_output, **CLOSE)
    assert take(of_roberta).info["origin"]["new"] == ["pooler"]
    assert equal(weights_of(of_roberta), weights_of(of_roberta, "name=again"))
    encoder = save(reference(), tmp_path / "encoder")
    weights = load_file(encoder / "model.safetensors")
    (encoder / "model.safetensors").unlink()
    of_encoder = {name for name in weights if name.startswith(("bert.encoder", "bert.embeddings"))}
    torch.save({name.removeprefix("bert."): weights[name] for name in of_encoder}, encoder / "pytorch_model.bin")
    run = take(encoder, said=said)
    assert run.info["origin"]["new"] == ["head", "pooler"] and "no head and no pooler" in said[-1]
    found, whole = load_file(run.folder / "model.safetensors"), weights_of(folder)
    same = {name for name in whole if torch.equal(found[name], whole[name])}
    assert {name for name in whole if name.startswith(("layers.", "tokens.", "positions.", "norm."))} <= same
    assert "pooler.dense.weight" not in same


def test_what_a_swap_cannot_change(folder, tiny_recipe, tmp_path):
    for change, expected in {
        "model.activation.name=swiglu": "'swiglu' is gated",
        "model.activation.name=raff": "did you mean 'raf'?",
        "model.d_model=64": "model.d_model: the checkpoint has 32, not 64",
        "budget.steps=10": "has no budget",
        "corpus.source=builtin": "corpus.source: a pretrained checkpoint is not trained on a text",
        "corpus=3": "corpus: ",
        "tokenizer.file=null": "tokenizer.file: the checkpoint has tokenizer.json, not None",
        "seed=1": "seed: a pretrained checkpoint is the same for every seed",
        "validation.sequences=8": "validation.sequences: a pretrained checkpoint is not trained",
        "batch.length=64": f"positions for {LENGTH} tokens",
    }.items():
        with pytest.raises(BadInput) as caught:
            plan_checkpoint(str(folder), [change], tmp_path)
        assert expected in str(caught.value)
    corpus = ["corpus.source=checkpoint", f"corpus.checkpoint={folder}"]
    gpt = load_recipe(tiny_recipe("gpt"), [*corpus, *(f"budget.{key}=null" for key in ("steps", "tokens", "minutes"))])
    with pytest.raises(BadInput, match="the checkpoint is a bert, not a gpt"):
        plan_import(gpt, tmp_path / "runs")


def test_a_raf_is_fitted_to_what_it_takes_the_place_of(folder):
    """As near as the recipe promises."""
    said = ["{layers: 0, name: raf}", "{slot: layers.1, name: raf, init: gelu}", "{slot: pooler, name: raf}"]
    recipe = plan_checkpoint(str(folder), [f"model.activation_overrides=[{', '.join(said)}]"], folder).recipe
    inner, told, pooler = (spec.options for spec in placement(recipe.model).values())
    assert (inner, told, pooler) == (LIKE_GELU, {"init": "gelu"}, LIKE_TANH)
    x = torch.linspace(-60, 60, 12001)  # as far as inputs of bert-base-uncased reach
    near = x.abs() <= 8
    error = (create("raf", **inner)(x) - torch.nn.functional.gelu(x)).abs()
    assert error[near].max() < 0.0035 and error.max() < 0.3
    error = (create("raf", **pooler)(x) - x.tanh()).abs()
    assert error[near].max() < 0.0004 and error[x.abs() <= 10].max() < 0.008


def test_what_a_swap_changes_is_measured_and_warned_of(folder, of_roberta, tmp_path, monkeypatch):
    cut, packed, said = importing.cut, [], []
    monkeypatch.setattr(importing, "cut", lambda *given: packed.append(given[-1]) or cut(*given))
    for source, vocabulary in ((folder, len(WORDS)), (of_roberta, len(PIECES))):
        run, own = take(source, RAF), model_of(take(source))
        assert 0 < run.summary["swap"]["relative"] < 0.02 < TOLERANCE == 0.05 and run.summary["swap"]["same_top"] > 0.95
        activation = run.info["recipe"]["model"]["activation"]
        assert activation == {"name": "raf", "range": [-8.0, 8.0], "outside": "linear"}  # init gelu is its default
        tokens, _ = tokens_of(vocabulary)
        with torch.no_grad():
            before, after = own.logits(tokens), model_of(run).logits(tokens)
        assert 0 < ((after - before).square().mean() / before.var(-1).mean()).sqrt().item() < TOLERANCE
    assert len(packed[-1]) and PIECES.index("<|endoftext|>") not in packed[-1], "which no RoBERTa has seen"
    swap = take(folder, "model.activation.name=poly_norm", said=said).summary["swap"]
    assert swap["relative"] > TOLERANCE and f"changes the logits by {swap['relative']:.2%} of their spread" in said[0]
    assert "warning" in said[0] and "not the function that the model was trained with" in said[0]
    wide = reference()
    with torch.no_grad():
        for layer in wide.bert.encoder.layer:
            layer.intermediate.dense.weight.mul_(4)  # inputs are large, as a trained BERT's
    source = save(wide, tmp_path / "model")
    ours, published = take(source, RAF), take(source, RAF, "model.activation.init=gelu")
    assert published.info["recipe"]["model"]["activation"] == {"name": "raf"}, "told where to start, it starts there"
    assert published.summary["swap"]["relative"] > 3 * ours.summary["swap"]["relative"]


def test_the_record_tells_where_it_came_from_and_nothing_it_does_not_know(folder):
    run = take(folder)
    origin = run.info["origin"]
    assert origin["from"] == f"hf:{folder}" and origin["licence"] == "apache-2.0" and origin["commit"] is None
    assert set(origin["sha256"]) == {"config.json", "model.safetensors", "vocab.txt"}
    assert run.kind == "pretrain" and run.imported and run.damaged_files() == []
    assert set(run.summary) == {"parameters", "swap"} and run.summary["swap"] is None
    assert run.info["recipe"]["budget"] == {"steps": None, "tokens": None, "minutes": None}


def test_it_is_fine_tuned_measured_listed_and_drawn(actbench, folder, tmp_path):
    tune = ("finetune", "probes", "--from", f"hf:{folder}", "--activation", "raf", "--tasks", "probe_swap")
    tune = (*tune, "--train-size", 20, "--set", "epochs=2", "--set", "activation_lr=1e-2", "--json")
    done = actbench(*tune, check=0)
    assert "the swap changes the logits by 0." in done.stderr
    tuned = Run(tmp_path / "runs" / json.loads(done.stdout)["results"][0]["run"])
    first, *_ = json.loads((tuned.folder / "activations.json").read_text())["slots"]
    assert first["activation"]["name"] == "raf" and first["initial"] != first["final"]
    actbench(*tune, check=0)
    assert len(list((tmp_path / "runs").glob("*probe_swap*"))) == 1, "nothing is trained twice"
    parent = find_run(tuned.info["parent"], tmp_path / "runs")
    plain = json.loads(actbench("runs", "import-hf", folder, "--json", check=0).stdout)["run"]
    compared = compare(find_run(plain, tmp_path / "runs"), parent)
    assert compared["pair"] and "model.activation.name" in [one["key"] for one in compared["recipe"]]
    listed, damaged = records(tmp_path / "runs")
    assert damaged == {} and (parent.id, None) in {(one.id, one.value("loss")) for one in listed}
    text = tmp_path / "text.txt"
    text.write_text("the house of the wind is in the river and the stone " * 60)
    assert "--corpus" in actbench("eval", "perplexity", parent.id, check=2).stderr
    measured = actbench("eval", "perplexity", plain, parent.id, "--corpus", text, "--json", check=0)
    losses = [row["loss"] for row in json.loads(measured.stdout)["results"]]
    assert losses[0] == pytest.approx(losses[1], rel=0.02)
    actbench("plot", "activations", parent.id, "-o", "a.svg", check=0)


def test_a_roberta_is_fine_tuned_on_questions_and_measured(actbench, of_roberta, tmp_path):
    squad = squad_files.made_up(tmp_path / "SQuAD", train=16, dev=8)
    tune = ("--from", f"hf:{of_roberta}", "--data", squad, "--set", "epochs=1", "--train-size", 8, "--json")
    (result,) = json.loads(actbench("finetune", "squad", *tune, check=0).stdout)["results"]
    run = Run(tmp_path / "runs" / result["run"])
    assert run.manifest is not None and run.info["encoder"]["length"] == LENGTH
    text = "the house of the wind is in the river and the stone " * 60
    (tmp_path / "text.txt").write_text(text)
    measured = actbench("eval", "perplexity", run.info["parent"], "--corpus", "text.txt", "--json", check=0)
    (found,) = json.loads(measured.stdout)["results"]
    assert found["loss"] > 0 and found["text_tokens"] == len(reference_tokenizer().tokenize(text))


def test_what_cannot_be_asked_is_refused_before_anything_is_imported(folder, tmp_path):
    for origin, more, expected in (
        (f"hf:{folder}", {"train_size": "1000000"}, "too few for 1000000 to learn from"),
        (f"hf:{folder}", {"tune": "activation"}, r"gelu has none \(use 'head' instead\)"),
        (f"hf:{folder}", {"protocol": "official", "grid": ["lr=1e-4,1e-3"]}, "chosen on the set that is"),
        ("hf:./nowhere", {}, "./nowhere: no such folder"),
        ("hf:a/b/c", {}, "a/b/c: no such folder"),
        ("bert-nano", {"activation": "raf"}, "can change its activation"),
    ):
        with pytest.raises(BadInput, match=expected):
            finetune.probes(origin, tasks="probe_swap", runs=tmp_path / "runs", **more)
    assert not (tmp_path / "runs").exists()


def test_a_study_of_a_known_model(folder, study_file, tmp_path):
    settings = {"train_size": 20, "epochs": 1}
    probes = {"finetune": "probes", "tasks": ["probe_swap"], "seeds": [0], "settings": settings}

    def study(*follow_ups, **axes):
        axes = {"model.activation.name": ["gelu", "raf"], **axes}
        return study_file(experiments=[{"recipe": f"hf:{folder}", "axes": axes, "follow_ups": [probes, *follow_ups]}])

    before = estimate(planned(study()))
    assert before["tokens"] == 0 and before["runs"] == 4
    outcome = carry_out(study())
    assert outcome.failed == {} and outcome.finished == 4
    report = (tmp_path / "runs" / "small" / "report.md").read_text()
    assert "is the pretrained checkpoint" in report and "swapped for raf" in report
    assert "trained on" not in report.split("##")[0]
    graph = planned(study())
    assert [line.state for line in status(graph)] == ["finished"] * 4 and estimate(graph)["hours"] == 0
    with pytest.raises(BadInput, match=r"follow_ups\.\d+: .*give it a corpus"):
        planned(study({"eval": "perplexity"}))
    with pytest.raises(BadInput, match="the same for every seed"):
        planned(study(seed=[0, 1]))


def test_a_model_of_the_hub_is_downloaded_once_at_its_commit(folder, tmp_path):
    ask = (
        "import json, sys\n"
        "from actbench.data.pretrained import open_checkpoint\n"
        "from actbench.errors import BadInput\n"
        "for reference in sys.argv[1:]:\n"
        "    try:\n"
        "        print(json.dumps(open_checkpoint(reference).facts()))\n"
        "    except BadInput as error:\n"
        "        print(json.dumps(str(error)))\n"
    )

    def answers(environment, *references):
        command = [sys.executable, "-c", ask, *references]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=True)
        return [json.loads(line) for line in done.stdout.splitlines()]

    files = {path.name: path.read_bytes() for path in folder.iterdir()} | {"pytorch_model.bin": b"not wanted"}
    with HubStandIn(files, kind="models") as hub:
        found, unknown, no_such = answers(hub.environment(tmp_path), "org/name", "org/other", "org/name@v9")
        assert not [request for request in hub.requests if "pytorch_model" in request]
    assert found["from"] == f"hf:org/name@{COMMIT}" and found["commit"] == COMMIT
    assert found["licence"] == "apache-2.0" and "model.safetensors" in found["sha256"]
    assert "org/other: not found on the hub" in unknown and "no revision 'v9'" in no_such
    with HubStandIn({**files, "config.json": b'{"model_type": "t5"}'}, kind="models") as other:
        (refused,) = answers(other.environment(tmp_path / "t5"), "org/name")
        assert "/config.json: model_type: 't5' is not supported" in refused
        assert not [request for request in other.requests if "safetensors" in request], "nothing large is fetched"
        offline = other.environment(tmp_path) | {"HF_HUB_OFFLINE": "1"}
        *copies, absent = answers(offline, "org/name", f"org/name@{COMMIT}", "org/other")
    assert copies == [found, found] and "org/other: the hub cannot be reached: offline" in absent
