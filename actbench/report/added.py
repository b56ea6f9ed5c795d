"""What a report says first of a user's own functions: how each has done, and which file it is from."""

from collections.abc import Collection, Iterator, Mapping, Sequence

from actbench.analysis.claims import Claim, evidence
from actbench.analysis.cohorts import grouped
from actbench.analysis.comparisons import ComparisonSet
from actbench.analysis.quantities import BETTER
from actbench.report.quantities import measured


def claims_on_added(added: Collection[str], stated: Sequence[Claim], family: ComparisonSet) -> Iterator[Claim]:
    """Asks of each added function what the study's first claim on each model asks of its own, or else for its loss."""
    questions = [claim for claim in stated if claim.about == "result" and claim.quantity in BETTER]
    if not questions:
        models = dict.fromkeys(each.cohort.name for each in family.pretraining if not each.is_first_look)
        questions = [Claim(text="the loss", activation="", model=model) for model in models]
    firsts = [claims[0] for claims in grouped(questions, lambda claim: claim.model).values()]
    labels = dict.fromkeys(variant.label for cohort in family.cohorts for variant in cohort.variants)
    for label in labels:
        if label.partition(" #")[0] not in added:  # a namesake's label ends in a hash
            continue
        for question in firsts:
            about = {"activation": label, "against": None, "direction": None, "margin": 0.0, "paper": ""}
            claim = question.model_copy(update=about)
            if partners := [each.partner.label for each in evidence(claim, family) if each.partner]:
                where = f", in {claim.model}" if len(firsts) > 1 else ""
                text = f"{label} beats {partners[0]} in the {measured(claim.quantity, claim.task)}{where}"
                yield claim.model_copy(update={"text": text})


def namesake_notes(family: ComparisonSet, files: Mapping[str, str]) -> list[str]:
    """Says which file each label stands for, where two files have a function of one name."""
    namesakes = [variant for cohort in family.cohorts for variant in cohort.variants if variant.has_namesake]
    known = [variant for variant in namesakes if variant.first.activation in files]
    return list(dict.fromkeys(f"{variant.label} is {files[variant.first.activation]}." for variant in known))
