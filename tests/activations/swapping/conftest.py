import pytest

from actbench.activations import whitening


@pytest.fixture(autouse=True)
def fewer_probes(monkeypatch):
    """These tests whiten some hundred layers, which would take most of their time."""
    monkeypatch.setattr(whitening, "PROBES", 16)
