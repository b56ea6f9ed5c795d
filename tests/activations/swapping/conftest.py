import pytest

from actbench.activations import whitening
from actbench.activations.swapping import bypass


@pytest.fixture(autouse=True)
def fewer_probes(monkeypatch):
    """These tests whiten some hundred layers, which would take most of their time."""
    monkeypatch.setattr(whitening, "PROBES", 16)


@pytest.fixture(autouse=True)
def no_compiled_calls(monkeypatch):
    """What an earlier test has compiled would switch off the check for skipped activations."""
    monkeypatch.setattr(bypass, "_COMPILED", set())
