"""Made-up SQuAD files: short texts with questions about them."""

import json

import numpy as np

WORDS = ("the", "a", "one", "small", "old", "sees", "holds", "finds", "under", "near", "with", "and")
THINGS = ("river", "stone", "house", "wind")


def file_of(qas, context):
    """A file's content: one text and its questions."""
    return {"version": "1.1", "data": [{"title": "t", "paragraphs": [{"context": context, "qas": qas}]}]}


def asked(id, question, *answers, **more):
    """A question as SQuAD's files have it."""
    rows = [{"text": text, "answer_start": start} for text, start in answers]
    return {"id": id, "question": question, "answers": rows, **more}


def write(folder, version="1.1", **splits):
    """Writes splits' files, each JSON data or text; returns the folder."""
    folder.mkdir(parents=True, exist_ok=True)
    for split, content in splits.items():
        text = content if isinstance(content, str) else json.dumps(content)
        (folder / f"{split}-v{version}.json").write_text(text, encoding="utf-8")
    return folder


def made_up(folder, version="1.1", train=60, dev=20):
    """Texts of 8 to 30 words; the thing that is in a text answers its question, and is one of four.

    In version 2.0 every fourth text has none.
    """
    random = np.random.default_rng(0)

    def content(split, n):
        paragraphs = []
        for i in range(n):
            words = random.choice(WORDS, random.integers(8, 30)).tolist()
            is_impossible = version == "2.0" and i % 4 == 3
            thing, place = THINGS[i % 4 if version == "1.1" else i % 3], int(random.integers(0, len(words)))
            words[place:place] = [] if is_impossible else [thing]
            answers = [] if is_impossible else [(thing, len(" ".join([*words[:place], ""])))]
            more = {"is_impossible": is_impossible} if version == "2.0" else {}
            paragraphs.append({"context": " ".join(words), "qas": [asked(f"{split}{i}", "Which?", *answers, **more)]})
        return {"version": version, "data": [{"title": "made up", "paragraphs": paragraphs}]}

    return write(folder, version, train=content("train", train), dev=content("dev", dev))
