"""Synthetic runs, written through the store, with plausible losses, coefficients and inputs."""

import json
import math
from unittest import mock

import numpy as np
from safetensors.numpy import save_file

from actbench.activations import create
from actbench.analysis.grids import GRID_SEED
from actbench.store import FINDINGS, Run, claim, identity_hash
from actbench.store.atomic import write_json

TOKENS_PER_STEP = 4096
OWN = "activation-1f2e3d4c.py"  # what a run calls its copy of a user's file
WIDTH, WIDTHS = 256, {"pooler": 64}
GAIN = {"relu": 0.03, "raf": -0.05, "swiglu": -0.02, "poly_norm": -0.04, "silu": 0.01, "poly_relu": -0.03}
NOISE = (0.01, -0.012, 0.008, -0.009, 0.011, -0.007)
SHARED = ("recipe", "data", "model", "hardware", "environment")  # what a follow-up records of its parent


def pretrain(
    root,
    activation="gelu",
    seed=0,
    *,
    name="bert-nano",
    family="bert",
    layers=4,
    steps=200,
    parameters=434_816,
    options=None,
    loss=None,
    finished=True,
    copy_of_own=None,
    overrides=None,
    recipe=None,
):
    """A pre-training run. `loss` sets the final validation loss, `recipe` replaces top-level recipe keys.

    `overrides` name one slot each. `copy_of_own` is the text of the run's copy of a user's file, which `activation`
    then names as OWN:Class.
    """
    full = {**_recipe(name, activation, seed, layers, steps, options or {}), **(recipe or {})}
    full["model"]["family"] = full["model"]["family"] if recipe and "model" in recipe else family
    full["model"]["activation_overrides"] = overrides or full["model"]["activation_overrides"]
    folder = root / f"{name}-{identity_hash({'recipe': full})}"
    final = loss if loss is not None else 5.0 + GAIN.get(activation, 0.0) + _luck(activation, seed)
    with mock.patch("os.fsync"), claim(folder) as writer:  # waiting for the disk would double the time
        writer.describe(_pretrain_info(full, activation, parameters))
        if copy_of_own is not None:
            (folder / OWN).write_text(copy_of_own, encoding="utf-8")
        _log(writer, final, steps, seed)
        if not finished:
            return Run(folder)
        _record_activations(folder, full["model"], seed)
        return writer.commit(pretrain_summary(final, steps))


def finish(plan, loss=5.0, **summary):
    """Finishes a study's planned run without training it."""
    recipe = plan.recipe
    info = _pretrain_info(recipe.model_dump(mode="json"), recipe.model.activation.name, plan.model["parameters"])
    with mock.patch("os.fsync"), claim(plan.folder) as writer:
        writer.describe(info)
        return writer.commit(pretrain_summary(loss, recipe.total_steps) | summary)


def over_seeds(root, losses, **more):
    """Pre-training runs of each activation, with a seed for each of its losses."""
    return [pretrain(root, name, i, loss=loss, **more) for name in losses for i, loss in enumerate(losses[name])]


def pairs(root, shift=-0.05, seeds=6, **more):
    """GELU at 5 nats, and RAF that differs from it by `shift` and a little noise."""
    return over_seeds(root, {"gelu": [5.0] * seeds, "raf": [5.0 + shift + noise for noise in NOISE[:seeds]]}, **more)


def grid(root, activation, losses, **more):
    """An activation's tuning runs. `losses` are by learning rate."""
    recipes = [{"optimizer": {"lr": lr}} for lr in losses]
    pairs = zip(recipes, losses.values(), strict=True)
    return [pretrain(root, activation, GRID_SEED, loss=loss, recipe=recipe, **more) for recipe, loss in pairs]


def finetune(
    root, parent, task="sst2", finetune_seed=0, *, score=None, stand_in=True, settings=None, scores=None, selection=None
):
    """One fine-tuning of `parent`; `score` sets the headline accuracy, `scores` more, by set and metric.

    `selection` is its score on the selection set.
    """
    settings = {"train_size": 300, "epochs": 5, "lr": 5e-5, "activation_lr": None, **(settings or {})}
    folder = root / f"{parent.id}-{task}-{identity_hash({'settings': settings, 'seed': finetune_seed})}"
    gain = -GAIN.get(parent.activation, 0.0) / 2
    luck = _luck(parent.activation + task, 3 * parent.seed + finetune_seed)
    value = score if score is not None else 0.75 + gain + luck
    facts = {"name": task, "kind": "classification", "metrics": ["accuracy"], "headline": "accuracy"}
    about = {"task": {**facts, "stand_in": stand_in}, "finetune": settings, "finetune_seed": finetune_seed}
    headline = {"metric": "accuracy", "value": value}
    result = {"task": task, "scores": scores or {"dev": {"accuracy": value}}, "headline": headline}
    trained = {"trained_parameters": 434_816, "trained_parameters_without_head": 434_686}
    n_examples = settings["train_size"] or 5000
    work = {"epochs": 5, "best_epoch": 3, "seconds": 12.5, "train_examples": n_examples, **trained}
    return follow_up(folder, parent, {"kind": "finetune", **about}, {**result, "selection": selection, **work})


