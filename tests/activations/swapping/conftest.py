import warnings

import pytest

from actbench.activations import whitening
from actbench.activations.swapping import bypass


@pytest.fixture(autouse=True)
def fewer_probes(monkeypatch):
    """These tests whiten some hundred layers, which would take most of their time."""
    monkeypatch.setattr(whitening, "PROBES", 16)


@pytest.fixture(autouse=True)
def no_false_alarm(monkeypatch):
    """A model that is said to skip its activation fails any test that does not expect that."""
    monkeypatch.setattr(bypass, "_COMPILED", set())
    warnings.filterwarnings("error", ".*ran without calling")
