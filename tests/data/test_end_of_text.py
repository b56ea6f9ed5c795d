"""The end-of-text token written out in a text is that token and ends a document, unless it is kept literal."""

import json
from pathlib import Path

import pytest

from actbench.analysis.cohorts import run_setup
from actbench.config.corpus import FilesCorpus
from actbench.config.schema import TokenizerSection
from actbench.data.corpus import documents, shards
from actbench.data.tasks.requests import Item, Request, RequestTask
from actbench.data.tokens import packing
from actbench.data.tokens.tokenizer import END_OF_TEXT, end_of_text_id, load
from actbench.evaluation.load import load as load_model
from actbench.evaluation.text import Text
from actbench.evaluation.zero_shot.accuracy import plan_zero_shot
from actbench.evaluation.zero_shot.scoring import Scorer
from actbench.store import Run
from support.commands import command
from support.faults import refusal
from support.pretraining import plan_run, train

STORIES = [f"\nThe old river, number {n}, carries {n * n} small stones under the house.\n" for n in range(200)]
JOINED = END_OF_TEXT.join(STORIES) + END_OF_TEXT
LITERAL = "corpus.literal_end_of_text=true"


def rows(texts):
    return "".join(json.dumps({"text": text}) + "\n" for text in texts)


def pack(file, kind="byte_bpe", **keys):
    corpus = FilesCorpus(source="files", files=[str(file)], **keys)
    return packing.prepare(corpus, TokenizerSection(kind=kind, vocab_size=300), 0.1)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["byte_bpe", "wordpiece"])
def test_joined_stories_give_the_split_tokenizer_and_tokens_of_separate_ones(write, monkeypatch, kind):
    monkeypatch.setattr(documents, "BLOCK", 50)
    monkeypatch.setattr(shards, "SHARD_BYTES", 2000)
    separate = pack(write(rows(STORIES), "separate.jsonl"), kind)
    in_rows = rows([END_OF_TEXT.join(STORIES[:150]), *(END_OF_TEXT + story for story in STORIES[150:])])
    for file in (write(JOINED + "\n", "joined.txt"), write(in_rows, "joined.jsonl")):
        joined = pack(file, kind)
        assert joined.hash == separate.hash and joined.facts["splits"] == separate.facts["splits"]


def test_reading_resumes_after_any_story(write):
    files = [write(JOINED, "a.txt"), write(rows([JOINED]), "b.jsonl")]
    source = documents.files_source([*map(str, files)], eos_strings=[END_OF_TEXT])
    read = [("".join(document.blocks), document.position) for document in source.documents(None)]
    assert [text for text, _ in read] == [*STORIES, ""] * 2
    for number in (0, 199, 200, 250):
        assert "".join(next(source.documents(read[number][1])).blocks) == read[number + 1][0]


def test_a_shard_ends_only_where_reading_can_resume(tmp_path, monkeypatch):
    monkeypatch.setattr(shards, "SHARD_BYTES", 1)
    pieces = [documents.Document(["a"], None), documents.Document([""], 1), documents.Document(["b"], 2)]
    written = shards._read_shards(lambda _: iter(pieces), tmp_path)
    assert [["".join(blocks) for blocks in shard.texts()] for shard in written] == [["a"], ["b"], []]


def test_the_key_keeps_it_literal_and_changes_no_other_text(write):
    file, plain = write(rows([JOINED[:500], *STORIES]), "a.jsonl"), write(rows(STORIES), "plain.jsonl")
    literal = pack(file, literal_end_of_text=True)
    assert sum(split["documents"] for split in literal.facts["splits"].values()) == 1 + len(STORIES)
    assert literal.hash != pack(file).hash
    assert pack(plain, literal_end_of_text=True).hash == pack(plain).hash


