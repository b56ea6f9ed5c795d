"""Trains and loads tokenizers: WordPiece as in BERT, and byte-level BPE as in GPT-2 and RoBERTa.

Training is deterministic: the same corpus gives a byte-identical tokenizer.json.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np
from tokenizers import AddedToken, Tokenizer, decoders, models, normalizers, pre_tokenizers, processors, trainers

from actbench.config.schema import TokenizerSection
from actbench.data.tokens.special_tokens import SpecialTokens, declared, record, recorded
from actbench.data.tokens.vocabularies import from_meta, from_sentencepiece
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.files import open_bytes, read_json, read_object, read_text, user_path


class EncoderSpecials(NamedTuple):
    """The special tokens of a BERT or RoBERTa tokenizer, by role."""

    pad: str
    unknown: str
    cls: str
    sep: str
    mask: str


END_OF_TEXT = "<|endoftext|>"
ENDS_OF_TEXT = (END_OF_TEXT, "<|end_of_text|>", "</s>")  # GPT-2's, Llama 3's and Llama 2's
BERT_SPECIALS = EncoderSpecials("[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]")  # ids 0..4
ROBERTA_SPECIALS = EncoderSpecials("<pad>", "<unk>", "<s>", "</s>", "<mask>")
# In a folder, the first of these is read.
FILES = ("tokenizer.json", "encoder.json", "vocab.json", "vocab.txt", "tokenizer.model", "meta.pkl")
MERGES = ("vocab.bpe", "merges.txt")  # the first one found next to encoder.json is used
# Tokenizer classes of transformers that are BERT's under another name.
LIKE_BERT = ("Bert", "DistilBert", "Electra", "MobileBert", "ConvBert", "SqueezeBert", "MPNet", "Funnel")
MIN_ALPHABET = 1000  # if there is room, a WordPiece vocabulary includes at least this many characters, even rare ones
MAX_UNKNOWN = 1e-4  # fraction of a corpus' characters that may be [UNK], to leave room for words
NEVER_IN_UTF8 = 13  # bytes: C0, C1 and F5 to FF
MAX_VOCABULARY = 4_000_000  # the library reserves memory for a whole vocabulary before it reads any text
_PREFIX = "##"


def end_of_text(tokenizer: Tokenizer) -> str | None:
    """Returns the end-of-text token, or None if the tokenizer has none."""
    tokens = recorded(tokenizer)
    return _default_end(tokenizer) if tokens is None else tokens.end


def _default_end(tokenizer: Tokenizer) -> str | None:
    return next((token for token in ENDS_OF_TEXT if tokenizer.token_to_id(token) is not None), None)


def end_of_text_id(tokenizer: Tokenizer) -> int | None:
    """Returns the id of the end-of-text token, or None if the tokenizer has none."""
    token = end_of_text(tokenizer)
    return None if token is None else tokenizer.token_to_id(token)


def eos_strings(tokenizer: Tokenizer | None) -> tuple[str, ...]:
    """Returns the literal strings that end a document: the tokenizer's end-of-text token, and GPT-2's.

    Published corpora use GPT-2's token regardless of the model. Pass None for a tokenizer that is yet to be trained.
    """
    end = None if tokenizer is None else end_of_text(tokenizer)
    if end is None or end == END_OF_TEXT or end.isspace():
        return (END_OF_TEXT,)
    return (end, END_OF_TEXT)


def special_tokens(tokenizer: Tokenizer) -> SpecialTokens:
    """Returns a causal LM's special tokens: those recorded in the tokenizer, or else the defaults."""
    return recorded(tokenizer) or _with_defaults(SpecialTokens(), tokenizer)


def set_special_tokens(tokenizer: Tokenizer, tokens: SpecialTokens) -> None:
    """Fills in missing tokens with the defaults, and records the result in the tokenizer if that changes anything."""
    tokens = _with_defaults(tokens, tokenizer)
    if tokens != special_tokens(tokenizer):
        record(tokenizer, tokens)


def unusual_tokens(tokenizer: Tokenizer) -> SpecialTokens | None:
    """Returns the start and end tokens, or None if they are the defaults. Padding affects no result, and is omitted."""
    tokens = special_tokens(tokenizer)._replace(padding=None)
    return None if tokens == _with_defaults(SpecialTokens(), tokenizer) else tokens


def _with_defaults(tokens: SpecialTokens, tokenizer: Tokenizer) -> SpecialTokens:
    """Fills in missing start and end tokens.

    The default end token is the first of ENDS_OF_TEXT in the vocabulary. The default start token is the token that the
    tokenizer prepends to a text, or else the end token.
    """
    end = tokens.end or _default_end(tokenizer)
    encoded = tokenizer.encode("a")
    adds_start_token = encoded.special_tokens_mask[:1] == [1]
    start = encoded.tokens[0] if adds_start_token else end
    return tokens._replace(start=tokens.start or start, end=end)