def transfer(root, parent, score):
    """A fine-tuned run's accuracy on another task's data."""
    name = f"{parent.info['task']['name']} to other"
    about = {key: parent.info[key] for key in ("finetune", "finetune_seed")}
    about["task"] = {**parent.info["task"], "name": name}
    about["data"] = {**parent.info["data"], "trained_rows": 0}
    headline = {"metric": "accuracy", "value": score}
    result = {"task": name, "scores": {"test": {"accuracy": score}}, "headline": headline, "examples": 100}
    return follow_up(root / f"{parent.id}-other", parent, {"kind": "evaluate", "measure": "transfer", **about}, result)


def zero_shot(root, parent, task, score, **summary):
    """A pre-trained run's accuracy on a task."""
    about = {"task": {"name": task, "stand_in": False}, "data": {"hash": "c0ffee14", "subset": False}}
    result = {"task": task, "scores": {"acc": score}, "headline": {"metric": "acc", "value": score}}
    result |= {"standard_errors": {"acc": 0.01}, "items": 100, **summary}
    folder = root / f"{parent.id}-{task}-{result['items']}"
    return follow_up(folder, parent, {"kind": "evaluate", "measure": "zero-shot", **about}, result)


def perplexity(root, parent, text="some text", loss=None):
    """A pre-trained run's loss on a text."""
    loss = loss or parent.summary["validation_loss"] + 0.1
    headline = {"metric": "perplexity", "value": math.exp(loss)}
    result = {"loss": loss, "perplexity": math.exp(loss), "bits_per_byte": None, "headline": headline}
    result["trained_share"] = 0.0
    digest = identity_hash({"text": text.rpartition("/")[2]})
    about = {"kind": "evaluate", "data": {"text": text, "hash": digest}}
    return follow_up(root / f"{parent.id}-perplexity-{digest}", parent, about, result)


def similarity(root, parent):
    """A pre-training run's analysis of hidden states, in which adjacent layers have a cosine of 0.8."""
    depths = range(parent.info["recipe"]["model"]["n_layers"] + 1)
    cosines = [[0.8 ** abs(i - j) for j in depths] for i in depths]
    return analysis(root, parent, "similarity", {"text": "a text", "sequences": 1, "tokens": 8, "cosines": cosines})


def analysis(root, parent, name, findings):
    folder, about = root / f"{parent.id}-{name}", {"analysis": {"name": name, "sequences": 1}}
    folder.mkdir(parents=True, exist_ok=True)
    write_json(folder / FINDINGS, findings)
    headline = {"metric": name, "value": 0.8}
    return follow_up(folder, parent, {"kind": "analyze", **about}, {"headline": headline})


def follow_up(folder, parent, about, result):
    with mock.patch("os.fsync"), claim(folder) as writer:
        writer.describe({"parent": parent.id, **{key: parent.info[key] for key in SHARED}, **about})
        return writer.commit({"seconds": 1.0, **result})


def failed_copy(run):
    """The run as it would be if it had failed."""
    folder = run.folder.with_name(f"{run.id}-failed")
    with mock.patch("os.fsync"), claim(folder) as writer:
        writer.describe({**run.info, "id": folder.name})
        writer.fail("out of memory")
    return Run(folder)


def reseal(run):
    """Records a finished run's files as they are now, after a test has written into them."""
    summary = json.loads((run.folder / "manifest.json").read_text())["summary"]
    with claim(run.folder) as writer:
        writer.commit(summary)
    for read in ("info", "_manifest", "summary"):
        vars(run).pop(read, None)


def log_coefficients(run, rows):
    """The run with these coefficients, {step: {slot: {parameter: values}}}, in its metrics."""
    with (run.folder / "metrics.jsonl").open("a", encoding="utf-8") as file:
        for step, values in rows.items():
            file.write(json.dumps({"step": step, "kind": "coefficients", "values": values, "gradients": {}}) + "\n")
    reseal(run)
    return run


def finetuned(root, parent, task, move=0.1, finetune_seed=0, **settings):
    """A fine-tuning run that began with the parent's curves and added `move` to every coefficient."""
    run = finetune(root, parent, task, finetune_seed, settings=settings)
    data = json.loads((parent.folder / "activations.json").read_text(encoding="utf-8"))
    for slot in data["slots"]:
        slot["initial"] = slot["final"]
        slot["final"] = {name: (np.asarray(value) + move).tolist() for name, value in slot["initial"].items()}
    (run.folder / "activations.json").write_text(json.dumps(data), encoding="utf-8")
    reseal(run)
    return run


