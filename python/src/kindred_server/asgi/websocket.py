"""The check of a WebSocket. Browsers cannot set headers, so the first messages carry a challenge and its proof."""

import asyncio
import json
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress

from ..checks.checker import Checker
from ..checks.verdict import Refusal, Session, no_token
from ..fields import field, parse_object
from .protocol import App, Message, Receive, Scope, Send, request_url

PROOF_TIMEOUT_S = 10
PROOF_MESSAGE_BYTES_MAX = 16 * 1024
_CLOSE_CODES = {"SIGNED_OUT": 4401, "SUSPENDED": 4403, "UNDETERMINED": 1013}
_CLOSE_OTHER = 4400
_CLOSE_POLICY_VIOLATION = 1008


class SocketClosed(OSError):
    """The app has sent a message on a closed socket. ASGI prescribes an OSError for that."""


class GuardedSocket:
    """Stands between the server and the app, which sees an ordinary connection once the proof has been accepted."""

    def __init__(self, checker: Callable[[], Awaitable[Checker]], receive: Receive, send: Send) -> None:
        """`checker` returns once the process has caught up with the cluster."""
        self._checker = checker
        self._receive = receive
        self._send = send
        self._connect: Message | None = None
        self._disconnect: Message | None = None

    async def serve(self, app: App, scope: Scope, subprotocols: list[str]) -> None:
        offered = list(scope.get("subprotocols", ()))
        selected = [name for name in offered if name in subprotocols][:1]
        try:
            session = await self._authenticate(scope, selected[0] if selected else None)
        except Refusal as refusal:
            await self._refuse(refusal)
            return
        except OSError:
            return
        # After the upgrade, the app cannot answer with an HTTP response.
        extensions = dict(scope.get("extensions") or {})
        extensions.pop("websocket.http.response", None)
        scope.update(kindred=session, subprotocols=selected, extensions=extensions)
        watcher = asyncio.create_task(self._close_when_refused(session))
        try:
            with suppress(SocketClosed):
                await app(scope, self._app_receive, self._app_send)
        finally:
            watcher.cancel()

    async def _authenticate(self, scope: Scope, subprotocol: str | None) -> Session:
        self._connect = await self._next_message()
        challenge = secrets.token_urlsafe(24)
        await self._send({"type": "websocket.accept", "subprotocol": subprotocol})
        await self._send_json(kindred="challenge", nonce=challenge)
        try:
            async with asyncio.timeout(PROOF_TIMEOUT_S):
                token, proof = _read_proof(await self._next_message())
        except (TimeoutError, ValueError):
            raise no_token(uses_dpop=True) from None
        checker = await self._checker()
        return checker.check_socket(request_url(scope), token, proof, challenge)

    async def _close_when_refused(self, session: Session) -> None:
        checker = await self._checker()
        await self._refuse(await checker.state.until_refused(session))

    async def _app_receive(self) -> Message:
        if connect := self._connect:
            self._connect = None
            return connect
        message = self._disconnect or await self._next_message()
        # A message that was queued when the session ended must not reach the app.
        return self._disconnect or message

    async def _app_send(self, message: Message) -> None:
        match message["type"]:
            case "websocket.close":
                await self._close(message.get("code", 1000), message.get("reason") or "")
            case "websocket.http.response.start" | "websocket.http.response.body":
                await self._close(_CLOSE_POLICY_VIOLATION, "")
            case _ if self._disconnect:
                raise SocketClosed("the WebSocket is closed")
            case "websocket.accept":
                await self._send_json(kindred="ready")
            case _:
                await self._send(message)

    async def _next_message(self) -> Message:
        message = await self._receive()
        if message["type"] == "websocket.disconnect":
            self._disconnect = self._disconnect or message
        return message

    async def _send_json(self, **fields: str) -> None:
        await self._send({"type": "websocket.send", "text": json.dumps(fields, separators=(",", ":"))})

    async def _refuse(self, refusal: Refusal) -> None:
        await self._close(
            _CLOSE_CODES.get(refusal.verdict, _CLOSE_OTHER), f"{refusal.verdict} {refusal.reason}".strip()
        )

    async def _close(self, code: int, reason: str) -> None:
        if self._disconnect is None:
            self._disconnect = {"type": "websocket.disconnect", "code": code, "reason": reason}
            # The client may have gone, which servers report with either error.
            with suppress(OSError, RuntimeError):
                await self._send({"type": "websocket.close", "code": code, "reason": reason})


def _read_proof(message: Message) -> tuple[str, str]:
    data = (message.get("text") or "").encode()
    if len(data) > PROOF_MESSAGE_BYTES_MAX:
        raise ValueError("the message is too long")
    fields = parse_object(data)
    if fields.get("kindred") != "proof":
        raise ValueError("the message is not a proof")
    return field(fields, "token", str), field(fields, "dpop", str)
