"""Makes transformers and peft either load a swapped model correctly or fail.

Their configs cannot describe a swapped activation, and both libraries skip unexpected tensors. Saving therefore writes
an explanatory sentence into a config key that they validate, so that loading without actbench fails with an error that
quotes the sentence. This sentence is the "mark". Neither library has a hook for saving or loading, so `import actbench`
wraps some of their public methods.
"""

import copy
import inspect
import json
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from torch import nn
from wrapt import wrap_function_wrapper

from actbench.activations.base import Activation
from actbench.activations.swapping.adapters import PROMPT_LEARNING, adapters_with_activations, adopt_activations
from actbench.activations.swapping.checks import is_as_configured
from actbench.activations.swapping.code_hashes import save_code_hashes
from actbench.activations.swapping.record import RECORD, record_of
from actbench.activations.swapping.restoring import NEEDS_RESTORE, block_until_restored, check_restored
from actbench.errors import BadInput, Problem

WEIGHTS_FILE = "transformers_weights"  # the key of config.json that every architecture validates before it loads
NOTE_FILE = "swapped_activations.txt"  # marks the folder even if config.json is overwritten
DROPPED = "swap_dropped_coefficients"  # model attribute: loading skipped the checkpoint's coefficients
ADAPTER_MARK = " (this adapter has swapped activations: load it into actbench.restore(base_model, FOLDER))"

Method = Callable[..., Any]
Arguments = tuple[Any, ...]
Keywords = dict[str, Any]


def patch_transformers(modeling_utils: Any) -> None:
    """Wraps saving and loading. Called once both actbench and `transformers.modeling_utils` are imported."""
    wrap_function_wrapper(modeling_utils, "PreTrainedModel.save_pretrained", _save_model)
    wrap_function_wrapper(modeling_utils, "PreTrainedModel.from_pretrained", _load_model)
    wrap_function_wrapper(modeling_utils, "PreTrainedModel.load_adapter", _load_adapter)


def patch_peft(peft: Any) -> None:
    """Wraps saving, loading and adding adapters. Called once both actbench and peft are imported."""
    wrap_function_wrapper(peft.PeftModel, "save_pretrained", _save_adapters)
    wrap_function_wrapper(peft.PeftModel, "add_adapter", _add_adapter)
    wrap_function_wrapper(peft.config.PeftConfigMixin, "from_json_file", _read_adapter_config)
    wrap_function_wrapper(peft.tuners.tuners_utils.BaseTuner, "inject_adapter", _inject_adapter)


def _save_model(save: Method, model: Any, args: Arguments, kwargs: Keywords) -> Any:
    check_restored(model)
    if not _has_swapped_activations(model):
        if vars(model).get(DROPPED):
            message = "the model was loaded without its trained activations, so saving it would lose them"
            raise BadInput(Problem(message, hint="call actbench.restore(model, FOLDER) first"))
        return save(*args, **kwargs)
    given = inspect.signature(save).bind(*args, **kwargs).arguments
    if given.get("push_to_hub"):
        message = "would upload the config before it is marked as having swapped activations"
        raise BadInput(Problem(message, key="push_to_hub", hint="call model.push_to_hub instead"))
    result = save(*args, **kwargs)
    if not given.get("is_main_process", True):
        return result

    folder = Path(given["save_directory"])
    if is_as_configured(model):
        (folder / NOTE_FILE).unlink(missing_ok=True)
    elif folder.is_dir():
        save_code_hashes(model, folder)
        (folder / NOTE_FILE).write_text(f"To load this model, {NEEDS_RESTORE}.\n", encoding="utf-8")
        with _edited(folder / "config.json") as config:
            config[WEIGHTS_FILE] = NEEDS_RESTORE
    if adapters_with_activations(model):  # after `add_adapter`, transformers saves the adapter alone
        _mark_adapter(folder)
    return result


def _load_model(load: Method, _: type, args: Arguments, kwargs: Keywords) -> Any:
    with_report = {**kwargs, "output_loading_info": True}
    is_marked = False
    try:
        model, report = load(*args, **with_report)
    except ValueError as error:  # raised before any weight is read
        is_marked = NEEDS_RESTORE in str(error)
        if not is_marked:
            raise
    if is_marked:
        model, report = load(*args, **_without_mark(with_report))
    elif any(key.endswith(RECORD) for key in report["unexpected_keys"]):  # the config may have been replaced
        is_marked = Path(model.name_or_path, NOTE_FILE).is_file()
        # Folders of 0.7.0 and earlier have no mark, and must stay usable.
        vars(model)[DROPPED] = any("swap_coordinates" in key for key in report["unexpected_keys"])
    if is_marked and not _has_swapped_activations(model):  # the model's constructor may have swapped
        block_until_restored(model, of_adapter=False)
    _check_coefficients(model, report["missing_keys"])
    return (model, report) if kwargs.get("output_loading_info") else model


