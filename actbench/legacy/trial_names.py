"""What a trial's name hashes even at its default, because the first release of `try` hashed everything.

These lists are complete. Never add to them: that would rename stored trials.
"""

from typing import Any

import yaml
from pydantic import BaseModel

from actbench.config import corpus, model, optimizer, schema

FIRST_OPTIONS = ("activations", "against", "changes", "minutes", "steps", "seeds", "sizes", "thorough")
FIRST_KEYS: dict[type[BaseModel], str] = {
    schema.Recipe: "seed optimizer schedule validation checkpoint hardware logging start",
    model.ModelSection: "dropout activation activation_overrides ffn_width activation_scale attention init_std",
    model.BertSection: "positions norm_placement norm_eps mask_fraction ffn_in_std embedding_norm head_gelu",
    model.GptSection: "layout n_kv_heads qk_norm moe norm_eps rope_theta tie_embeddings init_outputs",
    model.MoeSection: "experts top_k load_balance load_balance_over router_z normalize_top_k activation_sharing",
    model.ActivationSpec: "matched_scale",
    corpus.FilesCorpus: "text_field max_tokens literal_end_of_text validate_on_test",
    corpus.HubCorpus: "subset split revision text_field streaming max_documents max_tokens literal_end_of_text",
    corpus.RecallCorpus: "examples",
    schema.TokenizerSection: "kind vocab_size lowercase file",
    schema.BatchSection: "sequences length accumulate separate_documents",
    schema.BudgetSection: "steps tokens minutes",
    optimizer.OptimizerSection: (
        "kind lr muon_lr betas eps eps_before_bias_correction weight_decay clip_norm activation activation_overrides"
    ),
    optimizer.ActivationOptimizer: "lr lr_multiplier weight_decay schedule frozen unfreeze_after whiten clip_apart",
    optimizer.ScheduleSection: "kind warmup_fraction final_fraction",
    schema.ValidationSection: "fraction sequences every_steps sets",
    schema.CheckpointSection: "every_steps",
    schema.HardwareSection: (
        "device precision compile deterministic strategy devices nodes checkpoint_activations peak_tflops"
    ),
    schema.LoggingSection: "every_steps ranks tensorboard trackio wandb mlflow",
}


def hashed_yaml(recipe: schema.Recipe) -> str:
    """Returns the recipe as YAML, with FIRST_KEYS and the keys that are not at their defaults."""
    written = recipe.model_dump(mode="json", exclude={"finetuning"})  # a trial fine-tunes nothing
    _drop_defaults(written, recipe)
    return yaml.safe_dump(written, sort_keys=False, allow_unicode=True)


def _drop_defaults(written: Any, value: Any) -> None:
    """Edits `written`, which is `value` as JSON data."""
    if isinstance(value, list | tuple):
        for written_item, item in zip(written, value, strict=True):
            _drop_defaults(written_item, item)
    elif isinstance(value, dict):
        _drop_defaults(list(written.values()), list(value.values()))
    elif isinstance(value, BaseModel) and not isinstance(value, model.Selector):  # an override writes no defaults
        kept = " ".join(keys for section, keys in FIRST_KEYS.items() if isinstance(value, section)).split()
        for key, field in type(value).model_fields.items():
            if key not in kept and getattr(value, key) == field.get_default(call_default_factory=True):
                written.pop(key, None)
            elif key in written:
                _drop_defaults(written[key], getattr(value, key))
