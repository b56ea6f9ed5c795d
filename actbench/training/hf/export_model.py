"""Exports a finished run as a folder that `transformers` loads: configuration, weights, tokenizer and model card.

An activation that `transformers` lacks is included as a small Python file.
"""

import json
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import save_file
from tokenizers import Tokenizer, normalizers, pre_tokenizers
from torch import Tensor

from actbench.activations import Activation, canonical, get
from actbench.activations.constructor import is_gated
from actbench.config.placement import POOLER, POOLER_DEFAULT, has_custom_block, placement
from actbench.config.schema import ActivationSpec, BertSection, GptSection
from actbench.data.tasks.table import labels_of
from actbench.data.tokens.tokenizer import load as load_tokenizer
from actbench.data.tokens.tokenizer import special_tokens
from actbench.errors import BadInput, Problem
from actbench.evaluation.load import (
    TOKENIZER,
    WEIGHTS,
    check_keeps_weights,
    check_pretrained,
    has_untrained_head,
    load_any,
    load_untrained,
    recipe_of,
    settings_of,
    task_of,
    tokenizer_of,
)
from actbench.files import read_object
from actbench.nn.bert import Bert, BertClassifier
from actbench.nn.build import activation_slots
from actbench.nn.gpt import Gpt, GptClassifier
from actbench.nn.width import widths
from actbench.store import Run
from actbench.store.atomic import check_new, new_folder, write_json
from actbench.training.hf.conversion import (
    ACTIVATIONS,
    GLUS,
    KEYS,
    NAMES,
    import_transformers,
    layout_of,
    to_transformers,
    write_config,
)
from actbench.training.hf.export_code import write_code
from actbench.training.hf.model_card import model_card
from actbench.training.lineage import origin_of

# The values of model settings that `transformers` can represent.
SUPPORTED: dict[str, tuple[Any, ...]] = {
    "norm_placement": ("post", "deepnet"),
    "embedding_norm": (True,),
    "layout": ("gpt2", "llama"),
    "attention": ("softmax",),
    "qk_norm": (False,),
    "recency_bias": (False,),
    "copying_heads": (0,),
    "moe": (None,),
}
SCALED = (".attention.output.weight", ".attention.output.bias", ".feed_forward.down.weight", ".feed_forward.down.bias")
MODULE = "modeling_actbench"
# Stored as the activation's name in config.json, so that loading without the exported code fails with this message.
NEEDS_CODE = "load this model with trust_remote_code=True"
# The heads that exported code offers besides the language model's.
DECODER_HEADS = ("ForSequenceClassification", "ForTokenClassification")
ENCODER_HEADS = (*DECODER_HEADS, "ForQuestionAnswering", "ForMultipleChoice")


