"""Bad input, damaged files and a full disk."""

import resource
from contextlib import contextmanager

import pytest

from actbench.errors import BadInput


def refusal(call, *arguments, **options):
    """Returns the message of the BadInput that the call raises."""
    with pytest.raises(BadInput) as caught:
        call(*arguments, **options)
    return str(caught.value)


def flip_a_bit(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 64
    path.write_bytes(content)


@contextmanager
def full_disk(free_bytes):
    """A limit on the size of files simulates it."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (free_bytes, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


def silent(message):
    """Discards a message."""
