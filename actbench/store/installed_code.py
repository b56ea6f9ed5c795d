"""Checks that an activation from an installed package has not changed since training. Runs keep no copy of packages."""

from actbench.activations.custom.sources import installed_hash, is_updated
from actbench.config.placement import placement, short_name, with_copied_files
from actbench.errors import BadInput, Problem
from actbench.store.atomic import write_text
from actbench.store.run import Run

ACCEPTED = ".updated-code-accepted"  # in a run's folder: the hashes of updated code that the user has accepted


def check_installed_code(run: Run) -> None:
    """Raises BadInput if a package's activation has changed since the run, unless the user has accepted that."""
    file = run.folder / ACCEPTED
    accepted = file.read_text(encoding="utf-8").split() if file.exists() else []
    for name in _updated_activations(run):
        if installed_hash(name) not in accepted:
            message = f"the installed code of {short_name(name)} has changed since {run.id} was trained"
            accept = f"actbench runs trust --updated-code {run.folder}"
            raise BadInput(Problem(message, hint=f"install that version again; if it computes the same: {accept}"))


def accept_installed_code(run: Run) -> None:
    """Lets the run load with the code that is installed now. A later update is refused again."""
    hashes = map(installed_hash, _updated_activations(run))
    write_text(run.folder / ACCEPTED, "\n".join(hashes))


def _updated_activations(run: Run) -> list[str]:
    code = run.info.get("code")
    if not code:  # all are built in
        return []
    placed = placement(with_copied_files(run.recipe, run.file).model)
    return sorted({spec.name for slot, spec in placed.items() if is_updated(spec.name, code.get(slot, ""))})
