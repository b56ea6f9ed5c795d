"""What does the activation function do to a Transformer language model, and is the difference real?

From Python: `try_activations("mine.py:f")`, `runs()`, `Run(name).metrics()`, `load(name)` and
`activations.create("raf")`.
In a model of your own: `swap`, `parameter_groups`, `restore` and `plot_activations`.
For Lightning's Trainer: `PretrainingModule(recipe)` and `PretrainingData(recipe)`.
"""

from __future__ import annotations

import importlib
import warnings
from pathlib import Path
from typing import TYPE_CHECKING, Any

from wrapt import register_post_import_hook

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    import pandas as pd
    from torch import Tensor, nn
    from transformers import PreTrainedTokenizerFast

    from actbench import activations
    from actbench.activations.swapping.swap import Swap
    from actbench.nn.bert import Bert, Finetuned
    from actbench.nn.gpt import Gpt
    from actbench.training.trainer.data import PretrainingData
    from actbench.training.trainer.pretraining import PretrainingModule
    from actbench.trial.run import try_activations

__version__ = "0.7.0"
__all__ = [
    "PretrainingData",
    "PretrainingModule",
    "Run",
    "activations",
    "load",
    "parameter_groups",
    "plot_activations",
    "restore",
    "runs",
    "swap",
    "try_activations",
]

_LATE = {
    "PretrainingData": "actbench.training.trainer.data",
    "PretrainingModule": "actbench.training.trainer.pretraining",
    "try_activations": "actbench.trial.run",
}

Folder = str | Path | None  # that holds the runs; None: as for the commands, $ACTBENCH_RUNS or `runs`


class Run:
    """A run, given by its folder, its name or a prefix of its name. `info` is its record: recipe, data, machine."""

    def __init__(self, name: str | Path, folder: Folder = None):
        from actbench.files import runs_folder
        from actbench.store import find_run

        self.stored = find_run(str(name), runs_folder(folder))
        self.info = self.stored.info

    def metrics(self) -> pd.DataFrame:
        """Returns the training metrics, one row per step and kind of measurement."""
        import pandas as pd

        return pd.DataFrame(self.stored.metrics())


def runs(where: str | None = None, folder: Folder = None) -> pd.DataFrame:
    """Returns the table of `actbench runs list`: all runs in a folder, or those that match an expression."""
    import pandas as pd

    from actbench.files import no_folder, runs_folder
    from actbench.store.index import COLUMNS, records
    from actbench.store.query import in_file, matching

    if folder and not runs_folder(folder).is_dir():
        raise no_folder(folder, "give the folder that holds the runs")
    table, damaged = records(runs_folder(folder))
    for name, reason in damaged.items():
        warnings.warn(f"left out: {name}: {reason}", stacklevel=2)
    selected = table if where is None else matching(table, where)
    frame = pd.DataFrame([{key: record.value(key) for key in COLUMNS} for record in selected], columns=[*COLUMNS])
    return frame.assign(activation=frame["activation"].map(in_file, na_action="ignore"))


def load(run: str | Path | Run, folder: Folder = None) -> tuple[Bert | Gpt | Finetuned, PreTrainedTokenizerFast]:
    """Returns a run's model and tokenizer. The model is on the CPU and in evaluation mode.

    `model(ids)` maps token ids (B, T) without padding to logits: (B, T, V) for a pre-trained model, task logits for a
    fine-tuned one. A pre-trained model takes no attention mask; `runs export --to-hf` gives one that does.
    """
    from actbench.evaluation import load as loading

    stored = (run if isinstance(run, Run) else Run(run, folder)).stored
    return loading.load_any(stored).eval(), loading.tokenizer_of(stored)


