"""A signal is never lost, whatever training was doing when it came."""

import contextlib
import signal

import pytest

from actbench.errors import Interrupted
from actbench.training.runtime.signals import Stop, interruptible, stoppable


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1])
@pytest.mark.parametrize("listening", [stoppable, interruptible])
def test_a_signal_interrupts_with_its_exit_code(listening, number):
    """Even inside code that catches every Exception, as a hub's client does."""
    former = signal.getsignal(number)
    with pytest.raises(Interrupted, match="stopped here") as caught, listening("stopped here"):
        with contextlib.suppress(Exception):
            signal.raise_signal(number)
        assert listening is stoppable, "went on"
    assert caught.value.exit_code == 128 + number
    assert signal.getsignal(number) is former


@pytest.mark.parametrize("numbers", [[signal.SIGTERM] * 3, [signal.SIGTERM, signal.SIGINT, signal.SIGINT]])
def test_a_signal_that_is_repeated_or_passed_on_is_one(numbers):
    with pytest.raises(Interrupted) as caught, stoppable("stopped"):
        for number in numbers:
            signal.raise_signal(number)
    assert caught.value.exit_code == 143


def test_ray_repeats_ctrl_c(monkeypatch):
    monkeypatch.setattr(Stop, "repeats", True)
    monkeypatch.setattr("actbench.training.runtime.signals.SAME_S", -1)
    with pytest.raises(Interrupted), stoppable("stopped") as stop:
        for _ in range(3):
            signal.raise_signal(signal.SIGINT)
        assert stop.number == signal.SIGINT


@pytest.mark.parametrize("listening", [interruptible, stoppable])
def test_a_signal_that_is_ignored_stays_so(listening):
    """As SIGHUP is under nohup."""
    former = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with listening("stopped"):
            signal.raise_signal(signal.SIGHUP)
    finally:
        signal.signal(signal.SIGHUP, former)