def export_model(run: Run, folder: Path) -> dict[str, Any]:
    """Writes a pre-trained model or a fine-tuned classifier into a new folder, and returns metadata as JSON data.

    Raises BadInput if the run has no such model, if the model has no `transformers` equivalent, or if the folder is not
    empty.
    """
    check_new(folder)
    is_classifier = run.kind == "finetune"
    if is_classifier:
        _check_classifier(run)
    else:
        check_pretrained(run)
    recipe = recipe_of(run)
    section = recipe.model
    kind = model_type(section)
    # The untrained model is built before the trained model is loaded, so that the two are never in memory together.
    untrained = _layer_activations(load_untrained(run, vocab_size=1, length=1))
    whole = load_any(run).eval()
    model = whole if isinstance(whole, Bert | Gpt) else whole.encoder  # without a classifier's head
    tokenizer = tokenizer_of(run)
    if is_classifier and tokenizer.pad_token is None:
        message = f"the tokenizer of {run.id} has no token for padding, so transformers could not classify a batch"
        raise BadInput(Problem(message, hint="actbench eval predictions gives its labels"))
    length = recipe.finetuning_length
    if section.rotary:  # RoPE has no length limit; importing shortened a long context only to save memory
        length = max(length, origin_of(run).get("length", 0))
    tokenizer.model_max_length = min(settings_of(run).length, length) if is_classifier else length

    width = widths(section)["layers.0"]  # the same in all layers
    config = write_config({**vars(section), "d_ff": width}, kind, len(model.tokens.weight), length)
    _set_special_tokens(config, tokenizer, run)
    auto, base = _class_names(section, config, is_classifier=is_classifier)
    config.architectures = [base]
    config.dtype = "float32"

    tensors = _weights(model, section)
    if isinstance(whole, BertClassifier | GptClassifier):
        tensors |= _classifier(run, whole, config)
    unused = _unused_prefixes(run, section, config, is_classifier=is_classifier)
    tensors = {name: tensor for name, tensor in tensors.items() if not name.startswith(unused)}

    code = ""
    if not _set_activation(config, section, is_classifier=is_classifier):
        code, coefficients = _own_activations(config, section, _layer_activations(model), untrained, auto)
        tensors |= coefficients

    with new_folder(folder) as work:
        config.save_pretrained(work)
        tokenizer.save_pretrained(work)
        # Version 4 of `transformers` recognises these settings only by their older names.
        _update(work / "tokenizer_config.json", tokenizer_class="PreTrainedTokenizerFast")
        _update(work / "tokenizer_config.json", **_tokenizer_settings(tokenizer.backend_tokenizer))
        if layout_of(vars(section)) == "llama":
            _update(work / "config.json", rope_theta=config.rope_parameters["rope_theta"])
        contiguous = {name: tensor.detach().clone().contiguous() for name, tensor in tensors.items()}
        save_file(contiguous, work / WEIGHTS, {"format": "pt"})
        (work / WEIGHTS).chmod((work / "config.json").stat().st_mode)  # safetensors makes its files private
        if code:
            (work / f"{MODULE}.py").write_text(code, encoding="utf-8")
        (work / "README.md").write_text(model_card(run, auto, trust=bool(code)), encoding="utf-8")
    return {"run": run.id, "folder": str(folder), "class": auto, "trust_remote_code": bool(code)}


def _set_special_tokens(config: Any, tokenizer: Any, run: Run) -> None:
    config.bos_token_id = tokenizer.bos_token_id
    config.eos_token_id = tokenizer.eos_token_id
    config.pad_token_id = tokenizer.pad_token_id
    ends = special_tokens(load_tokenizer(run.file(TOKENIZER))).ends
    if len(ends) > 1:  # as in chat models
        config.eos_token_id = tokenizer.convert_tokens_to_ids(list(ends))


def _tokenizer_settings(tokenizer: Tokenizer) -> dict[str, Any]:
    """Returns the settings that make a model-specific class, such as BertTokenizerFast, behave like `tokenizer`.

    Without these settings, such a class overrides parts of tokenizer.json with its own defaults. A cased BERT would
    then lower-case its input.
    """
    settings: dict[str, Any] = {}
    normalizer = tokenizer.normalizer
    if isinstance(normalizer, normalizers.BertNormalizer):
        settings["do_lower_case"] = normalizer.lowercase
        settings["strip_accents"] = normalizer.strip_accents
        settings["tokenize_chinese_chars"] = normalizer.handle_chinese_chars
    if isinstance(tokenizer.pre_tokenizer, pre_tokenizers.ByteLevel):
        settings["add_prefix_space"] = tokenizer.pre_tokenizer.add_prefix_space
    return settings


def _class_names(section: BertSection | GptSection, config: Any, *, is_classifier: bool) -> tuple[str, str]:
    """Returns the Auto class that loads the model, and the class that it chooses, such as "BertForMaskedLM"."""
    transformers = import_transformers()
    if is_classifier:
        auto = "AutoModelForSequenceClassification"
        classes = transformers.MODEL_FOR_SEQUENCE_CLASSIFICATION_MAPPING
    elif section.family == "bert":
        auto = "AutoModelForMaskedLM"
        classes = transformers.MODEL_FOR_MASKED_LM_MAPPING
    else:
        auto = "AutoModelForCausalLM"
        classes = transformers.MODEL_FOR_CAUSAL_LM_MAPPING
    return auto, classes[type(config)].__name__


