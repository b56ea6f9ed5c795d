"""Reads a pretrained checkpoint from a folder or from the Hugging Face hub. A hub revision is pinned to its commit.

`transformers` reads the configuration, the weights and the tokenizer. No code that comes with them is run.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from actbench.activations.swapping.record import RECORD
from actbench.data.hub import TIMEOUT_S, unusable
from actbench.data.tokens.special_tokens import declared
from actbench.data.tokens.tokenizer import (
    BERT_SPECIALS,
    ROBERTA_SPECIALS,
    kind_of,
    loses_capitals,
    set_special_tokens,
    vocabulary_size,
)
from actbench.errors import BadInput, Problem, first_line
from actbench.files import no_folder, read_object, read_text, reject_lfs_pointer, user_path
from actbench.store.atomic import sha256
from actbench.store.schema import Origin
from actbench.training.hf.conversion import (
    ENCODERS,
    Architecture,
    Weights,
    from_transformers,
    import_transformers,
    layout_of,
    read_config,
    write_config,
)
from actbench.training.runtime.footprint import check_weights_fit

if TYPE_CHECKING:
    from tokenizers import Tokenizer

# In each list, the first file that exists is used. An index file lists the shards of the weights.
WEIGHTS = ("model.safetensors", "model.safetensors.index.json", "pytorch_model.bin", "pytorch_model.bin.index.json")
VOCABULARIES = {"wordpiece": ("tokenizer.json", "vocab.txt"), "byte_bpe": ("tokenizer.json", "vocab.json")}
TOKENIZER_FILES = (
    *("tokenizer.json", "vocab.txt", "vocab.json", "merges.txt"),
    *("added_tokens.json", "tokenizer_config.json", "special_tokens_map.json"),
)
# The classes that load tokenizer.json unchanged, in versions 4 and 5.
GENERIC_TOKENIZERS = ("PreTrainedTokenizerFast", "TokenizersBackend")
HINT = "give the hub's ID, as in bert-base-uncased or ORG/NAME, or a folder"
ID = re.compile(r"(?P<name>[\w.-]+(/[\w.-]+)?)(@(?P<revision>[\w./-]+))?")
LICENCE = re.compile(r"""\A---\n(?:.*\n)*?license:[ \t]*["']?([^\s"']+)["']?[ \t]*\n(?:.*\n)*?---""")

# Encoders load as BertForPreTraining. These patterns map their parameter names to BERT's.
AS_BERT = {
    "roberta": {
        r"^roberta\.": "bert.",
        r"^lm_head\.dense\.": "cls.predictions.transform.dense.",
        r"^lm_head\.layer_norm\.": "cls.predictions.transform.LayerNorm.",
        r"^lm_head\.": "cls.predictions.",
    },
    "distilbert": {
        r"^distilbert\.": "bert.",
        r"transformer\.layer\.": "encoder.layer.",
        r"attention\.q_lin\.": "attention.self.query.",
        r"attention\.k_lin\.": "attention.self.key.",
        r"attention\.v_lin\.": "attention.self.value.",
        r"attention\.out_lin\.": "attention.output.dense.",
        r"sa_layer_norm\.": "attention.output.LayerNorm.",
        r"ffn\.lin1\.": "intermediate.dense.",
        r"ffn\.lin2\.": "output.dense.",
        r"output_layer_norm\.": "output.LayerNorm.",
        r"^vocab_transform\.": "cls.predictions.transform.dense.",
        r"^vocab_layer_norm\.": "cls.predictions.transform.LayerNorm.",
        r"^vocab_projector\.bias": "cls.predictions.bias",
        r"^vocab_projector\.": "cls.predictions.decoder.",
    },
}
OLD_NORMS = {r"LayerNorm\.gamma$": "LayerNorm.weight", r"LayerNorm\.beta$": "LayerNorm.bias"}
COPIES = 2  # copies of the weights in memory during an import: one as loaded, one in the model
TYPES = "bert.embeddings.token_type_embeddings.weight"
OF_A_LAYER = re.compile(r"\b(?:layer|layers|h)\.(\d+)\.")
CONSTANTS = (".attn.bias", ".attn.masked_bias", ".inv_freq")  # older checkpoints store masks and rotary frequencies
NOT_NEEDED = ("bert.pooler.", "cls.")  # parts that a checkpoint may lack


@dataclass(frozen=True)
class Checkpoint:
    """A checkpoint's files. `reference` is the folder as given, or ID@COMMIT; `commit` is None for a local folder."""

    reference: str
    folder: Path
    commit: str | None

    @property
    def name(self) -> str:
        """The last component of its path or ID, as a valid recipe name."""
        last = Path(self.reference.partition("@")[0] if self.commit else self.folder.resolve()).name
        return re.sub(r"[^a-z0-9._-]+", "-", last.lower()).strip("._-")[:60] or "model"

    @cached_property
    def architecture(self) -> Architecture:
        """The parsed config.json. Raises BadInput when it is missing, damaged, or of a model that is not supported."""
        return read_config(read_object(self.folder / "config.json"), f"{self.reference}/config.json")

    @cached_property
    def weights(self) -> list[Path]:
        """The weight files, preceded by their index if they are sharded. Raises BadInput when one is missing."""
        first = self._first(WEIGHTS, "no weights")
        if first.suffix != ".json":
            return [first]
        shards = read_object(first).get("weight_map")
        if not isinstance(shards, dict) or not shards:
            raise BadInput(Problem("names no files", str(first), "weight_map"))
        files = [first.with_name(name) for name in sorted(set(map(str, shards.values())))]
        missing = [file.name for file in files if not file.is_file()]
        if missing:
            raise BadInput(Problem(f"{', '.join(missing)}, which {first.name} names, is missing", where=self.reference))
        return [first, *files]

    @property
    def shards(self) -> list[Path]:
        return [file for file in self.weights if file.suffix != ".json"]

    def check_is_as_configured(self) -> None:
        """Raises BadInput if the weight files do not match the model in config.json. Reads no tensor values."""
        names = [name for shard in self.shards for name in _tensor_names(shard)]
        if any(name.endswith(RECORD) for name in names):
            message = "was saved after actbench.swap, and config.json still names the activation that was replaced"
            hint = "load it in Python with actbench.restore; or import the original with --set model.activation=NAME"
            raise BadInput(Problem(message, self.reference, hint=hint))
        if (self.folder / "adapter_config.json").is_file():
            message = "has an adapter of peft, which would be left out"
            raise BadInput(Problem(message, self.reference, hint="save the model after merge_and_unload()"))
        n_saved = len({match[1] for match in map(OF_A_LAYER.search, names) if match})
        n_configured = self.architecture.model["n_layers"]
        if n_saved > n_configured:
            message = f"the weights have {n_saved} layers, and config.json has {n_configured}"
            hint = "correct config.json; to drop layers, load the model in transformers and save it again"
            raise BadInput(Problem(message, self.reference, hint=hint))

    @property
    def tokenizer_kind(self) -> str:
        return "wordpiece" if self.architecture.model_type in ("bert", "distilbert") else "byte_bpe"

    @property
    def vocabulary(self) -> Path:
        """tokenizer.json, vocab.txt or vocab.json. Raises BadInput if there is none, or vocab.json lacks merges.txt."""
        path = self._first(VOCABULARIES[self.tokenizer_kind], "no tokenizer")
        if path.name == "vocab.json" and not path.with_name("merges.txt").is_file():
            raise BadInput(Problem("a vocabulary without its merges", str(path), hint="put merges.txt beside it"))
        return path

    def facts(self) -> Origin:
        """Returns metadata as JSON data: the source, the licence in README.md, and the sha256 of every file used."""
        readme = self.folder / "README.md"
        licence = LICENCE.match(readme.read_text("utf-8-sig", errors="replace")) if readme.is_file() else None
        used = [self.folder / "config.json", *self.weights, self.vocabulary]
        if self.vocabulary.name != "tokenizer.json":  # tokenizer.json already includes the merges and added tokens
            used += [self.folder / "merges.txt", self.folder / "added_tokens.json"]
        used.append(self.folder / "tokenizer_config.json")
        return {
            "from": f"hf:{self.reference}",
            "commit": self.commit,
            "licence": licence[1] if licence else None,
            "sha256": {path.name: sha256(path) for path in used if path.is_file()},
        }

    def tokenizer(self) -> Tokenizer:
        """Returns the tokenizer as `transformers` loads it, without truncation or padding.

        A GPT's tokenizer also gets the special tokens that the checkpoint's files declare. If the files do not specify
        casing, a BERT tokenizer lower-cases text only if its vocabulary has no capitals. Raises BadInput if the
        tokenizer cannot be read or does not fit the model.
        """
        transformers = import_transformers()
        path = self.vocabulary
        config = transformers.CONFIG_MAPPING[self.architecture.model_type]()
        config.tokenizer_class = read_object(self.folder / "config.json").get("tokenizer_class")
        with _clean_copies(self.folder / name for name in TOKENIZER_FILES) as clean:
            settings_file = clean / "tokenizer_config.json"
            settings = read_object(settings_file) if settings_file.is_file() else {}
            self._check_tokenizer_class(settings, config.tokenizer_class)
            specifies_case = "do_lower_case" in settings
            defaults = {}
            if self.tokenizer_kind == "wordpiece" and not specifies_case:
                defaults["do_lower_case"] = True  # the library's own default differs between its versions
            try:
                loaded = transformers.AutoTokenizer.from_pretrained(
                    clean, config=config, local_files_only=True, trust_remote_code=False, **defaults
                )
            except Exception as error:  # from transformers, or from a package that the tokenizer needs
                raise BadInput(Problem(f"cannot be read as a tokenizer: {first_line(error)}", str(path))) from None
        if not hasattr(loaded, "backend_tokenizer"):
            message = f"{type(loaded).__name__} is not supported, since it cannot be saved as a tokenizer.json"
            raise BadInput(Problem(message, self.reference, "tokenizer_class"))
        tokenizer: Tokenizer = loaded.backend_tokenizer
        if not specifies_case and loses_capitals(tokenizer):
            normalizer = tokenizer.normalizer
            normalizer.lowercase = False
            tokenizer.normalizer = normalizer
        tokenizer.no_truncation()
        tokenizer.no_padding()
        self._check(tokenizer)
        if self.architecture.model_type not in ENCODERS:
            set_special_tokens(tokenizer, declared(self.folder, tokenizer))
        return tokenizer

    def _check_tokenizer_class(self, settings: dict[str, Any], class_in_config: str | None) -> None:
        """Raises BadInput if `transformers` lacks the tokenizer's class. The library would substitute another class."""
        if "AutoTokenizer" in settings.get("auto_map", ()) or isinstance(settings.get("auto_map"), list):
            where = f"{self.reference}/tokenizer_config.json"
            raise BadInput(Problem("a tokenizer with custom code is not supported", where, "auto_map"))
        name = settings.get("tokenizer_class") or class_in_config
        if name is None or name in GENERIC_TOKENIZERS:
            return
        transformers = import_transformers()
        if not hasattr(transformers, str(name)) and not hasattr(transformers, str(name).removesuffix("Fast")):
            message = f"{name} is not a tokenizer of transformers"
            raise BadInput(Problem(message, self.reference, "tokenizer_class"))

    def _check(self, tokenizer: Tokenizer) -> None:
        """Raises BadInput unless the tokenizer is of the model's kind, and all its tokens have embeddings."""
        path = self.vocabulary
        vocab_size = self.architecture.vocab_size
        model_type = self.architecture.model_type
        if (kind := kind_of(tokenizer, path)) != self.tokenizer_kind:
            message = f"holds a {kind} tokenizer, but only {self.tokenizer_kind} is supported for a {model_type}"
            raise BadInput(Problem(message, str(path)))
        ids = tokenizer.get_vocab()
        specials = ROBERTA_SPECIALS if model_type == "roberta" else BERT_SPECIALS
        missing = [token for token in specials if ids.get(token, vocab_size) >= vocab_size]
        if missing and model_type in ENCODERS:  # the library appends missing ones after the last embedding row
            raise BadInput(Problem(f"has no {', '.join(missing)}", str(path)))
        n_tokens = vocabulary_size(tokenizer)
        if n_tokens > vocab_size:
            message = f"has {n_tokens:,} tokens, and the model embeds {vocab_size:,}"
            hint = "remove the added tokens, or save the model after resize_token_embeddings"
            raise BadInput(Problem(message, str(path), hint=hint))

    def tensors(self) -> Weights:
        """The weights in fp32, by their actbench names. An encoder's pooler and head are omitted if it has none.

        Raises BadInput when the files do not load or do not match config.json.
        """
        import torch

        path = str(self.weights[0])
        architecture = self.architecture
        skeleton = self._skeleton()
        expected = dict(skeleton.named_parameters(remove_duplicate=False))
        saved = self._read(expected, skeleton.base_model_prefix)
        weights = {name: saved[name] for name in sorted(expected) if name in saved}
        for name, tensor in weights.items():
            if tensor.shape != expected[name].shape:
                shapes = f"{tuple(tensor.shape)}, but config.json implies {tuple(expected[name].shape)}"
                raise BadInput(Problem(f"{name} has shape {shapes}", path))
        for name in sorted(saved.keys() - expected.keys()):
            if OF_A_LAYER.search(name) and not name.endswith(CONSTANTS):
                hint = "leaving it out would give a different model from the saved one"
                raise BadInput(Problem(f"{name} is not a part of the model in config.json", path, hint=hint))

        by_parameter = {expected[name]: tensor for name, tensor in weights.items()}
        for name, parameter in expected.items():
            if parameter in by_parameter:  # tied weights are one parameter, and mostly saved under one of its names
                weights.setdefault(name, by_parameter[parameter])
        if architecture.model_type == "distilbert":  # DistilBERT has no token type embeddings
            weights[TYPES] = torch.zeros(expected[TYPES].shape)
        needed = [name for name in expected if name not in weights and not name.startswith(NOT_NEEDED)]
        if needed:
            raise BadInput(Problem(f"{min(needed)} is missing", path))
        for name, tensor in weights.items():
            if not tensor.isfinite().all():
                raise BadInput(Problem(f"{name} has non-finite values", path))
        return from_transformers(weights, layout_of(architecture.model), architecture.model["n_layers"])

    def count_parameters(self) -> int:
        """The size of the model in config.json. Nothing is allocated, and no weight file is read."""
        return sum(parameter.numel() for parameter in self._skeleton().parameters())

    def _skeleton(self) -> Any:
        """Builds the `transformers` model on the meta device, to find which weights exist and which are tied."""
        import torch

        transformers = import_transformers()
        architecture = self.architecture
        settings = read_object(self.folder / "config.json")
        kind = architecture.model_type
        if kind in ENCODERS:
            build = transformers.BertForPreTraining
            config = transformers.BertConfig.from_dict(settings)
            if kind == "distilbert":
                config = write_config(architecture.model, "bert", architecture.vocab_size, architecture.length)
        else:
            config = transformers.CONFIG_MAPPING[kind].from_dict(settings)
            build = transformers.MODEL_FOR_CAUSAL_LM_MAPPING[type(config)]
        try:
            with torch.device("meta"):
                skeleton = build(config)
        except Exception as error:  # the library's or torch's, for settings that do not fit together
            raise BadInput(Problem(first_line(error), f"{self.reference}/config.json")) from None
        return skeleton

    def _read(self, expected: Collection[str], prefix: str) -> Weights:
        """Returns the tensors of all weight files, under the names that they have in the model from `_skeleton`.

        A model saved without its head omits `prefix` from its names, so the prefix is added. `from_pretrained` is not
        used, because versions 4 and 5 of the library rename and tie the tensors differently.
        """
        renamings = AS_BERT.get(self.architecture.model_type, {}) | OLD_NORMS
        weights = {}
        for shard in self.shards:
            for name, tensor in _read_shard(shard).items():
                for pattern, replacement in renamings.items():
                    name = re.sub(pattern, replacement, name)
                if f"{prefix}.{name}" in expected:
                    name = f"{prefix}.{name}"
                weights[name] = tensor
        return weights

    def _first(self, names: tuple[str, ...], message: str) -> Path:
        for name in names:
            if (self.folder / name).is_file():
                return self.folder / name
        raise BadInput(Problem(message, where=self.reference, hint=f"looked for {', '.join(names)}"))


