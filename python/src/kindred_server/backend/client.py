"""The calls of the backend API."""

import dataclasses
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TypeVar

from ..errors import BackendError
from ..events import Device, EventSession
from ..fields import Object, field, items, optional
from .event_stream import EventStream
from .nodes import Nodes, Trust, is_unsent, not_kindred

T = TypeVar("T")


@dataclass(frozen=True)
class SessionInfo(EventSession):
    """A live session. Times are milliseconds since the Unix epoch."""

    linked_at_ms: int
    last_seen_at_ms: int


@dataclass(frozen=True)
class RecoveryInfo(Device):
    """A new device's request to replace the primary without its key."""

    id: str
    end_companions: bool
    started_at_ms: int
    ready_in_ms: int
    """The rest of the waiting period."""


@dataclass(frozen=True)
class SessionList:
    locked: bool
    sessions: list[SessionInfo]
    recovery: RecoveryInfo | None = None
    generation: int | None = dataclasses.field(default=None, compare=False)
    """Like `Session.generation`. A node of release 0.3.0 sends none."""


class Backend:
    """Calls the backend API. Each call raises BackendError if it fails, and is safe to repeat.

    A `reason` is the app's own code for the audit trail: 1 to 32 of `a-z 0-9 _ . -`, such as password_changed.

    Args:
        url: The nodes' backend listeners, as a list or separated by commas. It defaults to KINDRED_BACKEND_URL.
        key: A key from the nodes' backend.keys file. It defaults to KINDRED_BACKEND_KEY.
        ca: The path of a PEM file with a private CA, or a TLS context. It defaults to the system's CAs.
    """

    def __init__(self, url: str | Iterable[str] | None = None, key: str | None = None, *, ca: Trust = None) -> None:
        self.nodes = Nodes(url, key, ca)
        self._first = 0

    async def list_sessions(self, account: str) -> SessionList:
        return await self._call("list-sessions", {"account": account}, _session_list, is_read=True)

    async def sign_out(self, account: str, session: str, *, reason: str, compromised: bool = False) -> list[str]:
        """Ends one session. Returns the ids that this call has ended, which is none if it had already ended."""
        body = {"account": account, "session": session, "reason": reason, "compromised": compromised}
        return await self._call("sign-out", body, _ended)

    async def sign_out_all(self, account: str, *, reason: str, keep_primary: bool = False) -> list[str]:
        """Returns the ids that this call has ended. A repeated call also ends sessions that were linked in between."""
        body = {"account": account, "reason": reason, "keep_primary": keep_primary}
        return await self._call("sign-out-all", body, _ended)

    async def revoke_access(self, account: str, *, reason: str) -> list[str]:
        """Call this after a password change. Returns the ids of the sessions that it has ended.

        It voids earlier logins, cancels a pending recovery and ends all companions. It keeps the primary, needs no
        account and works during an incident.
        """
        return await self._call("revoke-access", {"account": account, "reason": reason}, _ended)

    async def cancel_recovery(self, account: str, recovery: str, *, reason: str) -> bool:
        """Objects on the owner's behalf. Returns False if the recovery had completed, expired or been replaced."""
        body = {"account": account, "recovery": recovery, "reason": reason}
        return await self._call("cancel-recovery", body, lambda reply: field(reply, "cancelled", bool))

    async def lock(self, account: str, *, reason: str) -> None:
        """Locks the account. It ends no session, and token checks see it only with `enforce_locks`."""
        await self._call("lock", {"account": account, "reason": reason}, dict)

    async def unlock(self, account: str, *, reason: str) -> None:
        await self._call("unlock", {"account": account, "reason": reason}, dict)

    async def delete_account(self, account: str, *, reason: str) -> list[str]:
        """Returns the ids of the sessions that this call has ended."""
        return await self._call("delete-account", {"account": account, "reason": reason}, _ended)

    def events(self, *, cursor: str | None = None, since_ms: int | None = None) -> EventStream:
        """The events of all accounts after `cursor`, or else from the Unix time `since_ms`, or else from now."""
        return EventStream(self.nodes, cursor, since_ms)

    async def _call(self, name: str, body: Object, read: Callable[[Object], T], is_read: bool = False) -> T:
        if re.search("[\ud800-\udfff]", str(body["account"])):
            message = "the account id is not UTF-8, which the JSON API requires; use `kindred ctl` with its hex form"
            raise BackendError("INVALID_REQUEST", message)
        urls = self.nodes.urls
        errors = []
        for url in urls[self._first :] + urls[: self._first]:
            try:
                return read(await self.nodes.call(url, f"/v1/{name}", body))
            except ValueError as error:
                raise not_kindred(url, str(error)) from error
            except BackendError as error:
                is_node_at_fault = error.reason == "NOT_KINDRED" or (error.retryable and error.status != 429)
                if is_node_at_fault:
                    self._first = (urls.index(url) + 1) % len(urls)
                # A change that a node may have received is not sent to another.
                if not (is_unsent(error) or (is_read and is_node_at_fault)):
                    raise
                errors.append(error)
        raise next((error for error in errors if error.reason != "UNREACHABLE"), errors[0])


def _ended(reply: Object) -> list[str]:
    return items(reply, "sessions", str)


def _session_list(reply: Object) -> SessionList:
    recovery = optional(reply, "recovery", dict)
    return SessionList(
        field(reply, "locked", bool),
        [_session_info(entry) for entry in items(reply, "sessions", dict)],
        None if recovery is None else _recovery_info(recovery),
        optional(reply, "generation", int),
    )


def _recovery_info(entry: Object) -> RecoveryInfo:
    return RecoveryInfo(
        **{name: field(entry, name, str) for name in ("id", "name", "platform", "app_version")},
        end_companions=field(entry, "end_companions", bool),
        started_at_ms=field(entry, "started_at_ms", int),
        ready_in_ms=field(entry, "ready_in_ms", int),
    )


def _session_info(entry: Object) -> SessionInfo:
    return SessionInfo(
        **{name: field(entry, name, str) for name in ("id", "role", "name", "platform", "app_version")},
        linked_at_ms=field(entry, "linked_at_ms", int),
        last_seen_at_ms=field(entry, "last_seen_at_ms", int),
    )