def _weights(model: Bert | Gpt, section: BertSection | GptSection) -> dict[str, Tensor]:
    """Returns the weights by their names in `transformers`, converted so that the model's outputs are unchanged."""
    layout = layout_of(vars(section))
    scale = model.layers[0].residual_scale  # DeepNet's factor a; norm(a x + f(x)) equals norm(x + f(x) / a)
    state = {}
    for name, tensor in model.state_dict().items():
        if name.endswith(SCALED):
            tensor = tensor / scale
        if layout == "roformer" and ".qkv." in name:
            tensor = _interleaved(tensor, section.n_heads)
        state[name] = tensor
    return to_transformers(state, layout, section.n_layers)


def _unused_prefixes(
    run: Run, section: BertSection | GptSection, config: Any, *, is_classifier: bool
) -> tuple[str, ...]:
    """Returns the name prefixes of the weights to leave out: tied weights, and parts that were never trained."""
    if is_classifier:
        return ("cls.", "lm_head.")
    prefixes = ["cls."] if has_untrained_head(run) else ["cls.predictions.decoder."]
    if config.tie_word_embeddings:
        prefixes.append("lm_head.")
    # Before fine-tuning, only a published checkpoint has a trained pooler. In `transformers`, it must use tanh.
    is_pooler_untrained = "pooler" in origin_of(run).get("new", ["pooler"])
    if is_pooler_untrained or placement(section).get(POOLER) != POOLER_DEFAULT:
        prefixes.append(f"{config.model_type}.pooler.")
    return tuple(prefixes)


def _set_activation(config: Any, section: BertSection | GptSection, *, is_classifier: bool) -> bool:
    """Sets the activation in `config`. Returns False if no single activation in `transformers` fits all layers."""
    names = {library_activation(spec) for slot, spec in placement(section).items() if slot != POOLER}
    if section.family == "bert" and not is_classifier:
        # config.json sets one activation for both the blocks and the language-model head.
        config.hidden_act = "gelu_new" if section.head_gelu == "tanh" else "gelu"
        return names == {config.hidden_act}
    if len(names) > 1 or None in names:
        return False
    setattr(config, _activation_key(config), names.pop())
    return True


def _own_activations(
    config: Any, section: BertSection | GptSection, trained: list[Activation], untrained: list[Activation], auto: str
) -> tuple[str, dict[str, Tensor]]:
    """Returns the model code for these activations, and their coefficients. Updates `config` to refer to that code."""
    (base,) = config.architectures
    family = type(config).__name__.removesuffix("Config")
    bases = {auto: base, "AutoModel": f"{family}Model"}  # by their Auto class
    for head in ENCODER_HEADS if section.family == "bert" else DECODER_HEADS:
        bases[f"AutoModel{head}"] = f"{family}{head}"
    key = _activation_key(config)
    names = NAMES[layout_of(vars(section))]
    width = widths(section)["layers.0"]
    code, coefficients = write_code(trained, untrained, bases, names, width, (key, getattr(config, key)))
    setattr(config, key, NEEDS_CODE)
    config.architectures = [f"Actbench{base}"]
    config.auto_map = {auto_class: f"{MODULE}.Actbench{name}" for auto_class, name in bases.items()}
    return code, coefficients


def _activation_key(config: Any) -> str:
    return KEYS.get(config.model_type, KEYS["bert"]).activation  # RoFormer has BERT's keys


def _check_classifier(run: Run) -> None:
    """Raises BadInput unless the fine-tuned run has a model that a `ForSequenceClassification` can hold."""
    check_keeps_weights(run)
    section = run.recipe.model
    if task_of(run).kind == "spans":
        hint = "export its pre-trained run, and fine-tune that in transformers"
        raise BadInput(Problem(f"{run.id} answers questions, and only classifiers are exported", hint=hint))
    if not isinstance(section, BertSection):
        if labels_of(task_of(run), run.info["data"]).mean:
            message = f"{run.id} adds a mean to its scores, and a GPT's classifier in transformers has no bias"
            raise BadInput(Problem(message, hint="actbench eval predictions gives its scores"))
        return
    problems = _model_problems(recipe_of(run).model)
    if section.pooling != "cls":
        message = f"transformers has no classifier with {section.pooling} pooling: its pooler reads [CLS]"
        problems.append(Problem(message, key="model.pooling", hint="pre-train with model.pooling=cls"))
    if layout_of(vars(section)) != "bert":
        changes = ["model.positions=learned"]
        if section.attention_start != "random":  # these two need rotary positions
            changes.append("model.attention_start=random")
        if run.recipe.finetuning_length > run.recipe.context_length:
            changes.append("finetuning.length=null")
        message = "transformers has another classifier for rotary positions"
        problems.append(Problem(message, key="model.positions", hint=f"pre-train with {', '.join(changes)}"))
    if placement(section)[POOLER] != POOLER_DEFAULT:
        message = "transformers has no classifier whose pooler is not tanh"
        problems.append(Problem(message, key="model.activation_overrides", hint="do not override the pooler"))
    if problems:
        raise BadInput(problems)


