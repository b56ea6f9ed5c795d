"""Trains, loads and applies tokenizers: WordPiece as BERT's, byte-level BPE as GPT-2's and RoBERTa's.

Training is a function of the texts: the same texts give the same bytes of tokenizer.json.
"""

from __future__ import annotations

import re
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
from tokenizers import AddedToken, Tokenizer, decoders, models, normalizers, pre_tokenizers, trainers

from actbench.config.schema import TokenizerSection
from actbench.errors import BadInput, Problem, Say, rewriting_problems
from actbench.files import read_json, read_text, user_path

END_OF_TEXT = "<|endoftext|>"
ENDS_OF_TEXT = (END_OF_TEXT, "<|end_of_text|>", "</s>")  # GPT-2's, Llama 3's and Llama 2's
BERT_SPECIALS = ("[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]")  # ids 0..4
ROBERTA_SPECIALS = ("<pad>", "<unk>", "<s>", "</s>", "<mask>")  # the same roles, in the same order
FILES = ("tokenizer.json", "encoder.json", "vocab.json", "vocab.txt")  # of which a folder holds one
MERGES = ("vocab.bpe", "merges.txt")  # the first one found next to encoder.json is used
MIN_ALPHABET = 1000  # characters that a WordPiece vocabulary always holds
MAX_UNKNOWN = 1e-4  # share of a text's characters that may be [UNK], to leave room for words
_PREFIX = "##"


def end_of_text(tokenizer: Tokenizer) -> str | None:
    """Returns the token that ends a text, if there is one."""
    return next((token for token in ENDS_OF_TEXT if tokenizer.token_to_id(token) is not None), None)


def end_of_text_id(tokenizer: Tokenizer) -> int | None:
    """Returns that token's id."""
    token = end_of_text(tokenizer)
    return None if token is None else tokenizer.token_to_id(token)


def encoder_specials(tokenizer: Tokenizer) -> tuple[str, ...]:
    """Returns BERT's special tokens or RoBERTa's, whichever the tokenizer has more of; BERT's where it has none."""
    vocabulary = tokenizer.get_vocab()
    return max(BERT_SPECIALS, ROBERTA_SPECIALS, key=lambda names: len(vocabulary.keys() & set(names)))


def vocabulary_size(tokenizer: Tokenizer) -> int:
    """Returns the rows that an embedding needs: one more than the largest id, as ids may have gaps."""
    return max(tokenizer.get_vocab().values()) + 1


def token_type(tokenizer: Tokenizer) -> np.dtype:
    """Returns the smallest type that holds every token."""
    return np.dtype(np.uint16 if vocabulary_size(tokenizer) <= 1 << 16 else np.uint32)


def loses_capitals(tokenizer: Tokenizer) -> bool:
    """Returns whether it lower-cases text although its vocabulary has capitals outside tokens like [CLS] and <S>."""
    words = (word for word in tokenizer.get_vocab() if not word.startswith(("[", "<")))
    return getattr(tokenizer.normalizer, "lowercase", False) and any(word != word.lower() for word in words)


def train(settings: TokenizerSection, texts: Callable[[], Iterable[str]]) -> Tokenizer:
    """Trains a tokenizer of `settings.kind` with at most `settings.vocab_size` tokens.

    WordPiece calls `texts` twice. Raises BadInput when the size has no room for the corpus' characters.
    """
    if settings.kind == "wordpiece":
        return _train_wordpiece(settings.vocab_size, settings.lowercase, texts)
    tokenizer = _byte_level(models.BPE())
    trainer = trainers.BpeTrainer(
        vocab_size=settings.vocab_size,
        special_tokens=[END_OF_TEXT],
        initial_alphabet=sorted(pre_tokenizers.ByteLevel.alphabet()),  # every byte, so that nothing is unknown
        show_progress=False,
    )
    tokenizer.train_from_iterator(texts(), trainer)
    return tokenizer


