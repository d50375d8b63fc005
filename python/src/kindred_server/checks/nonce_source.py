"""The time and the keys of DPoP nonces. Both come from the cluster, so that the processes of an app agree."""

from ..fields import Object, items, unsigned
from .clock import Clock
from .nonces import NONCE_TTL_MS, derive_key

# How far the clock of nonces may be from the node's before it is set. Smaller differences are network delay.
CLOCK_TOLERANCE_MS = 1_000
# The largest step of that clock after which no expired proof can be used again.
CLOCK_STEP_MS_MAX = 60_000


class NonceSource:
    def __init__(self, clock: Clock) -> None:
        # The first issues nonces.
        self.keys: list[bytes] = []
        self._clock = clock
        # When each key was last in a checkpoint. A removed one stays until its nonces have expired.
        self._seen_ms: dict[bytes, int] = {}
        self._offset_ms = clock.wall_ms() - clock.monotonic_ms()
        self._large_steps_ms = 0

    def now_ms(self) -> int:
        return self._clock.monotonic_ms() + self._offset_ms

    def to_cache_ms(self, time_ms: int) -> int:
        """Converts a time for the replay cache.

        That follows small steps of the clock, so that a dropped proof stays below its floor. It ignores large ones,
        which would leave the floor in the future.
        """
        return time_ms - self._large_steps_ms

    def apply(self, checkpoint: Object) -> None:
        now_ms = self._clock.monotonic_ms()
        step_ms = unsigned(checkpoint, "now_ms") - self.now_ms()
        if abs(step_ms) > CLOCK_TOLERANCE_MS:
            self._offset_ms += step_ms
        if abs(step_ms) > CLOCK_STEP_MS_MAX:
            self._large_steps_ms += step_ms
        secrets = items(checkpoint, "nonce_keys", str) if "nonce_keys" in checkpoint else []
        current = {derive_key(bytes.fromhex(secret)): now_ms for secret in secrets}
        recent = {key: seen_ms for key, seen_ms in self._seen_ms.items() if now_ms - seen_ms <= NONCE_TTL_MS}
        self._seen_ms = recent | current
        self.keys = list(current | recent)
