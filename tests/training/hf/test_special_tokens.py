"""A checkpoint's own start, end and padding tokens hold wherever its model goes, however they are spelt."""

import json

import pytest
import torch
import transformers
from tokenizers import Tokenizer, decoders, models, pre_tokenizers, processors

from actbench.data.tokens import tokenizer as tokenizing
from actbench.data.tokens.special_tokens import SpecialTokens, declared, record, recorded
from actbench.evaluation.generation import complete
from actbench.evaluation.load import load
from actbench.evaluation.text import Text
from actbench.evaluation.zero_shot.scoring import Scorer
from actbench.training.hf.export_model import export_model
from actbench.training.hf.import_model import plan_checkpoint
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.warm_start import warm_start_recipe
from support.checkpoints import imported, reference
from support.pretraining import plan_run

SPECIALS = ["<go>", "<stop>", "<fill>", "</s>", "<turn>"]  # </s> is a tag of HTML here
NAMED = {"bos_token": "<go>", "eos_token": "<stop>", "pad_token": "<fill>"}
OWN = SpecialTokens("<go>", "<stop>", "<fill>", ("<turn>",))


def byte_tokenizer():
    tokens = [*SPECIALS, *sorted(pre_tokenizers.ByteLevel.alphabet())]
    tokenizer = Tokenizer(models.BPE({token: number for number, token in enumerate(tokens)}, []))
    tokenizer.pre_tokenizer, tokenizer.decoder = pre_tokenizers.ByteLevel(add_prefix_space=False), decoders.ByteLevel()
    tokenizer.add_special_tokens(SPECIALS)
    return tokenizer


def save_llama(folder, named=NAMED, ends=(1, 4)):
    reference("llama", bos_token_id=None, eos_token_id=list(ends)).save_pretrained(folder)
    byte_tokenizer().save(str(folder / "tokenizer.json"))
    (folder / "tokenizer_config.json").write_text(json.dumps({"tokenizer_class": "PreTrainedTokenizerFast", **named}))
    return folder


@pytest.fixture(scope="module")
def llama(tmp_path_factory):
    return imported(save_llama(tmp_path_factory.mktemp("llama") / "model"))


def trained_further(run, recipe):
    planned = plan(warm_start_recipe(recipe, ["budget.steps=1"], run), recipe.parent / "runs")
    return planned, pretrain(planned, resume=False)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"special_tokens_map.json": {"eos_token": {"content": "<stop>"}}}, SpecialTokens(end="<stop>")),
        ({"config.json": {"bos_token_id": 0, "eos_token_id": [1, 4], "pad_token_id": 2}}, OWN),
        (
            {"config.json": {"eos_token_id": 1}, "generation_config.json": {"eos_token_id": 4}},
            (None, "<turn>", None, ()),
        ),
        ({"tokenizer_config.json": NAMED, "config.json": {"bos_token_id": 1, "eos_token_id": 2}}, (*OWN[:3], ())),
        ({"config.json": {"bos_token_id": 50256, "eos_token_id": 40, "pad_token_id": -1}}, SpecialTokens()),
        ({"config.json": ["another program's"]}, SpecialTokens()),
    ],
)
def test_the_tokens_are_read_wherever_they_are_declared(tmp_path, files, expected):
    for name, content in files.items():
        (tmp_path / name).write_text(json.dumps(content))
    assert declared(tmp_path, byte_tokenizer()) == expected


START = processors.TemplateProcessing("<go> $A", "<go> $A <go>:1 $B:1", [("<go>", 0)])


@pytest.mark.parametrize("processor", [None, START, processors.Sequence([processors.ByteLevel(), START])])
def test_recording_them_changes_no_encoding_and_can_be_undone(processor):
    plain = byte_tokenizer()
    plain.post_processor = processor
    marked = Tokenizer.from_str(plain.to_str())
    record(marked, OWN)
    marked = Tokenizer.from_str(marked.to_str())
    assert recorded(marked) == OWN and recorded(plain) is None
    for texts in (["a b"], ["a", "b"]):
        ours, theirs = marked.encode(*texts), plain.encode(*texts)
        assert (ours.ids, ours.type_ids) == (theirs.ids, theirs.type_ids)
        assert ours.special_tokens_mask == theirs.special_tokens_mask
    record(marked, None)
    assert marked.to_str() == plain.to_str()


def test_generation_and_evaluation_use_them(llama, write, monkeypatch):
    scorer = Scorer(llama, load(llama), 1)
    assert (scorer.empty_context, scorer.end_of_text) == ([0], 1)
    a = scorer.tokenizer.token_to_id("a")
    for stop in (1, 4):
        likeliest = iter([a, 3, a, stop, a])
        monkeypatch.setattr(scorer.model.head, "logits", lambda _, ids=likeliest: torch.eye(300)[next(ids)])
        assert complete(scorer, "x", (), 5) == "aa"
    file = write("a<stop>a<|endoftext|>" * 20, "text.txt")
    assert Text(llama, (str(file),)).sequences()[1].ids.tolist() == [a, 1] * 40


def test_training_further_keeps_them(llama, tiny_recipe):
    planned, child = trained_further(llama, tiny_recipe("gpt", batch={"separate_documents": True}))
    assert planned.tokens.train[-1] == planned.validation.separator == 1
    assert tokenizing.special_tokens(tokenizing.load(child.file("tokenizer.json"))) == OWN
    assert len(Text(child, ()).sequences()[1].ids) == len(planned.tokens.validation)


def test_a_recipes_tokenizer_has_them_and_only_another_end_renames_a_run(tiny_recipe, tmp_path):
    byte_tokenizer().save(str(file := tmp_path / "tokenizer.json"))
    names = []
    for named in ({}, {**NAMED, "eos_token": "</s>"}, NAMED):
        file.with_name("tokenizer_config.json").write_text(json.dumps(named))
        planned = plan_run(tiny_recipe("gpt"), f"tokenizer.file={file}")
        assert planned.tokens.train[-1] == SPECIALS.index(named.get("eos_token", "</s>"))
        names.append(planned.folder.name)
    assert names[0] == names[1] != names[2]


def test_an_import_with_other_tokens_is_another_run(llama, tmp_path):
    usual = imported(save_llama(tmp_path / "model", {"eos_token": "</s>"}, [3]))
    assert recorded(tokenizing.load(usual.file("tokenizer.json"))) is None
    (tmp_path / "model" / "generation_config.json").write_text(json.dumps({"eos_token_id": [3, 4]}))
    other = imported(tmp_path / "model")
    assert other.id != usual.id and other.info["data"]["hash"] != usual.info["data"]["hash"]


def test_a_padding_token_does_not_rename_an_import(tmp_path):
    folder = save_llama(tmp_path / "model", dict.fromkeys(NAMED, "</s>"), [3])
    planned = plan_checkpoint(str(folder), [], tmp_path)
    assert recorded(planned.checkpoint.tokenizer()).padding == "</s>"
    assert planned.identity["data"] == planned.origin["sha256"]


def test_an_export_has_them_also_after_training_further(llama, tiny_recipe, tmp_path):
    for run in (llama, trained_further(llama, tiny_recipe("gpt"))[1]):
        export_model(run, folder := tmp_path / run.id)
        config = transformers.AutoConfig.from_pretrained(folder)
        tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
        assert (config.bos_token_id, config.eos_token_id, config.pad_token_id) == (0, [1, 4], 2)
        assert {name: getattr(tokenizer, name) for name in NAMED} == NAMED
        assert recorded(tokenizer.backend_tokenizer) is None