@pytest.mark.parametrize("mixed", [False, True])
def test_the_key_finds_a_run_that_is_older_than_it(decoder, mixed):
    def run_with(**keys):
        corpus = {"source": "files", "files": ["a.txt"], **keys}
        run = Run(Path(decoder.folder))
        run.info["recipe"]["corpus"] = {"source": "mixture", "parts": [corpus | {"weight": 1}] * 2} if mixed else corpus
        return run

    older, literal = run_with(), run_with(literal_end_of_text=True)
    assert literal.recipe != older.recipe
    assert literal.recipe.identity() == older.recipe.identity() and run_setup(literal) == run_setup(older)


def test_evaluation_and_validation_sets_read_the_tokens_that_the_library_gives(decoder, tiny_recipe, write):
    file, tokenizer = str(write(JOINED, "stories.txt")), load(decoder.file("tokenizer.json"))
    expected = tokenizer.encode(JOINED).ids
    assert Text(decoder, (file,)).sequences()[1].ids.tolist() == expected
    planned = plan_run(tiny_recipe("gpt", validation={"sets": {"stories": file}}))
    assert planned.sets["stories"].tokens.tolist() == expected
    literal = Text(decoder, (file,), literal_end=True).sequences()[1].ids
    assert literal.tolist().count(end_of_text_id(tokenizer)) == 1
    assert "read as in training" in refusal(lambda: Text(decoder, (), literal_end=True).identity)


def test_only_results_on_texts_with_the_token_get_new_names(decoder, write, tmp_path):
    for text, differ in ((JOINED, True), ("".join(STORIES), False)):
        files = (str(write(text, "text.txt")),)
        assert (Text(decoder, files).record != Text(decoder, files, literal_end=True).record) == differ
        items = (Item("0", (Request(text, " a"), Request(text, " b")), 0, ""),)
        task = RequestTask("own", "choice", items, "acc", {"items_sha256": "0", "of": 1})
        (token,), (literal,) = (plan_zero_shot(decoder, [task], tmp_path, literal_end=x) for x in (None, True))
        assert (token.folder != literal.folder) == (token.record["data"] != literal.record["data"]) == differ


def test_a_prompt_has_the_token(decoder, monkeypatch):
    scorer = Scorer(decoder, load_model(decoder), 1)
    assert scorer.tokens(f"the{END_OF_TEXT}The") == [*scorer.tokens("the"), scorer.end_of_text, *scorer.tokens("The")]
    monkeypatch.setattr("actbench.evaluation.generation.complete", lambda scorer, text, *_: str(scorer.tokens(text)))
    for options, is_token in (([], True), (["--literal-end-of-text"], False)):
        printed = json.loads(command("generate", decoder.folder, END_OF_TEXT, "--json", *options).stdout)
        assert (printed["text"] == str([scorer.end_of_text])) == is_token


def test_a_run_on_literal_text_is_measured_that_way_also_if_it_is_older_than_the_key(tiny_recipe, write):
    file = write(rows(story + END_OF_TEXT for story in STORIES), "a.jsonl")
    run = train(tiny_recipe("gpt", corpus={"files": [str(file)]}, budget={"steps": 1}), LITERAL)
    scorer = Scorer(run, load_model(run), 1)
    assert scorer.end_of_text not in scorer.tokens(END_OF_TEXT)
    older = Run(Path(run.folder))
    del older.info["recipe"]["corpus"]["literal_end_of_text"]
    assert len(Text(older, ()).sequences()[1].ids) == run.info["data"]["splits"]["validation"]["tokens"]


def test_perplexity_has_an_option_to_keep_it_literal(decoder, write):
    words = ("eval", "perplexity", decoder.folder, "--corpus", write(JOINED[:2000], "a.txt"), "--json")
    token, literal = (
        json.loads(command(*words, *more).stdout)["results"][0] for more in ([], ["--literal-end-of-text"])
    )
    assert token["text_tokens"] < literal["text_tokens"] and token["evaluation"] != literal["evaluation"]
