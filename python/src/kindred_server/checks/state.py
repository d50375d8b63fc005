"""What this process knows about the cluster, and the verdict on a token."""

import asyncio
import re
from contextlib import suppress
from math import inf

from ..fields import Object, field, items, optional, unsigned
from .clock import Clock
from .floors import Floors
from .nonce_source import NonceSource
from .revocations import Revocations
from .token import KeySet, parse_subject
from .verdict import Refusal, Session, bad_token, undetermined
from .watchers import Watchers

FAIL_STATIC_MS = 24 * 3_600_000
KEYS_CURRENT_MS = 30_000
LEEWAY_S = 60
# The longest wait for the end of a lifetime, after which the node's clock is read again.
LIFETIME_WAIT_MS_MAX = 10_000
# A reason becomes a header and the reason of a close frame.
_REASON = re.compile("[A-Z0-9_]{1,64}")


class State:
    """Times are milliseconds on the monotonic clock."""

    def __init__(self, clock: Clock, enforces_locks: bool = True) -> None:
        self.clock = clock
        self.nonce_source = NonceSource(clock)
        self._keys = KeySet("", {})
        # Every new stream repeats the keys, and that must not empty their cache.
        self._keys_line: Object = {}
        self._revocations = Revocations()
        self._enforces_locks = enforces_locks
        # The epochs of accounts, and the key generations of sessions.
        self._account_floors = Floors()
        self._key_floors = Floors()
        # The times up to which the least and the most current shard's revocations are complete.
        self._complete_ms = -inf
        self._last_contact_ms = -inf
        # The first of these for single regions, until all shards have reported.
        self._region_complete_ms: dict[str, float] = {}
        # How long after the last contact sessions are accepted.
        self._trust_ms = FAIL_STATIC_MS
        # The nodes' wall clock minus the monotonic clock.
        self._wall_offset_ms = 0
        self._session_watchers = Watchers()
        self._account_watchers = Watchers()

    @property
    def is_ready(self) -> bool:
        return bool(self._keys.keys) and self._trust_left_ms() > 0

    @property
    def age_ms(self) -> int | None:
        """The age of the least current revocations in use."""
        complete_ms = min(self._region_complete_ms.values(), default=self._complete_ms)
        return round(self.clock.monotonic_ms() - complete_ms) if complete_ms > -inf else None

    def apply(self, line: Object) -> None:
        """Applies a line of /v1/follow. Raises ValueError if a line of a known type lacks a field."""
        now_ms = self.clock.monotonic_ms()
        match line.get("type"):
            case "keys" if line != self._keys_line:
                keys = KeySet.parse(line)
                if keys.keys:
                    self._keys, self._keys_line = keys, line
                    self._session_watchers.notify_all()
            case "revoked":
                for entry in items(line, "sessions", dict):
                    session, reason = field(entry, "id", str), field(entry, "reason", str)
                    reason = reason if _REASON.fullmatch(reason) else ""
                    self._revocations.revoke(session, reason, now_ms + unsigned(entry, "keep_ms"))
                    self._session_watchers.notify(session)
            case "suspended":
                for entry in items(line, "sessions", dict):
                    session = field(entry, "id", str)
                    self._revocations.suspend(session, field(line, "source", int), now_ms + unsigned(entry, "keep_ms"))
                    self._session_watchers.notify(session)
            case "token_floors":
                for entry in items(line, "accounts", dict):
                    if self._enforces_locks or not field(entry, "lock", bool):
                        account = parse_subject(field(entry, "sub", str))
                        until_ms = now_ms + unsigned(entry, "keep_ms")
                        self._account_floors.add(account, unsigned(entry, "auth_epoch"), until_ms)
                        self._account_watchers.notify(account)
            case "key_floors":
                for entry in items(line, "sessions", dict):
                    session = field(entry, "id", str)
                    until_ms = now_ms + unsigned(entry, "keep_ms")
                    self._key_floors.add(session, unsigned(entry, "key_generation"), until_ms)
                    self._session_watchers.notify(session)
            case "checkpoint":
                self._wall_offset_ms = unsigned(line, "now_ms") - now_ms
                self.nonce_source.apply(line)
                if (sync := optional(line, "sync", dict)) is not None:
                    self._complete_ms = max(self._complete_ms, self._record_contact(sync, now_ms))
                    self._region_complete_ms.clear()
                elif (sync := optional(line, "partial_sync", dict)) is not None:
                    self._record_regions(items(sync, "regions", str), self._record_contact(sync, now_ms))
                self._revocations.expire(now_ms)
                self._account_floors.expire(now_ms)
                self._key_floors.expire(now_ms)

    def distrust(self, trust_ms: int) -> None:
        """Shortens the fail-static period until the next checkpoint, because the cluster is up and ends sessions."""
        self._trust_ms = min(self._trust_ms, trust_ms)
        self._session_watchers.notify_all()

    def check(self, token: str, holder: str | None) -> Session:
        """Returns the token's session or raises Refusal. If `holder` is given, the token must be bound to that key."""
        now_ms = self.clock.monotonic_ms()
        claims = self._keys.verify(token)
        if claims is None:
            are_keys_current = self.is_ready and now_ms - self._last_contact_ms <= KEYS_CURRENT_MS
            raise bad_token("TOKEN_KEY") if are_keys_current else undetermined()
        if holder not in (None, claims.holder):
            raise bad_token("TOKEN_HOLDER")
        if refusal := self.refusal(claims.session):
            raise refusal
        complete_ms = self._region_complete_ms.get(claims.region, self._complete_ms)
        if complete_ms == -inf:
            raise undetermined(f"the revocations of region {claims.region} are missing")
        # A token is stale only if it had expired while its home shard could still renew it. That shard is unknown here,
        # so the least current one counts.
        synced_ms = max(complete_ms, now_ms - FAIL_STATIC_MS) + self._wall_offset_ms
        if synced_ms >= (claims.expires_s + LEEWAY_S) * 1000:
            raise bad_token("TOKEN_EXPIRED")
        return claims.session

    def refusal(self, session: Session) -> Refusal | None:
        """Why a session is not accepted now. A stream or socket may outlive the `exp` of its token, so that is ignored.

        Any thread may call this.
        """
        if refusal := self._revocations.refusal(session.id, self.clock.monotonic_ms()):
            return refusal
        if self._lifetime_left_ms(session) <= 0:
            return bad_token("TOKEN_EXPIRED")
        if self._trust_left_ms() <= 0:
            return undetermined()
        if session.signing_key is not None and session.signing_key not in self._keys.keys:
            return bad_token("TOKEN_KEY")
        if session.key_generation < self._key_floors.of(session.id):
            return bad_token("TOKEN_ROTATED")
        return bad_token("TOKEN_EPOCH") if session.auth_epoch < self._account_floors.of(session.account) else None

    async def until_refused(self, session: Session) -> Refusal:
        changed = asyncio.Event()
        with self._session_watchers.watch(session.id, changed), self._account_watchers.watch(session.account, changed):
            while (refusal := self.refusal(session)) is None:
                changed.clear()
                wait_ms = self._trust_left_ms()
                if session.ends_at_s is not None:
                    wait_ms = min(wait_ms, self._lifetime_left_ms(session), LIFETIME_WAIT_MS_MAX)
                with suppress(TimeoutError):
                    async with asyncio.timeout(wait_ms / 1000):
                        await changed.wait()
        return refusal

    def _lifetime_left_ms(self, session: Session) -> float:
        """By the node's clock, which is estimated during an outage."""
        if session.ends_at_s is None:
            return inf
        return session.ends_at_s * 1000 - (self.clock.monotonic_ms() + self._wall_offset_ms)

    def _record_contact(self, sync: Object, now_ms: int) -> int:
        """Returns the time up to which the revocations that `sync` covers are complete."""
        complete_ms = now_ms - unsigned(sync, "oldest_age_ms")
        self._last_contact_ms = max(self._last_contact_ms, now_ms - unsigned(sync, "newest_age_ms"))
        self._trust_ms = FAIL_STATIC_MS
        return complete_ms

    def _record_regions(self, regions: list[str], complete_ms: int) -> None:
        if self._complete_ms == -inf:
            for region in regions:
                self._region_complete_ms[region] = max(self._region_complete_ms.get(region, -inf), complete_ms)

    def _trust_left_ms(self) -> float:
        return self._last_contact_ms + self._trust_ms - self.clock.monotonic_ms()
