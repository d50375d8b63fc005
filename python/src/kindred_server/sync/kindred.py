"""The token checks of a server with threads or forked workers."""

import inspect
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from ..checks.checker import Checker, Credentials
from ..checks.response import refusal_response
from ..checks.url import Url
from ..checks.verdict import Refusal, Session
from ..errors import ConfigurationError
from ..headers import Headers
from ..kindred import Kindred
from ..response_guard import ResponseGuard
from ..settings import as_list
from ..shared_replay import SharedReplayCache
from .backend import SyncBackend
from .process import PerProcess, run_in_background

T = TypeVar("T")


@dataclass(frozen=True)
class CheckResult:
    """The answer of `SyncKindred.check`. It is true only if the request is accepted."""

    session: Session | None
    """None if the request is refused. Then respond with `status`, `headers` and `body`."""
    status: int
    """200 if the request is accepted, and otherwise 401, 403 or 503."""
    headers: dict[str, str]
    """Add these to every response, because they hold the device's next DPoP nonce."""
    body: bytes
    """The JSON that explains a refusal. It is empty if the request is accepted."""

    def __bool__(self) -> bool:
        return self.session is not None


class SyncKindred:
    """`Kindred` for code without asyncio, such as `WsgiMiddleware` and `DjangoMiddleware`.

    Create one when the app is imported. Threads and forked workers can share it: at its first use in a process, it
    begins to follow the cluster on a background thread. It does not support gevent or eventlet.

    ```python
    from kindred_server import SyncBackend, SyncKindred

    kindred = SyncKindred(SyncBackend(ca="/etc/kindred/ca.pem"), public_url="https://chat.example/api")
    ```

    The arguments are those of `Kindred`, except that `is_first_use` is a plain function. It runs on the request's
    thread, and needs a timeout of its own.

    Raises:
        ConfigurationError: A setting is missing or malformed. Only `start` finds out whether the nodes accept the key.
    """

    def __init__(
        self,
        backend: SyncBackend | None = None,
        *,
        public_url: str | Iterable[str] | None = (),
        require_dpop: bool = True,
        enforce_locks: bool = True,
        nonce_key: str | bytes | None = None,
        is_first_use: Callable[[str, int], object] | None = None,
    ) -> None:
        self.backend = backend or SyncBackend()
        """The client of the backend API, for calls such as `SyncBackend.revoke_access`."""
        if not isinstance(self.backend, SyncBackend):
            raise ConfigurationError("the backend of SyncKindred must be a SyncBackend")
        if is_first_use is not None and (not callable(is_first_use) or inspect.iscoroutinefunction(is_first_use)):
            raise ConfigurationError("is_first_use must be a plain function of an id and a time in milliseconds")
        self._shared = SharedReplayCache(is_first_use) if is_first_use else None
        create = partial(
            Kindred,
            self.backend.inner,
            public_url=None if public_url is None else as_list(public_url),
            require_dpop=require_dpop,
            enforce_locks=enforce_locks,
            nonce_key=nonce_key,
        )
        self._kindred = PerProcess(create)
        # This validates the settings, and starts nothing.
        self._kindred.get()

    @property
    def is_ready(self) -> bool:
        """Like `Kindred.is_ready`. In a process that has not yet started, it also begins to follow the cluster."""
        return self._read(lambda kindred: kindred.is_ready)

    @property
    def revocations_age_ms(self) -> int | None:
        """Like `Kindred.revocations_age_ms`."""
        return self._read(lambda kindred: kindred.revocations_age_ms)

    def start(self) -> None:
        """Like `Kindred.start`, for this process. Without it, the first check starts, and waits for up to 5 s."""
        run_in_background(self._kindred.get().start())

    def close(self) -> None:
        """Stops following the cluster in this process, until the next check. A process can exit without this."""
        run_in_background(self._kindred.get().close())

    def check(self, method: str, url: str, headers: Headers) -> CheckResult:
        """Checks a request without a middleware. A proof works once, so check each request only once.

        ```python
        from kindred_server import SyncKindred

        def handle(kindred: SyncKindred, headers: dict[str, str]) -> tuple[int, dict[str, str], bytes]:
            result = kindred.check("GET", "https://chat.example/me", headers)
            body = result.session.id.encode() if result.session else result.body
            return result.status, result.headers, body
        ```

        Args:
            method: The request's method, in upper case.
            url: The absolute URL of the request, with its escapes.
            headers: A dictionary with names in any case, or `request.headers` of Flask or Django.
        """
        return self.check_parsed(method, Url.parse(url), headers)

    def is_accepted(self, session: Session) -> bool:
        """False once a checked session is no longer accepted. Without a middleware, ask before each chunk."""
        return self._checker().state.refusal(session) is None

    def guard_response(self, session: Session, method: str) -> ResponseGuard:
        """@private For the middleware."""
        return self._kindred.get().guard_response(session, method)

    def check_parsed(self, method: str, url: Url, headers: Headers) -> CheckResult:
        """@private For the middleware."""
        credentials = Credentials.from_headers(_values(headers, "authorization"), _values(headers, "dpop"))
        checker = self._checker()
        nonce = checker.nonce() if checker.uses_dpop(credentials) else None
        try:
            session, proof_id = checker.check_in_process(method, url, credentials)
            if proof_id and self._shared:
                self._shared.use_blocking(proof_id)
        except Refusal as refusal:
            return CheckResult(None, *refusal_response(refusal, nonce))
        return CheckResult(session, 200, {"dpop-nonce": nonce} if nonce else {}, b"")

    def _checker(self) -> Checker:
        kindred = self._kindred.get()
        return kindred.current_checker() or run_in_background(kindred.checker())

    def _read(self, value_of: Callable[[Kindred], T]) -> T:
        async def read() -> T:
            return value_of(self._kindred.get())

        return run_in_background(read())


def _values(headers: Headers, name: str) -> list[bytes]:
    return [value.encode(errors="surrogatepass") for key, value in headers.items() if key.lower() == name]
