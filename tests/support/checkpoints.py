"""Tiny pretrained checkpoints with random weights, as `transformers` writes them."""

import json
import string
from pathlib import Path
from tempfile import TemporaryDirectory

import transformers
from tokenizers import pre_tokenizers

from actbench.messages import sent_to
from actbench.training.hf.import_model import import_model, plan_checkpoint
from support.faults import silent
from support.model_sections import randomized

WORDS = [
    *("[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]"),
    *("the", "of", "and", "to", "in", "is", "that", "for", "with", "as", "##ing", "##ed", "##er"),
    *string.ascii_lowercase,
    *(f"##{letter}" for letter in string.ascii_lowercase),
]
# RoBERTa's special tokens, bytes, merged bytes, and GPT-2's end of text, which its own vocabulary has as well.
MERGES = ["t h", "th e", "\u0120 the", "\u0120 h", "o u", "\u0120 a", "i n", "in g", "e r"]
BPE_TOKENS = [
    *("<s>", "<pad>", "</s>", "<unk>"),
    *sorted(pre_tokenizers.ByteLevel.alphabet()),
    *(merge.replace(" ", "") for merge in MERGES),
    *("<|endoftext|>", "<mask>"),
]
BPE_IDS = {token: i for i, token in enumerate(BPE_TOKENS)}
LENGTH = 48
RAF = "model.activation.name=raf"
SIZES = {"hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 4, "max_position_embeddings": LENGTH}
LLAMA = {"intermediate_size": 48, "num_key_value_heads": 2}
MODELS = {  # the class and its settings
    "bert": ("BertForPreTraining", {"intermediate_size": 64, "vocab_size": len(WORDS)}),
    "distilbert": ("DistilBertForMaskedLM", {"hidden_dim": 64, "vocab_size": len(WORDS)}),
    "roberta": ("RobertaForMaskedLM", {"intermediate_size": 64, "type_vocab_size": 1, "layer_norm_eps": 1e-5}),
    "gpt2": ("GPT2LMHeadModel", {}),
    "llama": ("LlamaForCausalLM", LLAMA),
    "mistral": ("MistralForCausalLM", LLAMA),
    "arcee": ("ArceeForCausalLM", LLAMA),
}


def reference(kind="bert", **changes):
    """A model of `transformers` in evaluation mode."""
    name, settings = MODELS[kind]
    config = transformers.CONFIG_MAPPING[kind](**{**SIZES, "vocab_size": len(BPE_TOKENS), **settings, **changes})
    return randomized(getattr(transformers, name)(config))


def bpe_tokenizer():
    with TemporaryDirectory() as folder:  # versions 4 and 5 of the library have different constructors
        Path(folder, "vocab.json").write_text(json.dumps(BPE_IDS))
        Path(folder, "merges.txt").write_text("\n".join(["#version: 0.2", *MERGES, ""]), encoding="utf-8")
        return transformers.AutoTokenizer.from_pretrained(folder, config=transformers.RobertaConfig())


def save(model, folder, **config):
    """Writes the model's folder with a tokenizer and a licence; `config` changes its config.json."""
    model.save_pretrained(folder)
    if model.config.model_type in ("bert", "distilbert"):
        (folder / "vocab.txt").write_text("\n".join(WORDS) + "\n")
    else:
        bpe_tokenizer().save_pretrained(folder)
    (folder / "README.md").write_text("---\nlanguage: en\nlicense: apache-2.0\n---\n\n# Tiny\n", "utf-8-sig")
    file = folder / "config.json"
    file.write_text(json.dumps({**json.loads(file.read_text()), **config}))
    return folder


def imported(folder, *changes, say=silent):
    """The checkpoint as a run, in a folder `runs` beside it."""
    with sent_to(say):
        return import_model(plan_checkpoint(str(folder), changes, folder.parent / "runs"))
