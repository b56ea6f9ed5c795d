"""What does the activation function do to a Transformer language model, and is the difference real?

- To compare activations: `try_activations("mine.py:f")`.
- To read the results: `runs()`, `Run(name).metrics()` and `load(name)`.
- To build an activation module: `activations.create("raf")`.
- To replace the activations of your own model: `swap`, `parameter_groups`, `restore` and `plot_activations`.
- To train with Lightning's Trainer: `PretrainingModule(recipe)` and `PretrainingData(recipe)`.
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

__version__ = "0.8.0"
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

_LAZY_IMPORTS = {
    "PretrainingData": "actbench.training.trainer.data",
    "PretrainingModule": "actbench.training.trainer.pretraining",
    "try_activations": "actbench.trial.run",
}

Folder = str | Path | None  # the folder of runs; None means $ACTBENCH_RUNS or else `runs`, as on the command line


class Run:
    """A stored run. `name` is the run's folder, its name, or a prefix of its name.

    `folder` is where runs are looked up by name: by default $ACTBENCH_RUNS, or else `runs`. The attribute `info` holds
    the run's metadata, such as its recipe, data and machine.
    """

    def __init__(self, name: str | Path, folder: Folder = None):
        from actbench.files import runs_folder
        from actbench.store import find_run

        self.stored = find_run(str(name), runs_folder(folder))
        self.info = self.stored.info

    def metrics(self) -> pd.DataFrame:
        """Returns the metrics logged during training, with one row per step and kind of measurement."""
        import pandas as pd

        return pd.DataFrame(self.stored.metrics())


def runs(where: str | None = None, folder: Folder = None) -> pd.DataFrame:
    """Returns the runs in `folder` as a DataFrame, with the columns of `actbench runs list`.

    `where` is an expression that filters the runs. A damaged run is skipped with a warning.
    """
    import pandas as pd

    from actbench.files import no_folder, runs_folder
    from actbench.store.index import COLUMNS, records
    from actbench.store.query import matching, without_file

    if folder and not runs_folder(folder).is_dir():
        raise no_folder(folder, "give the folder that holds the runs")
    table, damaged = records(runs_folder(folder))
    for name, reason in damaged.items():
        warnings.warn(f"left out: {name}: {reason}", stacklevel=2)
    selected = table if where is None else matching(table, where)
    frame = pd.DataFrame([{key: record.value(key) for key in COLUMNS} for record in selected], columns=[*COLUMNS])
    return frame.assign(activation=frame["activation"].map(without_file, na_action="ignore"))


def load(run: str | Path | Run, folder: Folder = None) -> tuple[Bert | Gpt | Finetuned, PreTrainedTokenizerFast]:
    """Returns a run's model and tokenizer. The model is on the CPU and in evaluation mode.

    `model(ids)` maps token ids of shape (B, T) to logits. The logits have shape (B, T, V) for a pre-trained model. A
    fine-tuned model returns the logits of its task. Padding must be on the right, and does not change the logits of
    the other tokens.
    """
    from actbench.evaluation import load as loading

    stored = (run if isinstance(run, Run) else Run(run, folder)).stored
    model, tokenizer = loading.load_any(stored).eval(), loading.tokenizer_of(stored)
    is_causal_lm = stored.recipe.model.family == "gpt" and stored.kind != "finetune"  # it never sees later tokens
    if not is_causal_lm and tokenizer.pad_token_id is not None:
        loading.mask_padding(model, tokenizer.pad_token_id)
    return model, tokenizer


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
    """Replaces the activation in each feed-forward block of a PyTorch model, in place.

    Each block gets a separate instance of the new activation. The defaults suit a trained model. For a model that you
    will train from scratch, pass `from_scratch=True`.

    - `activation`: the name of the new activation, such as "raf" or "mine.py:Act". Gated blocks also accept any
      function of a gate and a value.
    - `sample`: an example input for the model: a tensor, a tuple of positional arguments, or a dict of keyword
      arguments. The model is run on it to record each activation's inputs. These inputs are used to whiten the new
      activation's learnable coefficients: to reparametrise them so that a step in any direction changes the function
      about equally.
    - `where`: selects the activations to replace by module name, such as "*.mlp.act", instead of by their position in a
      feed-forward block.
    - `fit`: initialises the coefficients so that the new function is as close as possible to the old function on the
      recorded inputs.
    - `from_scratch`: initialises the activation as in `actbench try`, without fitting or whitening.
    - `matched_scale`: with `from_scratch`, {"input": k, "output": c} rescales the activation f to c f(k x).
    - `plain_blocks`: must be set if the activation takes one input and the model is untrained and gated, like LLaMA.
      True replaces the gated blocks with ungated blocks of the same size, as in `actbench try`. False keeps the gated
      blocks, and applies the function to the gate.
    - `options`: the activation's options. An initial value that you give here is kept, not fitted. Options can also be
      written after the name, as in "raf(degrees=[3, 2])".

    Returns a summary of which activations were replaced and how much the model's outputs changed. If the model has a
    peft adapter, the new activations become part of that adapter.

    Raises BadInput if a feed-forward block's activation cannot be replaced, if the model fails on the sample, or if the
    activation is unknown or incompatible with the blocks. The model is then left unchanged.
    """
    from actbench.activations.swapping import swap as swapping

    return swapping.swap(model, activation, options, sample, where, fit, from_scratch, matched_scale, plain_blocks)


def parameter_groups(
    model: nn.Module, lr: float, *, weight_decay: float | None = None, activation_lr: float | None = None
) -> list[dict[str, Any]]:
    """Returns the trainable parameters as optimiser groups, named "matrices", "vectors" and "activation".

    - `weight_decay`: applies to the "matrices" group only. The default is the optimiser's own weight decay.
    - `activation_lr`: the learning rate of the activations' coefficients. The default is 1e-3 for coefficients that
      `swap` has whitened, and `lr` for all other coefficients.

    Raises BadInput if coefficients are whitened, `lr` is above 1e-3, and `activation_lr` is not given. Warns if the
    swapped activations are frozen.
    """
    from actbench.activations.swapping import swap as swapping

    return swapping.parameter_groups(model, lr, weight_decay, activation_lr)


def restore(model: nn.Module, saved: str | Path | Mapping[str, Tensor], *, trust_code: bool = False) -> nn.Module:
    """Loads the swapped activations of a saved model into `model`, with their coefficients, and returns `model`.

    `saved` is a folder written by `save_pretrained`, a .safetensors file or a state dict. No other weights are loaded,
    with one exception: if `swap` replaced a gated block with an ungated block, that block is rebuilt with its saved
    weights. Activations that belong to a peft adapter are installed in the base model at first, and move to the adapter
    once peft has loaded the adapter.

    Raises BadInput in these cases:

    - `saved` contains no swapped activations.
    - `saved` is a folder whose weight matrices differ from those of `model`.
    - An activation's name refers to code that would be run, as in "mine.py:Act", and `trust_code` is not set.
    - `saved` is a folder, and the definition of such an activation has been edited since it was swapped in.

    After any error, the model is unchanged.
    """
    from actbench.activations.swapping import restoring

    restoring.restore(model, saved, trust_code)
    return model


def plot_activations(model: nn.Module, file: str | Path, *, sample: Any = None) -> None:
    """Plots each activation's current and initial function, and saves the figure to a .svg, .png or .pdf file.

    Each function is plotted over the inputs that it receives when the model is run on `sample`. `model` is a model that
    `swap` has changed, a model returned by `load`, or the `model` attribute of a PretrainingModule.
    """
    from actbench.files import user_path
    from actbench.nn.build import trained_and_untrained
    from actbench.report.figures.swapped import plot_swapped

    plot_swapped(model, user_path(file), sample, trained_and_untrained(model))


def __getattr__(name: str) -> Any:
    """Imports `activations` and the names in _LAZY_IMPORTS on first use, so that `import actbench` stays fast."""
    if name == "activations":
        return importlib.import_module("actbench.activations")
    if name in _LAZY_IMPORTS:
        return getattr(importlib.import_module(_LAZY_IMPORTS[name]), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


# These come last, because a hook runs immediately if its library has already been imported.
register_post_import_hook("actbench.activations.swapping.patches:patch_transformers", "transformers.modeling_utils")
register_post_import_hook("actbench.activations.swapping.patches:patch_peft", "peft")