def _luck(who, seed):
    """A seed's effect: mostly shared by all activations, a little specific to `who`."""
    return 0.01 * math.sin(7 * seed) + 0.004 * math.sin(len(who) * (seed + 1))


def _recipe(name, activation, seed, layers, steps, options):
    sizes = {"family": "bert", "n_layers": layers, "d_model": 64, "n_heads": 4, "d_ff": WIDTH}
    return {
        "name": name,
        "seed": seed,
        "model": {**sizes, "activation": {"name": activation, **options}, "activation_overrides": []},
        "corpus": {"source": "builtin"},
        "tokenizer": {"kind": "wordpiece", "vocab_size": 2048},
        "batch": {"sequences": 32, "length": 128, "accumulate": 1},
        "budget": {"steps": steps},
        "optimizer": {"lr": 1e-3, "activation": {"lr_multiplier": None}},
        "hardware": {"device": "auto", "precision": "auto", "compile": "auto"},
        "logging": {"every_steps": 5},
    }


def _pretrain_info(recipe, activation, parameters):
    learnable = {"raf": 40, "poly_norm": 16, "poly_relu": 16}.get(activation, 0)
    counts = {"parameters": parameters + learnable, "activation_parameters": learnable}
    libraries = {"torch": "2.12.0", "numpy": "2.3.0"}
    return {
        "kind": "pretrain",
        "recipe": recipe,
        "data": {"corpus": "builtin", "hash": "c0ffee12", "documents": 5120, "train_tokens": 3_400_000},
        "model": {**counts, "parameters_ratio_to_gelu": 1 + learnable / parameters, "flops_per_token": 2.6e6},
        "hardware": {"device": "cpu", "precision": "fp32", "compiled": False, "threads": 2},
        "environment": {"actbench": "0.1.0", "python": "3.11.2", "libraries": libraries},
    }


def _log(writer, final, steps, seed):
    generator = np.random.default_rng(seed)
    for step in range(5, steps + 1, 5):
        level = final + 3.2 * math.exp(-6 * step / steps) - 3.2 * math.exp(-6)
        where = {"step": step, "tokens": step * TOKENS_PER_STEP, "seconds": step * (0.31 + 0.01 * seed)}
        loss = level + 0.06 * float(generator.normal())
        rate = {"lr": 1e-3 * (1 - step / steps), "tokens_per_second": 13_000.0}
        writer.log({"kind": "train", **where, "loss": loss, **rate})
        if step % 20 == 0:
            writer.log({"kind": "validation", **where, "loss": level, "perplexity": math.exp(level)})


def pretrain_summary(final, steps):
    return {
        "steps": steps,
        "tokens": steps * TOKENS_PER_STEP,
        "seconds": steps * 0.31,
        "train_loss": final + 0.02,
        "validation_loss": final,
        "validation_perplexity": math.exp(final),
        "tokens_per_second": 13_000.0,
        "parameters": 434_816,
        "peak_memory_bytes": 512_000_000,
    }


def _record_activations(folder, model, seed):
    names = [f"layers.{i}" for i in range(model["n_layers"])]
    generator = np.random.default_rng(100 + seed)
    activations = dict.fromkeys(names, model["activation"]) | {"pooler": {"name": "tanh"}}
    for override in model["activation_overrides"]:
        activations[override["slot"]] = {key: value for key, value in override.items() if key != "slot"}
    slots = [_slot(folder, name, activations[name], depth, generator) for depth, name in enumerate(names)]
    slots.append(_slot(folder, "pooler", activations["pooler"], 0, generator))
    (folder / "activations.json").write_text(json.dumps({"slots": slots}), encoding="utf-8")
    samples = {
        name: generator.normal(-0.3 * depth, 0.8 + 0.1 * depth, 4096).astype(np.float32)
        for depth, name in enumerate(names)
    }
    save_file(samples, folder / "activation_inputs.safetensors")


def _slot(folder, name, activation, depth, generator):
    options = {key: value for key, value in activation.items() if key != "name"}
    source = activation["name"]
    if ":" in source:  # a user's own file: only the run's copy of it is sure to exist
        source = f"{folder / source}"
    width = WIDTHS.get(name, WIDTH)
    initial = {key: parameter.tolist() for key, parameter in create(source, width=width, **options).named_parameters()}
    final = {
        key: (np.asarray(value) * (1 + 0.1 * (depth + 1) * generator.normal(size=np.shape(value)))).tolist()
        for key, value in initial.items()
    }
    return {"name": name, "activation": activation, "width": width, "initial": initial, "final": final}
