"""Reproducible random numbers: one generator per purpose, seeded by a key."""

import hashlib
from collections.abc import Iterable, Iterator

import numpy as np


def keyed_generator(*key: object) -> np.random.Generator:
    """A generator that depends on `key` alone: the same key gives the same numbers, in any process, at any time."""
    return np.random.Generator(np.random.Philox(key=_philox_key(key)))


def keyed_generators(keys: Iterable[tuple[object, ...]]) -> Iterator[np.random.Generator]:
    """Yields `keyed_generator(*key)` for each key, several times as fast. Each is valid until the next is yielded."""
    generator = keyed_generator()
    unused = generator.bit_generator.state
    for key in keys:
        unused["state"]["key"] = _philox_key(key)
        generator.bit_generator.state = unused
        yield generator


def _philox_key(key: tuple[object, ...]) -> np.ndarray:
    digest = hashlib.blake2b("/".join(map(str, key)).encode(), digest_size=16).digest()
    return np.frombuffer(digest, "<u8")