def _train_wordpiece(size: int, lowercase: bool, texts: Callable[[], Iterable[str]]) -> Tokenizer:
    learner = _wordpiece(models.WordPiece(unk_token="[UNK]"), lowercase)
    alphabet = _alphabet(learner, texts(), size - len(BERT_SPECIALS))
    # The trainer numbers '##x' pieces in the order of a randomly keyed hash table, and breaks frequency ties
    # by id, which would make training nondeterministic. Declaring the pieces up front as special tokens fixes
    # their ids.
    inner = [_PREFIX + character for character in alphabet if _continues_word(learner, character)]
    declared = [*BERT_SPECIALS, *inner]
    if len(declared) + len(alphabet) > size:
        message = f"{size} tokens have no room for the corpus' {len(alphabet)} characters"
        hint = f"at least {len(declared) + len(alphabet)}, or kind: byte_bpe"
        raise BadInput(Problem(message, key="tokenizer.vocab_size", hint=hint))
    trainer = trainers.WordPieceTrainer(
        vocab_size=size,
        special_tokens=declared,
        initial_alphabet=alphabet,
        limit_alphabet=len(alphabet),
        show_progress=False,
    )
    learner.train_from_iterator(texts(), trainer)
    # A new tokenizer, because `learner` treats the declared pieces as special tokens.
    return _wordpiece(models.WordPiece(learner.get_vocab(), unk_token="[UNK]"), lowercase)


def _alphabet(tokenizer: Tokenizer, texts: Iterable[str], room: int) -> list[str]:
    """Returns the normalised characters for a vocabulary, sorted: the most frequent, and rarer ones as far as needed.

    The rarer ones must fit into `room` tokens: one per character, plus one if it can occur inside a word.
    """
    counts: Counter[str] = Counter()
    for text in texts:
        counts.update(tokenizer.normalizer.normalize_str(text))
    ranked = sorted((-count, character) for character, count in counts.items() if not character.isspace())
    unknown = -sum(count for count, _ in ranked)
    allowed = MAX_UNKNOWN * unknown
    known: list[str] = []
    for count, character in ranked:
        room -= 1 + _continues_word(tokenizer, character)
        if len(known) >= MIN_ALPHABET and (unknown <= allowed or room < 0):
            break
        known.append(character)
        unknown += count
    return sorted(known)


def _continues_word(tokenizer: Tokenizer, character: str) -> bool:
    text = tokenizer.normalizer.normalize_str("a" + character)
    return [word for word, _ in tokenizer.pre_tokenizer.pre_tokenize_str(text)] == ["a" + character]


def _byte_level(model: models.BPE) -> Tokenizer:
    tokenizer = Tokenizer(model)
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.decoder = decoders.ByteLevel()
    return tokenizer


def _wordpiece(model: models.WordPiece, lowercase: bool) -> Tokenizer:
    tokenizer = Tokenizer(model)
    tokenizer.normalizer = normalizers.BertNormalizer(lowercase=lowercase)
    tokenizer.pre_tokenizer = pre_tokenizers.BertPreTokenizer()
    tokenizer.decoder = decoders.WordPiece(prefix=_PREFIX)
    known = [token for token in BERT_SPECIALS if tokenizer.token_to_id(token) is not None]
    tokenizer.add_special_tokens([AddedToken(token, special=True, normalized=False) for token in known])
    return tokenizer


def load(path: Path, lowercase: bool = True) -> Tokenizer:
    """Loads a tokenizer.json, a BERT vocab.txt, a GPT-2 encoder.json, or the one in a folder.

    encoder.json (or vocab.json) needs vocab.bpe or merges.txt next to it. `lowercase` applies to vocab.txt, which does
    not record casing. Truncation and padding set in tokenizer.json are switched off. Raises BadInput naming the file
    that is missing or malformed.
    """
    path = user_path(path)
    if path.is_dir():
        files = [path / name for name in FILES if (path / name).is_file()]
        if not files:
            raise _problem(path, "holds no tokenizer", f"looked for {', '.join(FILES)}")
        path = files[0]
    try:
        with rewriting_problems(lambda problem: replace(problem, key="tokenizer.file")):
            return _from_vocab_txt(path, lowercase) if path.suffix == ".txt" else _from_json(path)
    except BadInput:
        raise
    except Exception as error:  # the tokenizers library raises bare Exception
        raise _problem(path, f"cannot be read as a tokenizer: {error}") from None


def _from_vocab_txt(path: Path, lowercase: bool) -> Tokenizer:
    vocabulary: dict[str, int] = {}
    for index, line in enumerate(read_text(path).split("\n")):
        token = line.strip(" \t")
        if token in vocabulary:
            raise _problem(path, f"a token comes twice: '{token}' in lines {vocabulary[token] + 1} and {index + 1}")
        if token:
            vocabulary[token] = index
    if "[UNK]" not in vocabulary:
        raise _problem(path, "has no [UNK]", "one token a line is expected, as in BERT's vocab.txt")
    return _wordpiece(models.WordPiece(vocabulary, unk_token="[UNK]"), lowercase)


