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
from .shared_replay import IsFirstUse, SharedReplayCache


class Kindred:
    """Follows the cluster's keys and revocations for `KindredMiddleware`. Create one for each process.

    Args:
        backend: The client of the backend API. By default it is configured by the environment.
        public_url: The URLs at which devices reach the app, such as https://chat.example/api. By default, a proof must
            name the request's own scheme and Host.
        require_dpop: False also accepts bearer tokens over HTTP, so that a copied token works.
        enforce_locks: True refuses the tokens, and closes the WebSockets, of a locked account.
        nonce_key: A secret of at least 32 bytes. Processes that share it accept each other's DPoP nonces. By default
            the cluster supplies it.
        is_first_use: A replay cache for all processes. Without it, each accepts a captured request once. This async
            function atomically stores an id for a number of milliseconds, and returns whether the id is new.
    """

    def __init__(
        self,
        backend: Backend | None = None,
        *,
        public_url: str | Iterable[str] = (),
        require_dpop: bool = True,
        enforce_locks: bool = False,
        nonce_key: str | bytes | None = None,
        is_first_use: IsFirstUse | None = None,
    ) -> None:
        self.backend = backend or Backend()
        if is_first_use is not None and not callable(is_first_use):
            raise ConfigurationError("is_first_use must be an async function of an id and a time in milliseconds")
        own_key = hmac.digest(self.backend.nodes.key.encode(), b"kindred/dpop-nonce/v1", "sha256")
        settings = CheckSettings(
            nonce_key=derive_key(own_key if nonce_key is None else nonce_key),
            is_nonce_key_fixed=nonce_key is not None,
            public_urls=parse_public_urls(public_url),
            require_dpop=require_dpop,
            use_shared=SharedReplayCache(is_first_use).use if is_first_use else None,
        )
        self._state = State(Clock(), enforce_locks)
        self._checker = Checker(self._state, settings)
        self._follower = Follower(self.backend.nodes, self._state)

    @property
    def is_ready(self) -> bool:
        """Whether the sessions of at least one region are accepted. It stays true for 24 hours of an outage."""
        # A mounted app gets no lifespan, and no request until it is ready.
        self._follower.begin_if_new()
        return self._state.is_ready

    @property
    def revocations_age_ms(self) -> int | None:
        """How old the revocations are by which sessions are accepted; None before the first have arrived."""
        return self._state.age_ms

    @contextmanager
    def watch_session(self, session: Session) -> Iterator[asyncio.Event]:
        """For a streamed response. The event is set when the session ends, or is no longer accepted."""
        refused = asyncio.Event()
        if self._state.recheck(session):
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

    async def checker(self) -> Checker:
        """For the middleware: like `start`, but a wrong configuration only leaves the checks undetermined."""
        await self._follower.start()
        return self._checker
