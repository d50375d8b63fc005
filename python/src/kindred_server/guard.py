"""What the middlewares share: which requests are exempt, and where a request's session is kept."""

from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

from .checks.verdict import Session
from .errors import ConfigurationError
from .settings import as_list

R = TypeVar("R")
CHECKED_BY = "kindred.checked_by"


def session_of(connection: object) -> Session:
    """Returns the session that `KindredMiddleware`, `WsgiMiddleware` or `DjangoMiddleware` has accepted.

    ```python
    from fastapi import HTTPException, Request
    from kindred_server import session_of

    def require_primary(request: Request) -> None:
        if session_of(request).role != "primary":
            raise HTTPException(403, "Use your phone for this.")
    ```

    Args:
        connection: An ASGI scope, a WSGI environ, or a request or WebSocket of Starlette, FastAPI, Flask or Django.

    Raises:
        ConfigurationError: The request was not checked, because its path is exempt or the middleware is missing.
    """
    holders = (getattr(connection, name, None) for name in ("environ", "META", "scope"))
    places = [connection] if isinstance(connection, Mapping) else holders
    session = next((place["kindred"] for place in places if isinstance(place, Mapping) and "kindred" in place), None)
    if not isinstance(session, Session):
        raise ConfigurationError(
            "the request was not checked; add KindredMiddleware, WsgiMiddleware or DjangoMiddleware, and do not "
            "exempt this path"
        )
    return session


def exemption(exempt: str | Iterable[str] | Callable[[R], bool], path_of: Callable[[R], str]) -> Callable[[R], bool]:
    if callable(exempt):
        return exempt
    patterns = as_list(exempt)
    for pattern in patterns:
        if not pattern.startswith("/") or "*" in pattern[:-1]:
            raise ConfigurationError(f"exempt path {pattern!r} must begin with /, and may have * only at its end")
    prefixes = tuple(pattern[:-1] for pattern in patterns if pattern.endswith("*"))

    def matches(request: R) -> bool:
        path = path_of(request)
        # An app that resolves `..` would leave the exempt prefix.
        return path in patterns or (path.startswith(prefixes) and ".." not in path.split("/"))

    return matches
