"""The accounts whose earlier tokens must be renewed, after a lock or a sign-out that follows a restore."""

from ..fields import Object, field, unsigned
from .token import parse_subject
from .verdict import Refusal, Session, bad_token

_SWEEP_INTERVAL_MS = 600_000


class TokenFloors:
    """Times are milliseconds on the monotonic clock."""

    def __init__(self, enforces_locks: bool) -> None:
        self._enforces_locks = enforces_locks
        # The lowest epoch to accept, and the time until which that is kept.
        self._floors: dict[str, tuple[int, int]] = {}
        self._sweep_at_ms = 0

    def add(self, entry: Object, now_ms: int) -> None:
        if self._enforces_locks or not field(entry, "lock", bool):
            account = parse_subject(field(entry, "sub", str))
            epoch, until_ms = self._floors.get(account, (0, 0))
            until_ms = max(until_ms, now_ms + unsigned(entry, "keep_ms"))
            self._floors[account] = max(epoch, unsigned(entry, "auth_epoch")), until_ms

    def refusal(self, session: Session) -> Refusal | None:
        floor = self._floors.get(session.account)
        return bad_token("TOKEN_EPOCH") if floor and session.auth_epoch < floor[0] else None

    def expire(self, now_ms: int) -> None:
        if now_ms >= self._sweep_at_ms:
            self._sweep_at_ms = now_ms + _SWEEP_INTERVAL_MS
            self._floors = {account: floor for account, floor in self._floors.items() if floor[1] > now_ms}
