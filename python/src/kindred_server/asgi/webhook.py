"""The endpoint that receives webhooks."""

import inspect
import logging
from collections.abc import Awaitable, Callable

from ..errors import WebhookError
from ..events import Event
from ..webhooks import WebhookVerifier
from .protocol import Receive, Scope, Send, respond

BODY_BYTES_MAX = 256 * 1024
_log = logging.getLogger("kindred_server")


class WebhookApp:
    """An ASGI app that passes each verified event to `handler`. Exempt its path from `KindredMiddleware`.

    It answers 200 once the handler has returned, 400 if `verify_webhook` would refuse the delivery, and 413 if the body
    has over 256 KiB.

    ```python
    from kindred_server import Event, WebhookApp, events
    from starlette.applications import Starlette
    from starlette.routing import Route

    async def notify(event: Event) -> None:
        if isinstance(event, events.SessionEnded):
            print(event.session.id, event.reason)

    app = Starlette(routes=[Route("/webhook", WebhookApp(notify))])
    ```

    Args:
        handler: A plain or async function. It runs on the event loop, so it must not block. If it raises an exception
            or takes over 15 s, the cluster sends the event again.
        secret: As for `verify_webhook`. It defaults to `KINDRED_WEBHOOK_SECRET`.

    Raises:
        ConfigurationError: The secret is missing or malformed.
    """

    def __init__(self, handler: Callable[[Event], Awaitable[object] | None], secret: str | None = None) -> None:
        self._handler = handler
        self._verifier = WebhookVerifier(secret)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        if scope["method"] != "POST":
            await respond(send, 405, {"message": "a webhook must be sent with POST"}, {"allow": "POST"})
            return
        body = await _read_body(receive)
        if len(body) > BODY_BYTES_MAX:
            await respond(send, 413, {"message": f"a webhook has at most {BODY_BYTES_MAX} bytes"}, {})
            return
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in scope["headers"]}
        try:
            event = self._verifier.verify(body, headers)
        except WebhookError as error:
            _log.warning("Refused a delivery: %s", error)
            await respond(send, 400, {"message": str(error)}, {})
            return
        result = self._handler(event)
        if inspect.isawaitable(result):
            await result
        await respond(send, 200, {}, {})


async def _read_body(receive: Receive) -> bytes:
    """Stops reading once the body is over the limit."""
    body = bytearray()
    while True:
        message = await receive()
        body += message.get("body", b"")
        if len(body) > BODY_BYTES_MAX or not message.get("more_body"):
            return bytes(body)