def _from_json(path: Path) -> Tokenizer:
    """Loads a tokenizer.json, or GPT-2's vocabulary of tokens and ids."""
    if path.suffix != ".json":
        raise _problem(path, "not a tokenizer", "known: tokenizer.json, vocab.txt, encoder.json")
    content = read_json(path)
    if isinstance(content, dict) and isinstance(content.get("model"), dict):  # GPT-2's vocabulary has a token "model"
        tokenizer = Tokenizer.from_str(read_text(path))
        tokenizer.no_truncation()
        tokenizer.no_padding()
        return tokenizer
    if not isinstance(content, dict) or not all(type(index) is int for index in content.values()):
        raise _problem(path, "neither a tokenizer.json nor a vocabulary of tokens and ids")
    merges_file = next((file for name in MERGES if (file := path.with_name(name)).is_file()), None)
    if merges_file is None:
        raise _problem(path, "a vocabulary without its merges", f"put {' or '.join(MERGES)} beside it")
    lines = read_text(merges_file).rstrip("\n").split("\n")
    pairs = (line.split(" ") for line in lines if not line.startswith("#version"))
    merges = [(first, second) for first, second in pairs]
    tokenizer = _byte_level(models.BPE(content, merges))
    if tokenizer.token_to_id(END_OF_TEXT) is not None:
        tokenizer.add_special_tokens([AddedToken(END_OF_TEXT, special=True, normalized=False)])
    return tokenizer


def kind_of(tokenizer: Tokenizer, path: Path) -> str:
    """Returns a tokenizer's kind as recipes name it. Raises BadInput for an unknown one."""
    kind = {"BPE": "byte_bpe", "WordPiece": "wordpiece"}.get(type(tokenizer.model).__name__)
    if kind is None:
        raise _problem(path, f"{type(tokenizer.model).__name__} is not a supported kind of tokenizer")
    return kind


def load_checked(path: Path, settings: TokenizerSection, say: Say) -> Tokenizer:
    """Loads a recipe's tokenizer. Raises BadInput when it is not of `settings.kind` or lacks its special tokens."""
    tokenizer = load(path, settings.lowercase)
    kind = kind_of(tokenizer, path)
    if kind != settings.kind:
        raise _problem(path, f"holds a {kind} tokenizer, the recipe says {settings.kind}", f"set tokenizer.kind={kind}")
    check_specials(tokenizer, BERT_SPECIALS if kind == "wordpiece" else (end_of_text(tokenizer) or END_OF_TEXT,), path)
    if loses_capitals(tokenizer):
        hint = "with a vocab.txt, tokenizer.lowercase=false keeps them"
        say(f"warning: {path} has tokens with capitals, but the text is lower-cased ({hint})")
    return tokenizer


def check_specials(tokenizer: Tokenizer, required: Sequence[str], path: Path) -> None:
    """Raises BadInput when a loaded tokenizer lacks some of the tokens."""
    absent = [token for token in required if tokenizer.token_to_id(token) is None]
    if absent:
        raise _problem(path, f"has no {', '.join(absent)}")


def _problem(path: Path, message: str, hint: str = "") -> BadInput:
    return BadInput(Problem(message, str(path), "tokenizer.file", hint))


ENCODED_BLOCK = 1 << 18  # characters of a long document that are tokenised at a time
SEARCHED = 1 << 20  # characters searched for a `_CUT` match before falling back to `_RARE_CUT`

# A text can be split before any match without changing its tokens. `_RARE_CUT` is for texts with no `_CUT` match.
_CUT = re.compile(r"(?<=\S)[ \n](?=\S)")
_RARE_CUT = re.compile(
    r"(?<=\S)[ \t\r\n\u3000]|(?<=[\u3001\u3002\uff01\uff0c\uff1f])(?=[\u3041-\u3096\u30a1-\u30fa\u4e00-\u9fff])"
)


def cut_between_words(blocks: Iterable[str]) -> Iterator[str]:
    """Yields a document in blocks that keep its tokens: encoding a long text at once needs too much memory."""
    text, blocks = "", iter(blocks)
    while True:
        cut = _CUT.search(text, ENCODED_BLOCK, ENCODED_BLOCK + SEARCHED)
        if not cut and len(text) > ENCODED_BLOCK + SEARCHED:
            cut = _RARE_CUT.search(text, ENCODED_BLOCK)
        if cut:
            yield text[: cut.start()]
            text = text[cut.start() :]
        elif block := next(blocks, ""):
            text += block
        else:
            yield text
            return