def _read_shard(file: Path) -> Weights:
    """The tensors of a weight file in fp32. Raises BadInput if it is damaged, or contains code."""
    import torch
    from safetensors.torch import load_file

    with _reading(file):
        tensors = load_file(file) if file.suffix == ".safetensors" else torch.load(file, "cpu", weights_only=True)
        return {name: tensor.detach().float() for name, tensor in tensors.items() if torch.is_tensor(tensor)}


def _tensor_names(file: Path) -> list[str]:
    import torch
    from safetensors import safe_open

    with _reading(file):
        if file.suffix != ".safetensors":
            return list(map(str, torch.load(file, "meta", weights_only=True).keys()))
        with safe_open(file, "pt") as tensors:
            return list(tensors.keys())


@contextmanager
def _reading(file: Path) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # from torch, safetensors or pickle
        with file.open("rb") as stream:
            reject_lfs_pointer(stream.read(100), file)
        raise BadInput(Problem(f"the weights do not load as tensors alone: {first_line(error)}", str(file))) from None


@contextmanager
def _clean_copies(files: Iterable[Path]) -> Iterator[Path]:
    """Yields a temporary folder with copies of `files` that `transformers` can read. Missing files are skipped.

    The copies are in UTF-8, with no byte-order mark and no trailing empty lines.
    """
    with TemporaryDirectory() as name:
        for file in filter(Path.is_file, files):
            copy = Path(name) / file.name
            copy.write_text(read_text(file).rstrip(" \t\n") + "\n", encoding="utf-8")
        yield Path(name)


