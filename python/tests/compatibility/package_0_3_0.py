"""Uses every export of kindred-server 0.3.0. Never edit this file."""

import asyncio
from collections.abc import Callable
from datetime import datetime
from typing import Any, get_args, get_type_hints

import httpx
from starlette.responses import JSONResponse
from starlette.types import Receive, Scope, Send

from kindred_server import (
    Backend,
    BackendError,
    ConfigurationError,
    Event,
    EventStream,
    Kindred,
    KindredError,
    KindredMiddleware,
    Role,
    Session,
    SessionInfo,
    SessionList,
    WebhookApp,
    WebhookError,
    events,
    session_of,
    verify_webhook,
)

ORIGIN = "https://app.example"
DEVICE = {"name": str, "platform": str, "app_version": str}
# Each class with its base, and the fields that it adds.
CLASSES: list[tuple[type, type, dict[str, Any]]] = [
    (Session, object, {"account": str, "id": str, "role": Role | None}),
    (SessionInfo, events.EventSession, {"linked_at_ms": int, "last_seen_at_ms": int}),
    (SessionList, object, {"locked": bool, "sessions": list[SessionInfo]}),
    (Event, object, {"id": str, "type": str, "timestamp": datetime}),
    (events.Device, object, DEVICE),
    (events.EventSession, events.Device, {"id": str, "role": str}),
    (events.Actor, object, {"type": str, "id": str | None, "name": str | None, "reason": str | None}),
    (events.Gap, Event, {"reason": str}),
    (events.AccountEvent, Event, {"account": str, "sequence": int}),
    (events.MembershipEvent, events.AccountEvent, {"set_version": int}),
    (events.AccountRegistered, events.MembershipEvent, {"session": events.EventSession}),
    (events.AccountDeleted, events.MembershipEvent, {"actor": events.Actor}),
    (events.SessionLinked, events.MembershipEvent, {"session": events.EventSession, "approver": str | None}),
    (
        events.SessionEnded,
        events.MembershipEvent,
        {"session": events.EventSession, "reason": str, "actor": events.Actor},
    ),
    (events.PrimaryReplaced, events.MembershipEvent, {"session": events.EventSession}),
    (
        events.RecoveryStarted,
        events.AccountEvent,
        {"recovery": str, "device": events.Device, "end_companions": bool, "wait_ms": int},
    ),
    (events.RecoveryCancelled, events.AccountEvent, {"recovery": str, "actor": events.Actor}),
    (events.LinkRequested, events.AccountEvent, {"device": events.Device, "location": str}),
    (events.HandoffStalled, events.AccountEvent, {"session_id": str, "side": str}),
    (BackendError, KindredError, {}),
    (ConfigurationError, KindredError, {}),
    (ConfigurationError, ValueError, {}),
    (WebhookError, KindredError, {}),
]

# Returns the Authorization and DPoP headers for a method, a URL and a nonce.
Authorize = Callable[[str, str, str], dict[str, str]]


async def run(urls: list[str], key: str, account: str, authorize: Authorize) -> None:
    """The account must have one companion. `authorize` signs for its primary."""
    assert set(get_args(Role)) == {"primary", "companion"}
    for subject, base, fields in CLASSES:
        assert issubclass(subject, base) and fields.items() <= get_type_hints(subject).items(), subject
    backend = Backend(url=urls, key=key, ca=None)
    kindred = Kindred(backend=backend, public_url=[ORIGIN], require_dpop=True, nonce_key=b"k" * 32)
    try:
        await check_request(kindred, account, authorize)
    finally:
        await kindred.close()
    await end_account(kindred.backend, account)
    await read_events(backend.events(cursor=None, since_ms=0), account)


async def whoami(scope: Scope, receive: Receive, send: Send) -> None:
    session = session_of(connection=scope)
    await JSONResponse([session.account, session.role])(scope, receive, send)


async def check_request(kindred: Kindred, account: str, authorize: Authorize) -> None:
    while not kindred.is_ready:
        await kindred.start()
        await asyncio.sleep(0.01)
    app = KindredMiddleware(app=whoami, kindred=kindred, exempt=["/static/*"], subprotocols=["chat"])
    url = f"{ORIGIN}/me"
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as http:
        refused = await http.get(url)
        assert refused.status_code == 401
        accepted = await http.get(url, headers=authorize("GET", url, refused.headers["dpop-nonce"]))
        assert accepted.json() == [account, "primary"]


async def end_account(backend: Backend, account: str) -> None:
    await backend.lock(account=account, reason="review")
    listed = await backend.list_sessions(account=account)
    assert listed.locked
    await backend.unlock(account=account, reason="review")
    primary, companion = (session.id for session in listed.sessions)
    assert await backend.sign_out(account=account, session=companion, reason="lost", compromised=True) == [companion]
    assert await backend.sign_out_all(account=account, reason="password_changed", keep_primary=True) == []
    assert await backend.delete_account(account=account, reason="left") == [primary]
    try:
        await backend.list_sessions(f"{account}-unknown")
    except BackendError as error:
        assert error.reason == "ACCOUNT_NOT_FOUND" and error.status == 404 and error.message
        assert not error.retryable and error.retry_after_ms is None
    else:
        raise AssertionError("an unknown account was listed")


async def read_events(stream: EventStream, account: str) -> None:
    assert stream.cursor is None
    async for event in stream:
        if isinstance(event, events.AccountDeleted) and event.account == account:
            assert event.actor.reason == "left" and event.data["sequence"] == event.sequence == 5
            return
    raise AssertionError("the event stream has ended")


async def receive_webhook(body: bytes, headers: dict[str, str], secret: str) -> None:
    received: list[Event] = []
    app = WebhookApp(handler=received.append, secret=secret)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as http:
        assert (await http.post(ORIGIN, content=body, headers=headers)).is_success
        assert (await http.post(ORIGIN, content=body)).status_code == 400
    assert received == [verify_webhook(body=body, headers=headers, secret=secret)]
