"""The token checks of one process."""

import asyncio
import hmac
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from .backend.client import Backend
from .backend.follower import Follower
from .checks.checker import Checker, CheckSettings
from .checks.clock import Clock
from .checks.nonces import derive_key
from .checks.state import State
from .checks.url import parse_public_urls
from .checks.verdict import Session
from .errors import ConfigurationError
from .response_guard import ResponseGuard
from .shared_replay import IsFirstUse, SharedReplayCache


class Kindred:
    """Follows the cluster's keys and revocations, so that `KindredMiddleware` can check requests in this process.

    Create one for each process.

    ```python
    from kindred_server import Backend, Kindred

    backend = Backend("https://kindred.internal:7404", ca="/etc/kindred/ca.pem")
    kindred = Kindred(backend, public_url="https://chat.example/api")
    ```

    Args:
        backend: The client of the backend API. By default it is configured by the environment.
        public_url: The URLs at which devices reach the app. Set it behind a proxy, because by default a DPoP proof must
            name the request's own scheme and Host.
        require_dpop: False also accepts bearer tokens over HTTP, so that a copied token works.
        enforce_locks: False accepts the tokens of a locked account until they expire.
        nonce_key: A secret of at least 32 bytes. Processes that share it accept each other's DPoP nonces. By default
            the cluster supplies one for each name of a backend key.
        is_first_use: A replay cache for all processes. Without it, each accepts a captured request once. This async
            function atomically stores an id for a number of milliseconds, and returns whether the id is new. If it
            raises an exception or takes over 2 s, the request gets 503.

    Raises:
        ConfigurationError: A setting is missing or malformed. Only `start` finds out whether the nodes accept the key.
    """

    def __init__(
        self,
        backend: Backend | None = None,
        *,
        public_url: str | Iterable[str] | None = (),
        require_dpop: bool = True,
        enforce_locks: bool = True,
        nonce_key: str | bytes | None = None,
        is_first_use: IsFirstUse | None = None,
    ) -> None:
        self.backend = backend or Backend()
        """The client of the backend API, for calls such as `Backend.revoke_access`."""
        if is_first_use is not None and not callable(is_first_use):
            raise ConfigurationError("is_first_use must be an async function of an id and a time in milliseconds")
        own_key = hmac.digest(self.backend.nodes.key.encode(), b"kindred/dpop-nonce/v1", "sha256")
        settings = CheckSettings(
            nonce_key=derive_key(own_key if nonce_key is None else nonce_key),
            is_nonce_key_fixed=nonce_key is not None,
            public_urls=parse_public_urls(() if public_url is None else public_url),
            require_dpop=require_dpop,
            use_shared=SharedReplayCache(is_first_use).use if is_first_use else None,
        )
        self._state = State(Clock(), enforce_locks)
        self._checker = Checker(self._state, settings)
        self._follower = Follower(self.backend.nodes, self._state)

    @property
    def is_ready(self) -> bool:
        """Whether the sessions of at least one region are accepted. It stays true for 24 hours of an outage.

        Read it in an async readiness probe. On the event loop, it also starts an instance that has not yet started.
        """
        # A mounted app gets no lifespan, and no request until it is ready.
        self._follower.begin_if_new()
        return self._state.is_ready

    @property
    def revocations_age_ms(self) -> int | None:
        """The age of this process's copy of the revocations, or None before the first has arrived.

        Export it as a metric. A session that has ended within this time may still be accepted.
        """
        return self._state.age_ms

    @contextmanager
    def watch_session(self, session: Session) -> Iterator[asyncio.Event]:
        """Yields an event that is set when the session is no longer accepted, so that other work can end with it.

        Responses and WebSockets do not need this, because the middleware ends them.

        ```python
        from kindred_server import Kindred, Session

        async def show_as_online(kindred: Kindred, session: Session, online: set[str]) -> None:
            online.add(session.id)
            with kindred.watch_session(session) as refused:
                await refused.wait()
            online.discard(session.id)
        ```
        """
        refused = asyncio.Event()
        if self._state.refusal(session):
            refused.set()
        task = asyncio.create_task(self._state.until_refused(session))
        task.add_done_callback(lambda _: None if task.cancelled() else refused.set())
        try:
            yield refused
        finally:
            task.cancel()

    async def start(self) -> None:
        """Begins to follow the cluster, which the middleware does at startup. It may be called again.

        It returns once `is_ready` is true, every URL has failed, or 5 s have passed. It raises ConfigurationError if
        every URL refuses the key or is not a backend listener. In all cases, it keeps trying in the background.
        """
        await self.checker()
        self._follower.raise_if_misconfigured()

    async def close(self) -> None:
        """Stops following the cluster, which the middleware does at shutdown."""
        await self._follower.stop()

    def guard_response(self, session: Session, method: str) -> ResponseGuard:
        """@private For the middleware."""
        return ResponseGuard(self._state, session, method)

    def current_checker(self) -> Checker | None:
        """@private For threads: the result of `checker`, or None if that may have to wait."""
        return self._checker if self._follower.is_current() else None

    async def checker(self) -> Checker:
        """@private For the middleware: like `start`, but a wrong configuration only leaves the checks undetermined."""
        await self._follower.start()
        return self._checker