# Words whose tokens do not depend on the text around them. ASCII punctuation is a word of its own, so that "word," and
# "word" are not cached twice; but not the apostrophe, because GPT-2 has words like 's.
_MARK, _PLAIN = r"[!-&(-/:-@\[-`{-~]", r"[A-Za-z0-9]"  # no other letter: an accent might follow


def _space_and_word(not_spaces: str) -> tuple[str, str]:
    """Patterns of white space and of a word; `not_spaces` are white space to Python, but not to the tokenizer."""
    space, solid = rf"[^\S{not_spaces}]", rf"[\S{not_spaces}]"
    return space, rf"(?:{_PLAIN}++(?={_MARK}|{space}|\Z)|{_MARK}++(?={_PLAIN})|{solid}++)"


# BERT's normaliser removes these controls, and joins the words around them.
_BERT_WORD = re.compile(_space_and_word(r"\x0b\x0c\x1c-\x1f\x85")[1])
# GPT-2's words begin with the white space before them.
_GPT2_WORD = re.compile(" {2}++(?={3}|[ \\n])|{0}*+{1}|{0}++\\Z".format(*_space_and_word(r"\x1c-\x1f"), _PLAIN, _MARK))
_LETTERS = re.compile(" ?[A-Za-z]+")
_LONGEST_WORD = 32  # characters in the longest cached word; scripts without spaces have long ones
_MAX_WORDS = 1 << 18  # cached at a time: about 60 MB


class Encoder(dict[str, bytes]):
    """Encodes text to the bytes of a `dtype` token array, caching per word if the tokenizer splits at words.

    That is three times as fast as `datasets.map`. Byte-level BPE appends the end-of-text token to each document;
    WordPiece, and any tokenizer with `ends=False`, adds no separator.
    """

    def __init__(self, tokenizer: Tokenizer, *, ends: bool = True):
        super().__init__()
        tokenizer.encode_special_tokens = True  # "<|endoftext|>" in a text is text
        separator = end_of_text_id(tokenizer) if ends else None
        self.dtype = token_type(tokenizer)
        self._end = b"" if separator is None else np.array(separator, self.dtype).tobytes()
        self._tokenizer, self._word = tokenizer, word_pattern(tokenizer)

    def document(self, blocks: Iterable[str]) -> Iterator[bytes]:
        """Yields a document's tokens, some at a time."""
        yield from map(self.encode, cut_between_words(blocks))
        yield self._end

    def encode(self, text: str) -> bytes:
        """Returns a text's tokens, without special ones."""
        if self._word is None:
            return self._encode(text)
        if len(self) > _MAX_WORDS:
            self.clear()
        return b"".join(map(self.__getitem__, self._word.findall(text)))

    def __missing__(self, word: str) -> bytes:
        if self._word is _GPT2_WORD and _LETTERS.fullmatch(word):  # three times as fast as the whole tokenizer
            ids = [token.id for token in self._tokenizer.model.tokenize(word.replace(" ", "\u0120"))]
            tokens = array(self.dtype.char, ids).tobytes()
        else:
            tokens = self._encode(word)
        if len(word) <= _LONGEST_WORD:
            self[word] = tokens
        return tokens

    def _encode(self, text: str) -> bytes:
        return array(self.dtype.char, self._tokenizer.encode(text, add_special_tokens=False).ids).tobytes()


def word_pattern(tokenizer: Tokenizer) -> re.Pattern[str] | None:
    """Returns the pattern of words that have the same tokens in every text; None where there is no such pattern."""
    has_dropout = isinstance(tokenizer.model, models.BPE) and tokenizer.model.dropout  # a word has many encodings
    if has_dropout or not all(token.special for token in tokenizer.get_added_tokens_decoder().values()):
        return None  # an added token may hold a space
    rules, normalizer = tokenizer.pre_tokenizer, tokenizer.normalizer
    if isinstance(rules, pre_tokenizers.BertPreTokenizer) and isinstance(normalizer, normalizers.BertNormalizer):
        return _BERT_WORD
    is_gpt2 = isinstance(rules, pre_tokenizers.ByteLevel) and rules.use_regex and not rules.add_prefix_space
    return _GPT2_WORD if is_gpt2 and normalizer is None else None
