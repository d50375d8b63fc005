"""The parts of ASGI that this package uses."""

from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from typing import Any

from ..checks.response import Response, json_response
from ..checks.url import Url, quote_path

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]


def header_values(scope: Scope, name: bytes) -> list[bytes]:
    return [value for key, value in scope["headers"] if key.lower() == name]


def request_url(scope: Scope) -> Url:
    """The request's own URL, with http or https also for a WebSocket. Forwarding headers are not trusted."""
    scheme = "https" if scope.get("scheme") in ("https", "wss") else "http"
    hosts = header_values(scope, b"host")
    host = hosts[0].decode("latin-1") if len(hosts) == 1 else ""
    target = scope.get("raw_path") or quote_path(scope["path"])
    return Url.of_request(scheme, host, target, _proxied_target(scope, target))


def _proxied_target(scope: Scope, target: bytes) -> bytes | None:
    """The target that the device has sent, if the server has not simply put the root path before the path."""
    root = scope.get("root_path", "")
    prefix = quote_path(root.rstrip("/"))
    # FastAPI(root_path=...) and some servers leave the path as the proxy has sent it.
    if not f"{scope['path']}/".startswith(f"{root}/"):
        return prefix + target
    # With `--root-path /api/`, uvicorn makes the path /api//inbox.
    return prefix + target.removeprefix(quote_path(root)) if root.endswith("/") else None


async def respond(send: Send, status: int, body: Mapping[str, str], headers: Mapping[str, str]) -> None:
    await send_response(send, json_response(status, body, headers))


async def send_response(send: Send, response: Response) -> None:
    headers = [(name.encode(), value.encode()) for name, value in response.headers.items()]
    await send({"type": "http.response.start", "status": response.status, "headers": headers})
    await send({"type": "http.response.body", "body": response.body})
