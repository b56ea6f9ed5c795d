"""Chooses what to compare among run folders, and returns their observations and comparisons.

Each activation is compared with its model's baseline. A study adds its extra pairs and its controls, and says which
comparisons were pre-registered.
"""

from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from actbench.analysis.baselines import Baseline, baseline_of
from actbench.analysis.cohorts import TUNE, grouped, run_setup
from actbench.analysis.compare import compare
from actbench.analysis.exchange import ShorterRuns, SpeedUp, StepTimes, effective_speed_up
from actbench.analysis.labels import activation_label, usual_partner, without_scale
from actbench.analysis.observe import observe
from actbench.analysis.plan import Claim, PlannedMean, PlannedRuns, StudyPlan, preregistered_at
from actbench.analysis.rows import Comparison, Observation, Scale, Setup, finished, runs_of
from actbench.analysis.tuning import Grids
from actbench.config.placement import activation_in_label, as_label, as_named_in_runs, is_scaled, short_name
from actbench.errors import unknown_name_hint
from actbench.store import Run
from actbench.store.index import changes

Sides = Mapping[str, Sequence[Observation]]  # the observations of one set-up, by activation


@dataclass(frozen=True)
class Results:
    """The rows of a set of runs, with what they were computed from. See `compare_runs`."""

    observations: Sequence[Observation]
    comparisons: Sequence[Comparison]
    runs: Sequence[Run]
    baseline: Baseline
    plan: StudyPlan
    chosen: Sequence[str]
    grids: Grids
    shorter: ShorterRuns
    step_times: Sequence[StepTimes] = ()

    @cached_property
    def sides(self) -> dict[Setup, Sides]:
        """The observations by set-up and activation. The baseline comes first."""
        sides: dict[Setup, Sides] = {}
        for setup, observations in grouped(self.observations, lambda each: each.setup).items():
            by_label = grouped(observations, lambda each: each.activation)
            baseline = _find(baseline_of(run_of(observations), self.baseline), by_label, self.plan)
            sides[setup] = {label: by_label[label] for label in sorted(by_label, key=lambda x: (x != baseline, x))}
        return sides

    @cached_property
    def baselines(self) -> dict[Setup, str | None]:
        """The label of each set-up's baseline; None if it has no runs."""
        return {setup: self.find(self.baseline_name(setup), setup) for setup in self.sides}

    @property
    def models(self) -> list[Setup]:
        """The set-ups of pre-training that have a result: one per model."""
        return [setup for setup in self.sides if setup.is_pretraining and self.finished_runs(setup)]

    @property
    def pretraining(self) -> list[Comparison]:
        """The comparisons of activations by their validation loss."""
        return [each for each in self.comparisons if each.setup.is_pretraining and each.role != "control"]

    @property
    def is_complete(self) -> bool:
        """Whether every planned run has ended."""
        return not self.plan.not_begun and all(run.status in ("finished", "failed") for run in self.runs)

    def speed_up(self, comparison: Comparison) -> SpeedUp | None:
        """The effective speed-up of a comparison of validation losses, if a study has measured what it needs."""
        return effective_speed_up(comparison, self.shorter, self.step_times)

    def first_run(self, setup: Setup) -> Run:
        """A run of the set-up, from which the settings that all of its runs share can be read."""
        return run_of([each for side in self.sides[setup].values() for each in side])

    def finished_runs(self, setup: Setup) -> dict[str, list[Run]]:
        """The set-up's runs with a result, by activation. An activation without any is left out."""
        return {label: runs for label, side in self.sides[setup].items() if (runs := runs_of(side))}

    def grids_of(self, setup: Setup) -> dict[str, list[Run]]:
        """The tuning runs of each activation of a model that was tuned."""
        runs = self.finished_runs(setup)
        return {label: grid for label in runs if (grid := self.grids.of(runs[label][0]))}

    def baseline_name(self, setup: Setup) -> str:
        """The set-up's baseline as the user named it."""
        return baseline_of(self.first_run(setup), self.baseline)

    def find(self, name: str, setup: Setup) -> str | None:
        """Returns the label that `name` stands for in the set-up; None if no label fits, or several do."""
        return _find(name, self.sides[setup], self.plan)

    def why_not_found(self, name: str, setup: Setup, *, may_be_mistyped: bool = False) -> str:
        """Says why `find` returns None. `may_be_mistyped` adds a spelling hint."""
        labels = list(self.sides[setup])
        if len(_with_activation(name, self.sides[setup])) > 1:
            return f"several variants of {name}: choose one of {', '.join(labels)}"
        hint = f" ({unknown_name_hint(name, labels)})" if may_be_mistyped else ""
        return f"no finished run with {name} here to compare with{hint}"

    def covers(self, claim: Claim, setup: Setup) -> bool:
        """Whether the set-up has the claim's metric, task, training-set size and model, by either of its names."""
        if (setup.metric.name, setup.task) != (claim.quantity, claim.task or "") or setup.kind == "validation":
            return False
        has_size = claim.train_size is None or (setup.suite is not None and setup.suite.train_size == claim.train_size)
        return has_size and claim.model in (None, setup.model, self.first_run(setup).recipe.name)

    def is_about(self, claim: Claim, comparison: Comparison) -> bool:
        """Whether the comparison tests the claim's activation against the claim's baseline."""
        setup = comparison.setup
        if claim.about == "shapes" or not self.covers(claim, setup):
            return False
        if comparison.activation != self.find(claim.activation, setup):
            return False
        if claim.against is None:
            return comparison.role == "baseline"
        return comparison.against == self.find(claim.against, setup)

    def absent_tasks(self, mean: PlannedMean, metric: str) -> list[str]:
        """Returns the tasks of a planned mean that have no result yet."""
        present = set()
        for setup in self.sides:
            has_suite = setup.suite and (setup.suite.kind, setup.suite.train_size) == (mean.kind, mean.train_size)
            if has_suite and setup.metric.name == metric and self.first_run(setup).recipe.name == mean.model:
                present.add(setup.task)
        return [task for task in mean.tasks if task not in present]