def identity(tokenizer: Tokenizer) -> str:
    """Returns the tokenizer's JSON for hashing. Of the recorded special tokens, only the end token is kept.

    The other special tokens do not affect how a corpus is tokenised.
    """
    if recorded(tokenizer) is None:
        return str(tokenizer.to_str())
    end = end_of_text(tokenizer)
    stripped = Tokenizer.from_str(tokenizer.to_str())
    record(stripped, None if end == _default_end(stripped) else SpecialTokens(end=end))
    return str(stripped.to_str())


def encoder_specials(tokenizer: Tokenizer) -> EncoderSpecials:
    """Returns BERT's special tokens or RoBERTa's, whichever the tokenizer has more of; BERT's where it has none."""
    vocabulary = tokenizer.get_vocab()
    return max(BERT_SPECIALS, ROBERTA_SPECIALS, key=lambda names: len(vocabulary.keys() & set(names)))


def vocabulary_size(tokenizer: Tokenizer) -> int:
    """Returns the number of embedding rows needed: the largest id plus one, because the ids may have gaps."""
    return max(tokenizer.get_vocab().values()) + 1


def token_type(tokenizer: Tokenizer) -> np.dtype:
    """Returns the smallest dtype that holds every token id."""
    return np.dtype(np.uint16 if vocabulary_size(tokenizer) <= 1 << 16 else np.uint32)


def loses_capitals(tokenizer: Tokenizer) -> bool:
    """Returns whether the tokenizer lower-cases text although its vocabulary is cased, apart from tokens like [CLS]."""
    words = (word for word in tokenizer.get_vocab(with_added_tokens=False) if not word.startswith(("[", "<")))
    return getattr(tokenizer.normalizer, "lowercase", False) and any(word != word.lower() for word in words)


def drops_characters(tokenizer: Tokenizer) -> bool:
    """Returns whether the tokenizer is a BPE that drops unknown characters.

    This happens if it has no [UNK] token, and its vocabulary does not cover all bytes that occur in UTF-8.
    """
    model = tokenizer.model
    if not isinstance(model, models.BPE) or model.unk_token or model.byte_fallback:
        return False
    n_missing = sum(tokenizer.token_to_id(byte) is None for byte in pre_tokenizers.ByteLevel.alphabet())
    return n_missing > NEVER_IN_UTF8


def check_size(settings: TokenizerSection) -> None:
    """Raises BadInput if `settings.vocab_size` exceeds MAX_VOCABULARY."""
    if settings.vocab_size > MAX_VOCABULARY:
        message = f"{settings.vocab_size:,} tokens are more than the limit of {MAX_VOCABULARY:,}"
        raise BadInput(Problem(message, key="tokenizer.vocab_size", hint="GPT-2 has 50,257"))


def train(settings: TokenizerSection, texts: Callable[[], Iterable[str]], *, keep_marks: bool = False) -> Tokenizer:
    """Trains a tokenizer of `settings.kind` with at most `settings.vocab_size` tokens.

    WordPiece calls `texts` twice. If it lower-cases, it also removes accents and other marks, unless `keep_marks`.
    """
    if settings.kind == "wordpiece":
        return _train_wordpiece(settings.vocab_size, settings.lowercase, keep_marks, texts)
    tokenizer = _byte_level(models.BPE())
    trainer = trainers.BpeTrainer(
        vocab_size=settings.vocab_size,
        special_tokens=[END_OF_TEXT],
        initial_alphabet=sorted(pre_tokenizers.ByteLevel.alphabet()),  # every byte, so that nothing is unknown
        show_progress=False,
    )
    tokenizer.train_from_iterator(texts(), trainer)
    return tokenizer


def _train_wordpiece(size: int, lowercase: bool, keep_marks: bool, texts: Callable[[], Iterable[str]]) -> Tokenizer:
    learner = _wordpiece(models.WordPiece(unk_token="[UNK]"), lowercase, keep_marks)
    alphabet = _alphabet(learner, texts(), size - len(BERT_SPECIALS))
    # The trainer numbers '##x' subwords in the order of a randomly keyed hash table, and breaks frequency ties
    # by id, which would make training nondeterministic. Declaring these subwords up front as special tokens
    # fixes their ids.
    inner = [_PREFIX + character for character in alphabet if _continues_word(learner, character)]
    declared = [*BERT_SPECIALS, *inner]
    trainer = trainers.WordPieceTrainer(
        vocab_size=size,
        special_tokens=declared,
        initial_alphabet=alphabet,
        limit_alphabet=len(alphabet),
        show_progress=False,
    )
    learner.train_from_iterator(texts(), trainer)
    # A new tokenizer, because `learner` treats the declared subwords as special tokens.
    return _wordpiece(models.WordPiece(learner.get_vocab(), unk_token="[UNK]"), lowercase, keep_marks)


