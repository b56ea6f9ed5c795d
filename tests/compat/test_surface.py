"""All that a release has offered is still there, so a script that was written against it keeps working."""

import pytest

from support import surface

RELEASED = surface.released()


def lost(released, today):
    """What is gone of each subject."""
    missing = dict.fromkeys(released.keys() - today.keys(), "all")
    for subject in released.keys() & today.keys():
        if words := [word for word in released[subject] if word not in today[subject]]:
            missing[subject] = words
    return missing


@pytest.mark.parametrize(
    ("part", "today"), [("options", surface.options), ("keys", surface.keys), ("built in", surface.built_in)]
)
def test_nothing_that_users_type_is_gone(part, today):
    assert lost(RELEASED[part], today()) == {}


def test_public_names_can_be_imported_and_take_their_parameters():
    today = {name: surface.parameters(surface.imported(name)) for name in RELEASED["parameters"]}
    assert lost(RELEASED["parameters"], today) == {}


def test_arguments_that_are_given_by_position_keep_their_meaning():
    for name, order in RELEASED["positions"].items():
        assert surface.parameters(surface.imported(name), by_position=True)[: len(order)] == order, name