def compare_runs(
    runs: Sequence[Run],
    baseline: Baseline,
    plan: StudyPlan | None = None,
    chosen: Sequence[str] = (),
    tuning_runs: Sequence[Run] = (),
    shorter: ShorterRuns | None = None,
) -> Results:
    """Observes the runs, and compares each activation with the baseline and as the study's `plan` says.

    `runs` must include the failed runs, since they rule out a verdict. `chosen` lists the grid-searched keys (see
    `cohorts`), and `tuning_runs` are the runs of the searches over recipe keys. `shorter` holds the baseline's runs on
    a smaller budget.
    """
    plan = plan or StudyPlan()
    runs = sorted(runs, key=lambda run: run.id)  # so that the results do not depend on their order
    grids = Grids(tuning_runs, chosen)
    observations = observe(runs, chosen, grids)
    # Planning needs only the observations, so it uses the results before they have any comparisons.
    results = Results(observations, (), runs, baseline, plan, chosen, grids, shorter or {})
    controls = _controls(results)
    planned = []
    for setup in results.sides:
        control = controls[setup][0] if results.first_run(setup).recipe.name in plan.controls else None
        planned += [_as_planned(replace(each, control=control), results) for each in _pairs(setup, results)]
    comparisons = compare(observations, planned, plan.margin, to_come=_to_come(planned, results))
    return replace(results, comparisons=[*comparisons, *(each for of_setup in controls.values() for each in of_setup)])


def run_of(observations: Sequence[Observation]) -> Run:
    """Returns the first finished run of these observations or, if there is none, the first run."""
    run = (finished(observations) or observations)[0].run
    assert run is not None, "the observations come from run folders"
    return run


def _find(name: str, sides: Sides, plan: StudyPlan) -> str | None:
    """A name stands for the label that equals it, or else for the only label with that activation."""
    label = as_label(as_named_in_runs(name, [run_of(side).activation for side in sides.values()]))
    if label in sides:
        return label
    candidates = _with_activation(name, sides)
    if len(candidates) != 1:
        return None
    run = run_of(sides[candidates[0]])
    is_planned = any((each.model, each.activation) == (run.recipe.name, label) for each in plan.planned_runs)
    # While the runs of "gelu" have not started, "gelu (approximate=tanh)" must not stand in for them.
    return None if is_planned and activation_label(run.recipe.model) != label else candidates[0]


