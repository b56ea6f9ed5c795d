"""Warnings that are given before fine-tuning starts, while the user can still change the settings."""

from actbench.evaluation.load import recipe_of
from actbench.evaluation.predict import encode_examples
from actbench.evaluation.task_warnings import report_cuts, warn_of_texts
from actbench.messages import Once, filtered
from actbench.training.activation_checks import check_activations
from actbench.training.finetuning.plan import FinetunePlan


class Warnings:
    """Logs the warnings for each plan in a series, without repeating any."""

    def __init__(self) -> None:
        self._once = Once()
        self._examined: set[tuple[str, str, int]] = set()  # parent, task and length

    def __call__(self, plan: FinetunePlan) -> None:
        with filtered(self._once):
            check_activations(recipe_of(plan.parent))
            # Each seed samples different training examples, so the counts vary. Only the first seed's are reported.
            key = (plan.parent.id, plan.data.task.name, plan.settings.length)
            if key not in self._examined:
                self._examined.add(key)
                _warn_of_examples(plan)


def _warn_of_examples(plan: FinetunePlan) -> None:
    name = plan.data.task.name
    first_set, examples = next(iter(plan.data.evaluation.items()))
    train, _ = plan.train_and_selection()
    sets = {"training": train, **plan.data.evaluation}
    encoded = {set_name: encode_examples(plan.parent, plan.settings, rows) for set_name, rows in sets.items()}
    warn_of_texts(name, plan.parent, examples, encoded[first_set])
    report_cuts(name, plan.parent, plan.settings, encoded)
