"""The middleware that admits only requests and WebSockets with a valid session."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from ..checks.checker import Checker, Credentials
from ..checks.verdict import Refusal, Session
from ..errors import ConfigurationError
from ..kindred import Kindred
from .protocol import App, Message, Receive, Scope, Send, header_values, request_url
from .refusal import refuse
from .websocket import GuardedSocket

_CHECKED_BY = "kindred.checked_by"


def session_of(connection: Mapping[str, Any]) -> Session:
    """Returns the session that `KindredMiddleware` has accepted.

    ```python
    from fastapi import HTTPException, Request
    from kindred_server import session_of

    def require_primary(request: Request) -> None:
        if session_of(request).role != "primary":
            raise HTTPException(403, "Use your phone for this.")
    ```

    Args:
        connection: An ASGI scope, or a Request or WebSocket of Starlette or FastAPI.

    Raises:
        ConfigurationError: The request was not checked, because its path is exempt or the middleware is missing.
    """
    session = connection.get("kindred")
    if not isinstance(session, Session):
        raise ConfigurationError("the request was not checked; add KindredMiddleware, and do not exempt this path")
    return session


class KindredMiddleware:
    """ASGI middleware that admits only requests and WebSockets with a valid session.

    It answers 401 to a bad token or proof and to an ended session, 403 to a suspended session, and 503 if it cannot
    tell. It closes a WebSocket when its session ends. It does not check what the account may do in your app, and a DPoP
    proof does not cover the query or the body.

    ```python
    from fastapi import FastAPI, Request
    from kindred_server import Kindred, KindredMiddleware, session_of

    app = FastAPI()
    app.add_middleware(KindredMiddleware, Kindred(), exempt=["/health", "/static/*"])

    @app.get("/me")
    async def me(request: Request) -> str:
        return session_of(request).account
    ```

    Args:
        app: The ASGI app to guard. `add_middleware` passes it for you.
        kindred: This process's instance. The lifespan of the app, or else its first request, starts it.
        exempt: The paths that need no session, relative to the server's root path. A final `*` matches any rest. It may
            also be a function of the ASGI scope.
        subprotocols: The WebSocket subprotocols of the app. The middleware completes the upgrade before the app runs,
            so it has to select one.
    """

    def __init__(
        self,
        app: App,
        kindred: Kindred,
        *,
        exempt: str | Iterable[str] | Callable[[Scope], bool] = (),
        subprotocols: str | Iterable[str] = (),
    ) -> None:
        self._app = app
        self._kindred = kindred
        self._is_exempt = exempt if callable(exempt) else _path_matcher(_as_list(exempt))
        self._subprotocols = _as_list(subprotocols)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._lifespan(scope, receive, send)
        elif self._is_exempt(scope) or scope.get(_CHECKED_BY) is self._kindred:
            await self._app(scope, receive, send)
        elif scope["type"] == "http":
            await self._http(await self._kindred.checker(), scope, receive, send)
        elif scope["type"] == "websocket":
            socket = GuardedSocket(self._kindred.checker, receive, send)
            await socket.serve(self._admit, scope, self._subprotocols)
        else:
            raise ConfigurationError(f"connections of type {scope['type']!r} cannot be checked; exempt their path")

    async def _admit(self, scope: Scope, receive: Receive, send: Send) -> None:
        # A mounted app may have this middleware too, and a proof can be checked only once.
        scope[_CHECKED_BY] = self._kindred
        await self._app(scope, receive, send)

    async def _http(self, checker: Checker, scope: Scope, receive: Receive, send: Send) -> None:
        credentials = Credentials.from_headers(header_values(scope, b"authorization"), header_values(scope, b"dpop"))
        uses_dpop = checker.uses_dpop(credentials)
        try:
            scope["kindred"] = await checker.check_request(scope["method"], request_url(scope), credentials)
        except Refusal as refusal:
            await refuse(send, refusal, checker.nonce() if uses_dpop else None)
            return

        async def send_with_nonce(message: Message) -> None:
            if message["type"] == "http.response.start":
                nonce = (b"dpop-nonce", checker.nonce().encode())
                message = {**message, "headers": [*message.get("headers", ()), nonce]}
            await send(message)

        await self._admit(scope, receive, send_with_nonce if uses_dpop else send)

    async def _lifespan(self, scope: Scope, receive: Receive, send: Send) -> None:
        pending = [await receive()]
        has_answered = False

        async def app_receive() -> Message:
            return pending.pop() if pending else await receive()

        async def app_send(message: Message) -> None:
            nonlocal has_answered
            has_answered = True
            # The server may stop the event loop after any other message.
            if message["type"] != "lifespan.startup.complete":
                await self._kindred.close()
            await send(message)

        try:
            await self._kindred.start()
        except ConfigurationError as error:
            await app_send({"type": "lifespan.startup.failed", "message": str(error)})
            return
        try:
            await self._app(scope, app_receive, app_send)
        except Exception:
            # An app without lifespan support, such as Django, raises before it reads a message.
            if not pending:
                await self._kindred.close()
                raise
        if not has_answered:
            await app_send({"type": "lifespan.startup.complete"})
            await receive()
            await app_send({"type": "lifespan.shutdown.complete"})


def _as_list(values: str | Iterable[str]) -> list[str]:
    return [values] if isinstance(values, str) else list(values)


def _path_matcher(patterns: list[str]) -> Callable[[Scope], bool]:
    for pattern in patterns:
        if not pattern.startswith("/") or "*" in pattern[:-1]:
            raise ConfigurationError(f"exempt path {pattern!r} must begin with /, and may have * only at its end")
    prefixes = tuple(pattern[:-1] for pattern in patterns if pattern.endswith("*"))

    def matches(scope: Scope) -> bool:
        path: str = scope["path"]
        root: str = scope.get("root_path", "")
        if path.startswith(f"{root}/"):
            path = path.removeprefix(root)
        # An app that resolves `..` would leave the exempt prefix.
        return path in patterns or (path.startswith(prefixes) and ".." not in path.split("/"))

    return matches