def _alphabet(tokenizer: Tokenizer, texts: Iterable[str], room: int) -> list[str]:
    """Returns the sorted alphabet of a vocabulary: the most frequent normalised characters.

    Characters are added until the alphabet has at least MIN_ALPHABET of them and covers all but a fraction MAX_UNKNOWN
    of the corpus. The alphabet may take up at most `room` tokens of the vocabulary. A character takes one token, plus
    another (##x) if it can occur inside a word.
    """
    counts: Counter[str] = Counter()
    for text in texts:
        counts.update(tokenizer.normalizer.normalize_str(text))
    characters = [character for character in counts if not character.isspace()]
    characters.sort(key=lambda character: (-counts[character], character))
    n_unknown = sum(counts[character] for character in characters)
    max_unknown = MAX_UNKNOWN * n_unknown
    alphabet: list[str] = []
    for character in characters:
        room -= 2 if _continues_word(tokenizer, character) else 1
        is_enough = len(alphabet) >= MIN_ALPHABET and n_unknown <= max_unknown
        if room < 0 or is_enough:
            break
        alphabet.append(character)
        n_unknown -= counts[character]
    return sorted(alphabet)


def _continues_word(tokenizer: Tokenizer, character: str) -> bool:
    text = tokenizer.normalizer.normalize_str("a" + character)
    return [word for word, _ in tokenizer.pre_tokenizer.pre_tokenize_str(text)] == ["a" + character]


def _byte_level(model: models.BPE) -> Tokenizer:
    tokenizer = Tokenizer(model)
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.decoder = decoders.ByteLevel()
    return tokenizer


def _wordpiece(model: models.WordPiece, lowercase: bool, keep_marks: bool = False) -> Tokenizer:
    tokenizer = Tokenizer(model)
    tokenizer.normalizer = normalizers.BertNormalizer(lowercase=lowercase, strip_accents=False if keep_marks else None)
    tokenizer.pre_tokenizer = pre_tokenizers.BertPreTokenizer()
    tokenizer.decoder = decoders.WordPiece(prefix=_PREFIX)
    known = [token for token in BERT_SPECIALS if tokenizer.token_to_id(token) is not None]
    tokenizer.add_special_tokens([AddedToken(token, special=True, normalized=False) for token in known])
    return tokenizer


def load(path: Path, lowercase: bool = True) -> Tokenizer:
    """Loads a tokenizer.json, a BERT vocab.txt, a GPT-2 encoder.json, a .model, a meta.pkl, or a folder's tokenizer.

    encoder.json (or vocab.json) needs vocab.bpe or merges.txt next to it. `lowercase` applies to a vocab.txt without
    capitals. Truncation and padding set in tokenizer.json are switched off. Raises BadInput naming the file that is
    missing or malformed.
    """
    path = user_path(path)
    if not path.exists():
        hint = "" if path.suffix else f"a tokenizer of the Hugging Face hub is hf:{path}"
        raise _problem(path, "no such file", hint)
    if path.is_dir():
        files = [path / name for name in FILES if (path / name).is_file()]
        if not files:
            raise _problem(path, "holds no tokenizer", f"looked for {', '.join(FILES)}")
        path = files[0]
    try:
        with rewriting_problems(lambda problem: replace(problem, key="tokenizer.file")):
            return _from_file(path, lowercase)
    except BadInput:
        raise
    except Exception as error:  # the tokenizers library raises bare Exception
        raise _problem(path, f"cannot be read as a tokenizer: {error}") from None


def _from_file(path: Path, lowercase: bool) -> Tokenizer:
    if path.suffix == ".txt":
        return _from_vocab_txt(path, lowercase)
    if path.suffix == ".json":
        return _from_json(path)
    if path.suffix not in (".pkl", ".model"):
        known = "known: tokenizer.json, vocab.txt, encoder.json, SentencePiece's .model, nanoGPT's meta.pkl"
        raise _problem(path, "not a tokenizer", known)
    with open_bytes(path) as file:
        content = file.read()
    if path.suffix == ".pkl":
        return from_meta(content)
    tokenizer, tokens = from_sentencepiece(content)
    set_special_tokens(tokenizer, tokens)
    return tokenizer


def _from_vocab_txt(path: Path, lowercase: bool) -> Tokenizer:
    vocabulary: dict[str, int] = {}
    for index, line in enumerate(read_text(path).split("\n")):
        token = line.strip(" \t")
        if token in vocabulary:
            raise _problem(path, f"duplicate token '{token}' in lines {vocabulary[token] + 1} and {index + 1}")
        if token:
            vocabulary[token] = index
    if "[UNK]" not in vocabulary:
        raise _problem(path, "has no [UNK]", "expected one token per line, as in BERT's vocab.txt")
    _check_is_berts(path)
    model = models.WordPiece(vocabulary, unk_token="[UNK]")
    tokenizer = _wordpiece(model, lowercase)
    return _wordpiece(model, lowercase=False) if loses_capitals(tokenizer) else tokenizer


