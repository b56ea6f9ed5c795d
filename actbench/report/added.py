"""The opening of a report on functions added with `--add`: their verdicts, and the files that define them."""

from collections.abc import Collection, Iterator, Mapping, Sequence

from actbench.analysis.claims import Claim, evidence
from actbench.analysis.cohorts import grouped
from actbench.analysis.comparisons import ComparisonSet
from actbench.analysis.quantities import BETTER
from actbench.report.quantities import measured


def claims_on_added(added: Collection[str], stated: Sequence[Claim], comparison_set: ComparisonSet) -> Iterator[Claim]:
    """Yields a claim for each added function and model.

    Each is a copy of the study's first claim on that model's results, with the added function as its activation. If the
    study has no such claims, the claims are about the validation loss.
    """
    questions = [claim for claim in stated if claim.about == "result" and claim.quantity in BETTER]
    if not questions:
        models = dict.fromkeys(each.cohort.name for each in comparison_set.pretraining if not each.is_short_run)
        questions = [Claim(text="the loss", activation="", model=model) for model in models]
    first_claims = [claims[0] for claims in grouped(questions, lambda claim: claim.model).values()]
    labels = dict.fromkeys(variant.label for cohort in comparison_set.cohorts for variant in cohort.variants)
    for label in labels:
        if label.partition(" #")[0] not in added:  # functions that share a name have a hash in their labels
            continue
        for question in first_claims:
            about = {"activation": label, "against": None, "direction": None, "margin": 0.0, "paper": ""}
            claim = question.model_copy(update=about)
            if baselines := [each.partner.label for each in evidence(claim, comparison_set) if each.partner]:
                where = f", in {claim.model}" if len(first_claims) > 1 else ""
                text = f"{label} beats {baselines[0]} in the {measured(claim.quantity, claim.task)}{where}"
                yield claim.model_copy(update={"text": text})


def namesake_notes(comparison_set: ComparisonSet, files: Mapping[str, str]) -> list[str]:
    """For functions that share a name, returns notes that say which file each label refers to."""
    namesakes = [variant for cohort in comparison_set.cohorts for variant in cohort.variants if variant.has_namesake]
    known = [variant for variant in namesakes if variant.first.activation in files]
    return list(dict.fromkeys(f"{variant.label} is {files[variant.first.activation]}." for variant in known))
