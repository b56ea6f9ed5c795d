"""A random permutation that is computed one position at a time, for datasets too large to store a permutation of."""

import hashlib

ROUNDS = 6


def shuffled_index(index: int, n: int, *key: object) -> int:
    """Returns element `index` of a permutation of range(n) that depends only on `key`.

    A Feistel network permutes range(2**b), where b is the smallest even number with 2**b >= n. It is applied repeatedly
    until the result is below n (cycle walking), which takes fewer than four applications on average.
    """
    half_bits = ((n - 1).bit_length() + 1) // 2
    mask, prefix = (1 << half_bits) - 1, "/".join(map(str, key))
    while True:
        left, right = index >> half_bits, index & mask
        for number in range(ROUNDS):
            digest = hashlib.blake2b(f"{prefix}/{number}/{right}".encode(), digest_size=8).digest()
            left, right = right, left ^ (int.from_bytes(digest, "little") & mask)
        index = left << half_bits | right
        if index < n:
            return index


class Computed:
    """An endless order of n samples, reshuffled every epoch, in constant memory."""

    def __init__(self, n: int, *key: object):
        self._n, self._key = n, key

    def at(self, position: int) -> tuple[int, int]:
        """Returns the epoch and the sample at a position in the order."""
        epoch, index = divmod(position, self._n)
        return epoch, shuffled_index(index, self._n, "order", *self._key, epoch)