def _check_is_berts(vocabulary: Path) -> None:
    """Raises BadInput if the config beside a vocab.txt names a tokenizer that splits words differently from BERT's."""
    for name in ("tokenizer_config.json", "config.json"):
        file = vocabulary.with_name(name)
        named = read_object(file).get("tokenizer_class") if file.is_file() else None
        if named and str(named).removesuffix("Fast").removesuffix("Tokenizer") not in LIKE_BERT:
            raise _problem(file, f"{named} is not supported: a vocab.txt is always loaded as a BERT tokenizer")


def _from_json(path: Path) -> Tokenizer:
    """Loads a tokenizer.json, or GPT-2's vocabulary of tokens and ids."""
    content = read_json(path)
    if isinstance(content, dict) and isinstance(content.get("model"), dict):  # GPT-2's vocabulary has a token "model"
        tokenizer = Tokenizer.from_str(read_text(path))
        tokenizer.no_truncation()
        tokenizer.no_padding()
        return tokenizer
    if not isinstance(content, dict) or not all(type(index) is int for index in content.values()):
        raise _problem(path, "neither a tokenizer.json nor a vocabulary of tokens and ids")
    tokenizer = _byte_level(models.BPE(content, _merges_beside(path)))
    if tokenizer.token_to_id(END_OF_TEXT) is not None:
        tokenizer.add_special_tokens([AddedToken(END_OF_TEXT, special=True, normalized=False)])
    return tokenizer


def _merges_beside(vocabulary: Path) -> list[tuple[str, str]]:
    prefix = vocabulary.name.removesuffix("vocab.json")  # `save_model` writes mine-vocab.json and mine-merges.txt
    with_prefix = [prefix + name for name in MERGES]
    candidates = [vocabulary.with_name(name) for name in (*with_prefix, *MERGES)]
    file = next(filter(Path.is_file, candidates), None)
    if file is None:
        raise _problem(vocabulary, "a vocabulary without its merges", f"put {' or '.join(MERGES)} beside it")
    merges = []
    for line in read_text(file).rstrip("\n").split("\n"):
        if not line.startswith("#version"):
            first, second = line.split(" ")
            merges.append((first, second))
    return merges


def kind_of(tokenizer: Tokenizer, path: Path) -> str:
    """Returns a tokenizer's value of `tokenizer.kind`. Raises BadInput for an unsupported kind."""
    kind = {"BPE": "byte_bpe", "WordPiece": "wordpiece"}.get(type(tokenizer.model).__name__)
    if kind is None:
        raise _problem(path, f"{type(tokenizer.model).__name__} is not a supported kind of tokenizer")
    return kind


def load_checked(path: Path, settings: TokenizerSection) -> Tokenizer:
    """Loads a recipe's tokenizer. Raises BadInput when it is not of `settings.kind` or lacks its special tokens."""
    tokenizer = load(path, settings.lowercase)
    kind = kind_of(tokenizer, path)
    if kind != settings.kind:
        raise _problem(path, f"holds a {kind} tokenizer, the recipe says {settings.kind}", f"set tokenizer.kind={kind}")
    take_declared_tokens(tokenizer, path)
    if kind == "wordpiece":
        check_specials(tokenizer, BERT_SPECIALS, path)
    else:
        check_specials(tokenizer, [end_of_text(tokenizer) or END_OF_TEXT], path)
    return tokenizer


def take_declared_tokens(tokenizer: Tokenizer, path: Path) -> None:
    """Reads a causal LM's special tokens from the `transformers` files at `path`, and records them in the tokenizer."""
    is_bert = isinstance(tokenizer.model, models.WordPiece)
    if is_bert or isinstance(tokenizer.post_processor, processors.RobertaProcessing):
        return
    path = user_path(path)
    tokens = declared(path if path.is_dir() else path.parent, tokenizer)
    if any(tokens):
        set_special_tokens(tokenizer, tokens)


def check_specials(tokenizer: Tokenizer, required: Sequence[str], path: Path) -> None:
    """Raises BadInput when a loaded tokenizer lacks some of the tokens."""
    absent = [token for token in required if tokenizer.token_to_id(token) is None]
    if absent:
        hint = "it is for token files: name train.bin and val.bin in corpus.files" if path.suffix == ".pkl" else ""
        raise _problem(path, f"has no {', '.join(absent)}", hint)


def _problem(path: Path, message: str, hint: str = "") -> BadInput:
    return BadInput(Problem(message, str(path), "tokenizer.file", hint))
