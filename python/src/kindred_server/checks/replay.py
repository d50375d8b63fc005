"""The proofs that were already used (RFC 9449 §11.1).

Every accepted proof is either in the cache or older than the floor, and both are refused. Dropping a proof raises the
floor, so a full cache shortens the lifetime of nonces and never permits a replay.
"""

import hashlib
import heapq
import threading
from math import inf

from .nonces import NONCE_TTL_MS
from .verdict import bad_proof, undetermined

# A proof takes about 200 bytes.
PROOFS_MAX = 200_000
# The shortest lifetime under load. A device needs this long to fetch a nonce and use it.
LIFETIME_MS_MIN = 10_000
# More than one, so that the cache shrinks after a burst; few, so that no request pays for the whole burst.
_EXPIRIES_PER_INSERT = 8


def proof_id_of(holder: str, jti: str) -> bytes:
    """The id covers the key, so that no device can use up another's `jti`. The Node package computes the same."""
    return hashlib.sha256(f"{holder}.{jti}".encode()).digest()[:16]


class ReplayCache:
    def __init__(self, capacity: int = PROOFS_MAX) -> None:
        self._lock = threading.Lock()
        self._floor_ms = -inf
        self._capacity = capacity
        self._ids: set[bytes] = set()
        self._oldest_first: list[tuple[int, bytes]] = []

    def insert(self, proof_id: bytes, issued_ms: int, now_ms: int) -> None:
        """Records the use of a proof, and raises Refusal unless it is the first. Any thread may call this."""
        with self._lock:
            self._insert(proof_id, issued_ms, now_ms)

    def _insert(self, proof_id: bytes, issued_ms: int, now_ms: int) -> None:
        for _ in range(_EXPIRIES_PER_INSERT):
            self._drop_oldest_before(now_ms - NONCE_TTL_MS)
        if proof_id in self._ids:
            raise bad_proof("DPOP_REPLAYED")
        if issued_ms < self._floor_ms:
            raise bad_proof("DPOP_NONCE_STALE")
        if len(self._ids) >= self._capacity:
            self._drop_oldest_before(now_ms - LIFETIME_MS_MIN)
        if len(self._ids) >= self._capacity:
            raise undetermined("the DPoP replay cache is full")
        self._ids.add(proof_id)
        heapq.heappush(self._oldest_first, (issued_ms, proof_id))

    def _drop_oldest_before(self, limit_ms: int) -> None:
        if self._oldest_first and self._oldest_first[0][0] < limit_ms:
            issued_ms, proof_id = heapq.heappop(self._oldest_first)
            self._ids.remove(proof_id)
            self._floor_ms = max(self._floor_ms, issued_ms + 1)
