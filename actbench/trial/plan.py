"""Turns a trial (one call of `actbench try`) into a study: the YAML files that list its runs and comparisons."""

import json
from collections.abc import Sequence
from pathlib import Path

import yaml

from actbench.config import dump
from actbench.config.optimizer import LR_KEY
from actbench.config.placement import is_scaled
from actbench.store.atomic import write_text
from actbench.trial.request import Trial
from actbench.trial.scales import Scaled, label_among

LR_FACTORS = (0.5, 1, 2)  # times the recipe's learning rate: the initial grid of --thorough


def write_study(trial: Trial, folder: Path) -> Path:
    """Writes the study and its recipes, and returns the study's path. `--thorough` adds a grid of learning rates."""
    seeds = [trial.recipes[0].seed + n for n in range(trial.seeds)]
    folder.mkdir(parents=True, exist_ok=True)
    write_text(folder / "command.txt", f"{trial.command}\n")
    experiments, comparisons = [], []
    for number, (recipe, scaled) in enumerate(zip(trial.recipes, trial.scaled, strict=True)):
        file = f"recipe-{number}.yaml"
        write_text(folder / file, dump(recipe))
        experiment: dict[str, object] = {"recipe": file}
        if trial.thorough:
            learning_rates = [factor * recipe.optimizer.lr for factor in LR_FACTORS]
            experiment |= {"grid": {LR_KEY: learning_rates}, "extend_grid": True, "interpolate_grid": True}
        written = [trial.specs[each.activation].model_dump() for each in scaled]
        axes = {"seed": seeds, "model.activation": written}
        experiments.append({**experiment, "axes": axes})
        matched = [trial.specs[each.activation].model_dump() for each in scaled if each.needs_runs]
        if matched:
            axes = {"seed": seeds, "model.activation": matched, "model.activation_scale": ["matched"]}
            experiments.append({**experiment, "axes": axes})
        comparisons += [pair for pair in _matched_pairs(scaled) if pair not in comparisons]
    baseline, *others = trial.specs
    study = {
        "name": folder.name,
        "title": f"Is {' or '.join(others)} better than {baseline}?",
        "note": _rescaling_note(trial.scaled[0]),
        "baseline": label_among(trial.scaled[0][0].written, trial.scaled[0]),
        "margin": trial.margin,
        "comparisons": comparisons,
        "first_looks": {trial.recipes[1].name: trial.recipes[0].name} if trial.has_first_look else {},
        "exchange_rate": trial.has_exchange_rate,
        "experiments": experiments,
    }
    without_aliases = json.loads(json.dumps(study))  # YAML would write a list that occurs twice as a reference
    write_text(folder / "study.yaml", yaml.safe_dump(without_aliases, sort_keys=False))
    return folder / "study.yaml"


def _rescaling_note(scaled: Sequence[Scaled]) -> str:
    """Returns a note on activations that are rescaled versions of another activation.

    Such activations have no scale-matched runs of their own, so the report's tables would not reveal the equivalence.
    """
    sentences = []
    for each in scaled:
        if each.same_as is not None:
            rescaled, original = label_among(each.written, scaled), label_among(each.same_as.written, scaled)
            sentences.append(f"{rescaled} is a rescaled {original}, so any difference between them is due to scale.")
    return " ".join(sentences)


def _matched_pairs(scaled: Sequence[Scaled]) -> list[dict[str, str]]:
    """Returns the extra comparisons that are needed if scale matching changes the baseline.

    Each activation that scale matching leaves unchanged is then also compared with the scale-matched baseline.
    """
    baseline, *others = scaled
    if not is_scaled(baseline.matched.model):
        return []
    against = label_among(baseline.matched, scaled)
    labels = dict.fromkeys(label_among(other.trained, scaled) for other in others if not is_scaled(other.trained.model))
    return [{"activation": label, "against": against} for label in labels]
