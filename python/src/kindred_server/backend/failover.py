"""When the follower leaves a node that answers, but whose revocations are stale."""

from math import inf

from ..checks.clock import Clock
from ..errors import BackendError
from ..fields import Object

AGE_MS_MAX = 5_000
STAY_MS_MIN = 5_000
STAY_MS_MAX = 64 * STAY_MS_MIN


class Failover:
    """A node without contact to any shard is left at once, and one that lacks only some shards after a minimum stay.

    As in the Rust client, that stay doubles with each move that does not help. The shard itself is then down, and each
    move delays the revocations of the other shards.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._arrived_ms = clock.monotonic_ms()
        self._stay_ms = STAY_MS_MIN
        # The ages of the least and the most current shard. That of a shard that has not reported is infinite.
        self._oldest_ms = self._newest_ms = inf

    @property
    def has_contact(self) -> bool:
        return self._newest_ms <= AGE_MS_MAX

    def arrive(self) -> None:
        self._arrived_ms = self._clock.monotonic_ms()

    def observe(self, checkpoint: Object) -> None:
        sync = checkpoint.get("sync")
        contact = sync or checkpoint.get("partial_sync")
        self._oldest_ms = sync["oldest_age_ms"] if sync else inf
        self._newest_ms = contact["newest_age_ms"] if contact else inf
        if self._oldest_ms <= AGE_MS_MAX:
            self._stay_ms = STAY_MS_MIN

    def raise_if_due(self) -> None:
        if AGE_MS_MAX < self._newest_ms < inf:
            raise _stale("any shard")
        if self._oldest_ms > AGE_MS_MAX and self._clock.monotonic_ms() - self._arrived_ms > self._stay_ms:
            self._stay_ms = min(2 * self._stay_ms, STAY_MS_MAX)
            raise _stale("at least one shard")


def _stale(shards: str) -> BackendError:
    message = f"the node has no current revocations of {shards}; check that it reaches the rest of the cluster"
    return BackendError("SHARD_UNAVAILABLE", message, retryable=True)