def _without_mark(kwargs: Keywords) -> Keywords:
    """Returns `from_pretrained` arguments that override the mark.

    An Auto class has already read the config and passes it as `config`, so the mark is removed from a copy of it.
    """
    if not hasattr(kwargs.get("config"), WEIGHTS_FILE):
        return {**kwargs, WEIGHTS_FILE: None}
    config = copy.deepcopy(kwargs["config"])
    delattr(config, WEIGHTS_FILE)
    return {**kwargs, "config": config}


def _check_coefficients(model: nn.Module, missing_keys: Collection[str]) -> None:
    """Raises BadInput if an activation has missing tensors: `from_pretrained` leaves those uninitialised."""
    for name, module in model.named_modules():
        if not isinstance(module, Activation):
            continue
        if any(key.startswith(f"{name}.") and not key.endswith(RECORD) for key in missing_keys):
            message = f"the checkpoint lacks the coefficients of {name}, so they would be uninitialised"
            hint = "swap the activation after from_pretrained, not in the model's constructor"
            raise BadInput(Problem(message, hint=hint))


def _load_adapter(load: Method, model: Any, args: Arguments, kwargs: Keywords) -> Any:
    """Wraps `load_adapter`, which bypasses `load_state_dict` and thus the hook that would build the activations."""
    report = load(*args, **kwargs)
    was_skipped = any(key.endswith(RECORD) for key in getattr(report, "unexpected_keys", ()))
    newest = list(model.peft_config)[-1]
    if was_skipped and newest not in adapters_with_activations(model):
        block_until_restored(model, of_adapter=True)
    return report


def _save_adapters(save: Method, model: Any, args: Arguments, kwargs: Keywords) -> Any:
    result = save(*args, **kwargs)
    given = inspect.signature(save).bind(*args, **kwargs).arguments
    if given.get("is_main_process", True):
        folder = Path(given["save_directory"])
        for adapter in adapters_with_activations(model):
            adapter_folder = folder if adapter == "default" else folder / adapter
            _mark_adapter(adapter_folder)
            if adapter_folder.is_dir():
                save_code_hashes(model, adapter_folder)
    return result


def _mark_adapter(folder: Path) -> None:
    with _edited(folder / "adapter_config.json") as config:
        task = config.get("task_type") or ""
        config["task_type"] = task.removesuffix(ADAPTER_MARK) + ADAPTER_MARK


def _read_adapter_config(read: Method, _: type, args: Arguments, kwargs: Keywords) -> Any:
    config = read(*args, **kwargs)
    if config.get("task_type"):
        config["task_type"] = config["task_type"].removesuffix(ADAPTER_MARK) or None
    return config


def _add_adapter(add: Method, model: Any, args: Arguments, kwargs: Keywords) -> Any:
    config = inspect.signature(add).bind(*args, **kwargs).arguments["peft_config"]
    if config.is_prompt_learning and _has_swapped_activations(model):
        raise BadInput(PROMPT_LEARNING)
    return add(*args, **kwargs)


def _inject_adapter(inject: Method, tuner: Any, args: Arguments, kwargs: Keywords) -> Any:
    result = inject(*args, **kwargs)
    given = inspect.signature(inject).bind(*args, **kwargs).arguments
    adapter = given["adapter_name"]
    adopt_activations(given["model"], adapter, is_trainable=not tuner.peft_config[adapter].inference_mode)
    return result


def _has_swapped_activations(model: nn.Module) -> bool:
    return any(record_of(module) for module in model.modules())


@contextmanager
def _edited(path: Path) -> Iterator[dict[str, Any]]:
    """Yields a JSON file's contents and writes them back on exit. Skips a file that another rank has yet to write."""
    content = None
    with suppress(FileNotFoundError, json.JSONDecodeError):
        content = json.loads(path.read_text(encoding="utf-8"))
    yield {} if content is None else content
    if content is not None:
        path.write_text(json.dumps(content, indent=2) + "\n", encoding="utf-8")