def _classifier(run: Run, model: BertClassifier | GptClassifier, config: Any) -> dict[str, Tensor]:
    """Adds the task's labels to `config`, and returns the output layer's weights, rescaled to the labels' units."""
    labels = labels_of(task_of(run), run.info["data"])
    names = labels.classes or ("score",)
    config.id2label = dict(enumerate(names))
    config.label2id = {name: index for index, name in enumerate(names)}
    config.problem_type = "single_label_classification" if labels.classes else "regression"
    dense = model.classifier.dense
    if isinstance(model, GptClassifier):
        return {"score.weight": labels.sd * dense.weight}
    return {"classifier.weight": labels.sd * dense.weight, "classifier.bias": labels.sd * dense.bias + labels.mean}


def _layer_activations(model: Bert | Gpt) -> list[Activation]:
    return [activation for slot, activation in activation_slots(model).items() if slot != POOLER]


def _update(path: Path, **values: Any) -> None:
    write_json(path, read_object(path) | values)


def model_type(model: BertSection | GptSection) -> str:
    """The `transformers` model type that matches a recipe's model. Raises BadInput if there is none."""
    if problems := _model_problems(model):
        raise BadInput(problems)
    if isinstance(model, BertSection) or model.layout == "gpt2":
        return layout_of(vars(model))
    spec = placement(model)["layers.0"]
    return "llama" if is_gated(get(spec.name), spec.options) else "arcee"


def _model_problems(model: BertSection | GptSection) -> list[Problem]:
    problems = []
    for key, values in SUPPORTED.items():
        if hasattr(model, key) and getattr(model, key) not in values:
            message = f"transformers has no such model with {getattr(model, key)}"
            written = " or ".join(json.dumps(value).strip('"') for value in values)
            problems.append(Problem(message, key=f"model.{key}", hint=f"pre-train with model.{key}={written}"))
    width_of = widths(model)
    specs = {slot: spec for slot, spec in placement(model).items() if slot != POOLER}
    blocks = {(is_gated(get(spec.name), spec.options), width_of[slot]) for slot, spec in specs.items()}
    if has_custom_block(model):
        problems.append(Problem("transformers has no model with your own block", key="model.activation"))
    elif len(blocks) > 1:
        problems.append(Problem("transformers has no model with different blocks", key="model.activation_overrides"))
    if any(has_gate for has_gate, _ in blocks) and layout_of(vars(model)) != "llama":
        message = "transformers has no such model with a gated activation"
        problems.append(Problem(message, key="model.activation", hint="only a GPT with model.layout=llama has one"))
    return problems


def library_activation(spec: ActivationSpec) -> str | None:
    if spec.matched_scale is not None:
        return None
    written = {"name": spec.name, **canonical(spec.name, spec.options)}
    for name, known in ACTIVATIONS.items():
        if written in (known, {**known, "name": GLUS.get(known["name"])}):
            return name
    return None


def _interleaved(qkv: Tensor, n_heads: int) -> Tensor:
    """Reorders the query and key channels of a fused QKV weight or bias, of shape (3 * d_model, ...), for RoFormer.

    RoFormer rotates pairs of adjacent channels, whereas our models pair the first half of a head with its second half.
    """
    q_and_k, v = qkv.split([2 * len(qkv) // 3, len(qkv) // 3])
    pairs = q_and_k.unflatten(0, (2 * n_heads, 2, -1)).transpose(1, 2)
    return torch.cat((pairs.flatten(0, 2), v))