def open_checkpoint(reference: str) -> Checkpoint:
    """Opens the checkpoint that `reference` names: a folder, a hub ID, or ID@REVISION. Hub files are downloaded once.

    Raises BadInput if the checkpoint does not exist or the hub cannot be reached. Also raises BadInput, before any
    weights are downloaded, if the model is not supported or is too large for this machine's memory.
    """
    folder = user_path(reference)
    if folder.is_dir():
        return Checkpoint(reference, folder, None)
    match = ID.fullmatch(reference)
    if match is None or reference.startswith(".") or folder.is_file():
        raise no_folder(reference, HINT)
    try:
        return _from_hub(match["name"], match["revision"])
    except BadInput:
        raise
    except Exception as error:  # from the hub client, its HTTP library or the OS, depending on the version
        raise unusable(error, reference, match["revision"], "", HINT) from error


def _from_hub(name: str, revision: str | None) -> Checkpoint:
    from huggingface_hub import HfApi, snapshot_download
    from huggingface_hub.constants import HF_HUB_DISABLE_PROGRESS_BARS
    from huggingface_hub.constants import HF_HUB_OFFLINE as OFFLINE
    from huggingface_hub.utils.tqdm import disable_progress_bars, enable_progress_bars

    def download(*files: str) -> Checkpoint:
        folder = Path(snapshot_download(name, revision=revision, allow_patterns=list(files), local_files_only=OFFLINE))
        return Checkpoint(f"{name}@{folder.name}", folder, folder.name)

    # This call fails fast, whereas a download keeps retrying.
    siblings = [] if OFFLINE else HfApi().model_info(name, revision=revision, timeout=TIMEOUT_S).siblings or []
    disable_progress_bars()  # the library shows them even for cached files
    checkpoint = download("config.json", "generation_config.json", "README.md", *TOKENIZER_FILES)
    if OFFLINE or not checkpoint.architecture:  # reading the architecture raises for an unsupported model
        return checkpoint
    names = {sibling.rfilename for sibling in siblings}
    first = next((file for file in WEIGHTS if file in names), WEIGHTS[0])
    if not (checkpoint.folder / first).exists():
        check_weights_fit(checkpoint.count_parameters(), name, COPIES)
        if not HF_HUB_DISABLE_PROGRESS_BARS:
            enable_progress_bars()
    stem, _, ending = first.removesuffix(".index.json").rpartition(".")
    return download(first, *([f"{stem}-*.{ending}"] if first.endswith(".json") else []))
