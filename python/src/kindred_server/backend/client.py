"""The calls of the backend API."""

import dataclasses
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TypeVar

from ..errors import BackendError
from ..events import Device, EventSession
from ..fields import Object, field, items, optional
from .calls import Calls
from .event_stream import EventStream
from .nodes import Nodes, Trust, is_unsent, not_kindred

T = TypeVar("T")


@dataclass(frozen=True)
class SessionInfo(EventSession):
    """A live session in a `SessionList`."""

    linked_at_ms: int
    """When the session began, in milliseconds since the Unix epoch."""
    last_seen_at_ms: int
    """When the device was last seen, in milliseconds since the Unix epoch. It is accurate to a day."""


@dataclass(frozen=True)
class RecoveryInfo(Device):
    """A new device's request to replace the primary without its key."""

    id: str
    """32 hexadecimal digits, as `Backend.cancel_recovery` takes them."""
    end_companions: bool
    """Whether completing the recovery also ends all companions."""
    started_at_ms: int
    """When the new device asked, in milliseconds since the Unix epoch."""
    ready_in_ms: int
    """The rest of the waiting period. It is 0 once the new device can complete the recovery."""


@dataclass(frozen=True)
class SessionList:
    """The state of an account, as `Backend.list_sessions` returns it."""

    locked: bool
    """Whether `Backend.lock` or an operator has locked the account."""
    sessions: list[SessionInfo]
    """The live sessions, oldest first."""
    recovery: RecoveryInfo | None = None
    """The pending account recovery, or None."""
    generation: int | None = dataclasses.field(default=None, compare=False)
    """Like `Session.generation`. It is None if the node sends none."""
    name: str | None = dataclasses.field(default=None, compare=False, kw_only=True)
    """The account's display name, or None. Escape it for display."""