def swap(
    model: nn.Module,
    activation: str,
    /,
    *,
    sample: Any = None,
    where: str | Sequence[str] | None = None,
    fit: bool = True,
    from_scratch: bool = False,
    matched_scale: Mapping[str, float] | None = None,
    plain_blocks: bool | None = None,
    **options: Any,
) -> Swap:
    """Gives each feed-forward block of any model an `activation` of its own, in place: "raf", say, or "mine.py:Act".

    `sample` is what the model is called with: a tensor, a tuple of arguments, or a dict of them by name. On the inputs
    that it gives each block, the coefficients are whitened and, with `fit`, start as near to the old function as they
    can. `where` chooses activations by name instead, as "*.mlp.act" does. `options` are the activation's, and a
    starting value among them is kept. They may also follow its name, as in "raf(degrees=[3, 2])". Gated blocks
    also take any function of a gate and a value.

    That suits a trained model. With `from_scratch`, nothing is fitted or whitened: the activation starts as in `try`.
    A `matched_scale` of {"input": k, "output": c} then makes it c f(k x).
    In a new model with gated blocks, such as LLaMA, a function of one input needs `plain_blocks`. True replaces the
    blocks with ungated ones of the same size, as in `try`. False keeps them, and puts the function into the gate.

    Returns what was replaced and how far the outputs moved. In a model with an adapter of peft, the new activations
    belong to that adapter. Raises BadInput, and leaves the model as it was, if a feed-forward block's activation cannot
    be replaced, the model fails on the sample, or the activation is unknown or does not suit the blocks.
    """
    from actbench.activations.swapping import swap as swapping

    return swapping.swap(model, activation, options, sample, where, fit, from_scratch, matched_scale, plain_blocks)


def parameter_groups(
    model: nn.Module, lr: float, *, weight_decay: float | None = None, activation_lr: float | None = None
) -> list[dict[str, Any]]:
    """Returns an optimiser's groups of the parameters that learn, named "matrices", "vectors" and "activation".

    Only the matrices have `weight_decay`, which is the optimiser's by default. `activation_lr` is the coefficients'
    rate: by default 1e-3 where `swap` has whitened them, and `lr` elsewhere. With whitened coefficients and an
    `lr` above 1e-3, raises BadInput unless it is given. Warns if the swapped activations are frozen.
    """
    from actbench.activations.swapping import swap as swapping

    return swapping.parameter_groups(model, lr, weight_decay, activation_lr)


def restore(model: nn.Module, saved: str | Path | Mapping[str, Tensor], *, trust_code: bool = False) -> nn.Module:
    """Puts the swapped activations of a saved model into `model`, with their coefficients, and returns `model`.

    `saved` is a folder that `save_pretrained` wrote, a .safetensors file or a state dict. No other weights are loaded,
    except that a gated block which was saved as a plain one is built again with its matrices.

    Raises BadInput if it has no such activations, if a folder has other matrices than the model, or, without
    `trust_code`, if an activation is named like "mine.py:Act". After any error, the model is as it was. An adapter's
    activations leave the base model once peft has loaded the adapter.
    """
    from actbench.activations.swapping import restoring

    restoring.restore(model, saved, trust_code)
    return model


def plot_activations(model: nn.Module, file: str | Path, *, sample: Any = None) -> None:
    """Draws each activation as it is and as it started, over its inputs on `sample`, to .svg, .png or .pdf.

    The model is a swapped one, or one of actbench's own: from `load`, or the `model` of a PretrainingModule.
    """
    from actbench.files import user_path
    from actbench.nn.build import trained_and_untrained
    from actbench.report.figures.swapped import plot_swapped

    plot_swapped(model, user_path(file), sample, trained_and_untrained(model))


def __getattr__(name: str) -> Any:
    """Imports these when they are first used, so that `import actbench` stays quick."""
    if name == "activations":
        return importlib.import_module("actbench.activations")
    if name in _LATE:
        return getattr(importlib.import_module(_LATE[name]), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


# These come last, because a hook runs at once if its library is imported already.
register_post_import_hook("actbench.activations.swapping.patches:patch_transformers", "transformers.modeling_utils")
register_post_import_hook("actbench.activations.swapping.patches:patch_peft", "peft")
