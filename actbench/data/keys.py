"""Reproducible random numbers: one generator per purpose, seeded by a key."""

import hashlib
import struct
from collections.abc import Iterable, Iterator

import numpy as np


def keyed_generator(*key: object) -> np.random.Generator:
    """A generator that depends on `key` alone: the same key gives the same numbers, in any process, at any time."""
    return np.random.Generator(np.random.Philox(key=np.array(_philox_key(key), dtype=np.uint64)))


def keyed_generators(keys: Iterable[tuple[object, ...]]) -> Iterator[np.random.Generator]:
    """Yields the equivalent of `keyed_generator(*key)` for each key, several times faster.

    One generator object is reseeded, so each result is valid only until the next is yielded.
    """
    generator = keyed_generator()
    fresh_state = dict(generator.bit_generator.state)
    # NumPy reads a state element by element, which is faster from a list than from an array.
    fresh_state["state"]["counter"] = fresh_state["state"]["counter"].tolist()
    fresh_state["buffer"] = fresh_state["buffer"].tolist()
    for key in keys:
        fresh_state["state"]["key"] = _philox_key(key)
        generator.bit_generator.state = fresh_state
        yield generator


def _philox_key(key: tuple[object, ...]) -> tuple[int, ...]:
    digest = hashlib.blake2b("/".join(map(str, key)).encode(), digest_size=16).digest()
    return struct.unpack("<2Q", digest)