class Backend:
    """Calls the backend API. An instance needs no closing, and works in any event loop.

    ```python
    from kindred_server import Backend

    async def print_devices(account: str) -> None:
        listed = await Backend().list_sessions(account)
        for session in listed.sessions:
            print(session.id, session.role, session.name)
    ```

    These rules apply to all calls:

    - `account` is the id as your app knows it, in 1 to 64 bytes of UTF-8.
    - `reason` is your own code for the audit trail, in 1 to 32 characters from `a-z 0-9 _ . -`.
    - With `show_reason=True`, the devices that a call signs out get `reason` too.
    - A change is retried for 25 s, or until its task is cancelled. If it is still not confirmed, it raises a
      `BackendError` that is `retryable`. Every call is safe to repeat.
    - You can start any number of calls at once. In an event loop, 32 of each kind run at a time, and the 25 s do not
      count the wait behind calls that are being answered.
    - The ids that a call returns omit the sessions that were ended by an attempt whose reply was lost.

    Args:
        url: The nodes' backend listeners, as a list or separated by commas. It defaults to `KINDRED_BACKEND_URL`.
        key: A key from the nodes' `backend.keys` file. It defaults to `KINDRED_BACKEND_KEY`.
        ca: The path of a PEM file with a private CA, or a TLS context. It defaults to `KINDRED_BACKEND_CA`, or else
            to the system's CAs.

    Raises:
        ConfigurationError: The URL or the key is missing or malformed, or `ca` cannot be read.
    """

    def __init__(self, url: str | Iterable[str] | None = None, key: str | None = None, *, ca: Trust = None) -> None:
        self.nodes = Nodes(url, key, ca)
        """@private The transport, which `Kindred` shares."""
        self._calls = Calls()
        self._first = 0

    async def list_sessions(self, account: str) -> SessionList:
        """Returns the live sessions and the pending recovery. An unknown account fails with `ACCOUNT_NOT_FOUND`."""
        return await self._call("list-sessions", {"account": account}, _session_list, is_read=True)

    async def set_name(self, account: str, name: str) -> None:
        """Sets the name under which devices show the account. An empty name removes it.

        The name has at most 256 bytes of UTF-8, and no control or bidirectional override characters.
        """
        await self._call("set-name", {"account": account, "name": name}, dict)

    async def sign_out(
        self,
        account: str,
        session: str,
        *,
        reason: str,
        compromised: bool = False,
        show_reason: bool = False,
        skip_recovery_wait: bool = False,
    ) -> list[str]:
        """Ends one session. Returns the ids that it has ended, which are none if the session had already ended.

        The device cannot return with the login that it holds. For a stolen one, pass `compromised=True`. That also ends
        the sessions that it has approved in the last 24 hours, and cancels a pending recovery.

        When the primary is signed out, `skip_recovery_wait=True` lets the next login replace it with no waiting period.
        Verify the owner first. It is refused together with `compromised`.
        """
        flags = _flags(show_reason=show_reason, skip_recovery_wait=skip_recovery_wait)
        body = {"account": account, "session": session, "reason": reason, "compromised": compromised, **flags}
        return await self._call("sign-out", body, _ended)

    async def sign_out_all(
        self,
        account: str,
        *,
        reason: str,
        keep_primary: bool = False,
        show_reason: bool = False,
        skip_recovery_wait: bool = False,
    ) -> list[str]:
        """Ends all sessions, voids earlier logins and cancels a pending recovery. Returns the ids that it has ended.

        With `keep_primary=True`, the primary stays. Otherwise the owner's next phone waits for a recovery, unless you
        pass `skip_recovery_wait=True`. Verify the owner before you do.

        A repeated call also ends sessions that were linked in between. During an incident in the account's home region,
        the call fails with `INCIDENT_FROZEN`.
        """
        flags = _flags(show_reason=show_reason, skip_recovery_wait=skip_recovery_wait)
        body = {"account": account, "reason": reason, "keep_primary": keep_primary, **flags}
        return await self._call("sign-out-all", body, _ended)

    async def revoke_access(self, account: str, *, reason: str, show_reason: bool = False) -> list[str]:
        """Call this after a password change. Returns the ids of the sessions that it has ended.

        It voids earlier logins, cancels a pending recovery and ends all companions. It keeps the primary, needs no
        account and works during an incident.

        ```python
        from kindred_server import Backend

        async def after_password_reset(backend: Backend, account: str) -> None:
            await backend.revoke_access(account, reason="password_reset")
        ```
        """
        body = {"account": account, "reason": reason, **_flags(show_reason=show_reason)}
        return await self._call("revoke-access", body, _ended)

    async def cancel_recovery(self, account: str, recovery: str, *, reason: str) -> bool:
        """Objects on the owner's behalf. Returns False if the recovery had completed, expired or been replaced.

        `recovery` is the id from `RecoveryInfo` or `kindred_server.events.RecoveryStarted`.
        """
        body = {"account": account, "recovery": recovery, "reason": reason}
        return await self._call("cancel-recovery", body, lambda reply: field(reply, "cancelled", bool))

    async def lock(self, account: str, *, reason: str) -> None:
        """Stops the account's requests, streams, WebSockets, logins and links until `unlock`.

        No session ends. A pending recovery is cancelled.
        """
        await self._call("lock", {"account": account, "reason": reason}, dict)

    async def unlock(self, account: str, *, reason: str) -> None:
        """Lifts a lock. The account's devices have kept their sessions, and can renew their tokens again."""
        await self._call("unlock", {"account": account, "reason": reason}, dict)

    async def delete_account(self, account: str, *, reason: str) -> list[str]:
        """Ends all sessions and erases the account for good. Returns the ids of the sessions that it has ended.

        The id can register again only if the nodes have `accounts.reuse_deleted_ids`. During an incident in the
        account's home region, the call fails with `INCIDENT_FROZEN`.
        """
        return await self._call("delete-account", {"account": account, "reason": reason}, _ended)

    def events(self, *, cursor: str | None = None, since_ms: int | None = None) -> EventStream:
        """Returns the events of all accounts. Without an argument, the stream begins at the present.

        ```python
        from pathlib import Path
        from kindred_server import Backend

        async def consume(backend: Backend, saved: Path) -> None:
            stream = backend.events(cursor=saved.read_text() if saved.exists() else None)
            async for event in stream:
                print(event.id, event.type)
                if stream.cursor is not None:
                    saved.write_text(stream.cursor)
        ```

        Args:
            cursor: An earlier stream's `EventStream.cursor`, after which to resume. It takes precedence.
            since_ms: The time at which to begin, in milliseconds since the Unix epoch.
        """
        return EventStream(self.nodes, cursor, since_ms)

    async def _call(self, name: str, body: Object, read: Callable[[Object], T], is_read: bool = False) -> T:
        if re.search("[\ud800-\udfff]", str(body["account"])):
            message = "the account id is not UTF-8, which the JSON API requires; use `kindred ctl` with its hex form"
            raise BackendError("INVALID_REQUEST", message)
        return await self._calls.run(name, lambda: self._try_nodes(name, body, read, is_read), is_read)

    async def _try_nodes(self, name: str, body: Object, read: Callable[[Object], T], is_read: bool) -> T:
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
                # A change that a node may have received stops here, so that the caller learns of the doubt.
                if not (is_unsent(error) or (is_read and is_node_at_fault)):
                    raise
                errors.append(error)
        raise next((error for error in errors if error.reason != "UNREACHABLE"), errors[0])


def _flags(**flags: bool) -> Object:
    # During an upgrade, older nodes refuse a field that they do not know, even if it is false.
    return {name: value for name, value in flags.items() if value}


def _ended(reply: Object) -> list[str]:
    return items(reply, "sessions", str)


def _session_list(reply: Object) -> SessionList:
    recovery = optional(reply, "recovery", dict)
    return SessionList(
        field(reply, "locked", bool),
        [_session_info(entry) for entry in items(reply, "sessions", dict)],
        None if recovery is None else _recovery_info(recovery),
        optional(reply, "generation", int),
        name=optional(reply, "name", str) or None,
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
        joined=optional(entry, "joined", bool) or False,
        lifetime_ms=optional(entry, "lifetime_ms", int) or None,
    )