def _with_activation(name: str, sides: Sides) -> list[str]:
    """Returns the labels of the named activation. Before fine-tuning, "raf (tune=bitfit)" names plain "raf"."""
    runs = {label: run_of(side) for label, side in sides.items()}
    name = as_named_in_runs(name, [run.activation for run in runs.values()])
    if f"{TUNE}=" in name and not any("finetune" in run.info for run in runs.values()):
        name = activation_in_label(name)
    return [label for label, run in runs.items() if short_name(run.activation) == short_name(name)]


def _pairs(setup: Setup, results: Results) -> Iterator[Comparison]:
    """Yields each activation against the baseline of its own scale and attention, and then the study's extra pairs."""
    sides, baseline = results.sides[setup], results.baselines[setup]
    pairs = []
    if baseline is not None:
        pairs = [(label, usual_partner(label, baseline, sides)) for label in sides if label != baseline]
    yield from (Comparison(setup, *pair) for pair in pairs)
    for extra in results.plan.comparisons:
        names = extra.activation, extra.against
        if any(f"{TUNE}=" in name and name not in sides for name in names):  # the pair is about fine-tuned models
            continue
        label, against = (results.find(name, setup) for name in names)
        if label and against and label != against and (label, against) not in pairs and (against, label) not in pairs:
            pairs.append((label, against))
            yield Comparison(setup, label, against, role="extra")


def _as_planned(comparison: Comparison, results: Results) -> Comparison:
    """Sets the comparison's scale, its planned seeds, and its family for Holm's correction.

    A pre-registered claim is its own family. Otherwise there is one family per model and metric, separately for
    unscaled and scale-matched comparisons. Downstream results never share a family with the pre-training loss. A mean
    over tasks is corrected separately from the individual tasks, because it would only repeat their tests.
    """
    setup = comparison.setup
    runs = [run_of(results.sides[setup][label]) for label in (comparison.activation, comparison.against)]
    scale: Scale = "as written"
    if any(is_scaled(run.recipe.model) for run in runs):
        scale = "itself" if without_scale(comparison.activation) == comparison.against else "matched"
    family: Hashable = (setup, scale)
    if not setup.is_pretraining and not setup.tasks:
        family = (setup.model, setup.metric, setup.kind == "validation", scale)
    claim = _preregistered_claim(comparison, results)
    seeds, baseline_seeds = (_planned_seeds(run, results.plan) for run in runs)
    n_planned = 0 if results.is_complete else len(seeds & baseline_seeds)
    return replace(
        comparison,
        family=claim or family,
        scale=scale,
        is_preregistered=bool(claim),
        is_early=runs[0].recipe.name in results.plan.first_looks.values(),
        planned_seeds=n_planned,
    )


def _preregistered_claim(comparison: Comparison, results: Results) -> Claim | None:
    plan = results.plan
    for claim in plan.claims:
        if results.is_about(claim, comparison) and preregistered_at(claim, plan.statements) is not None:
            means = [mean for mean in plan.means if mean.is_claimed_by(claim)]
            if not any(results.absent_tasks(mean, claim.quantity) for mean in means):  # else it is another mean
                return claim
    return None


def _planned_seeds(run: Run, plan: StudyPlan) -> set[int]:
    key = run.recipe.name, activation_label(run.recipe.model)
    return {seed for each in plan.planned_runs if (each.model, each.activation) == key for seed in each.seeds}


def _to_come(planned: Sequence[Comparison], results: Results) -> dict[Hashable, int]:
    """Returns how many comparisons each family may still gain from pre-training runs that have not ended."""
    if results.is_complete:
        return {}
    ended = set()
    for run in results.runs:
        if run.kind == "pretrain" and run.status in ("finished", "failed"):
            ended.add((run.recipe.name, activation_label(run.recipe.model), run.seed))
    pending: list[PlannedRuns] = []
    for runs in results.plan.planned_runs:
        if any((runs.model, runs.activation, seed) not in ended for seed in runs.seeds):
            pending.append(runs)
    to_come: dict[Hashable, int] = {}
    for each in planned:
        if isinstance(each.family, Claim):
            pair = each.activation, each.against
            models = {runs.model for runs in results.plan.planned_runs if runs.activation == each.activation}
            models &= {runs.model for runs in pending if runs.activation in pair}
            to_come[each.family] = 0 if each.family.model else len(models)
        else:
            kind = results.first_run(each.setup).recipe.name, each.scale != "as written"
            labels = {runs.activation for runs in pending if (runs.model, runs.is_matched) == kind}
            extra = [pair for pair in results.plan.comparisons if labels & {pair.activation, pair.against}]
            to_come[each.family] = len(labels) + len(extra)
    return to_come


def _controls(results: Results) -> dict[Setup, list[Comparison]]:
    """Compares each set-up's controls with its baseline, each without correction for multiple comparisons.

    A study's `controls` name one per model. Without that, the controls on a task are the models that have only the
    baseline. Those are shown, but never rule out a verdict.
    """

    def measurement(setup: Setup) -> Hashable:
        heading = setup.suite and setup.suite.heading
        data = None if setup.tasks else results.first_run(setup).info["data"]["hash"]  # means are matched task by task
        return setup.metric, setup.task, setup.kind, heading, data

    controls = {}
    for alike in grouped(results.sides, measurement).values():
        for setup in alike:
            if named := results.plan.controls.get(results.first_run(setup).recipe.name):
                candidates = [other for other in alike if results.first_run(other).recipe.name == named]
                controls[setup] = [_against_control(setup, _most_alike(setup, candidates, results), named, results)]
            elif setup.suite:
                others = [other for other in alike if _serves_as_control(other, setup, results)]
                others.sort(key=lambda other: -_tokens(other, results))
                controls[setup] = [
                    _against_control(setup, other, other.suite.model, results) for other in others if other.suite
                ]
    return controls


def _serves_as_control(other: Setup, setup: Setup, results: Results) -> bool:
    """Whether `other` has only the baseline, while `setup` compares activations or was pre-trained for longer."""
    if list(results.sides[other]) != [results.baselines[other]] or results.baselines[setup] is None:
        return False
    return len(results.sides[setup]) > 1 or _tokens(other, results) < _tokens(setup, results)


def _tokens(setup: Setup, results: Results) -> int:
    run = results.first_run(setup).pretraining
    return run.summary.get("tokens", 0) if run.is_finished else 0


def _most_alike(setup: Setup, candidates: Sequence[Setup], results: Results) -> Setup | None:
    """Returns the candidate that differs from the set-up in the fewest keys, so that each width has its own control."""
    own = run_setup(results.first_run(setup))
    return min(candidates, key=lambda other: len(changes(own, run_setup(results.first_run(other)))), default=None)


def _against_control(setup: Setup, control: Setup | None, name: str, results: Results) -> Comparison:
    """Compares the control's baseline, under the control's `name`, with the set-up's baseline."""
    against = results.baselines[setup] or results.baseline_name(setup)
    label = results.find(results.baseline_name(setup), control) if control else None
    observations = list(results.sides[setup].get(against, ()))
    if control and label:
        # The control may have more tasks than the model, as when one has failed for every activation.
        measured = {_data_of(each) for each in observations}
        for each in results.sides[control][label]:
            if each.status != "finished" or _data_of(each) in measured:
                observations.append(replace(each, setup=setup, activation=name))
    # A control is meant to differ from its model in how it was trained.
    observations = [replace(each, parameters=None, conditions={}) for each in observations]
    (comparison,) = compare(observations, [Comparison(setup, name, against, role="control")], results.plan.margin)
    return comparison


def _data_of(observation: Observation) -> tuple[str, str]:
    return observation.task, run_of([observation]).info["data"]["hash"]
