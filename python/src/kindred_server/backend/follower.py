"""The background task that applies /v1/follow to the state."""

import asyncio
import logging
import random
from contextlib import aclosing
from contextvars import Context

from ..checks.state import State
from ..errors import BackendError, ConfigurationError
from ..fields import Object, field
from .backoff import Backoff
from .failover import AGE_MS_MAX, Failover
from .nodes import Nodes, is_rejection, not_kindred
from .pauses import PAUSE_MS_MIN, Pauses

STARTUP_S_MAX = 5
# How long after a pause checks wait for the missed revocations, before the cluster counts as down.
CATCH_UP_S_MAX = 10
# The rest of that wait once every node has failed. The network may return later than the process.
CATCH_UP_RETRY_S = 2
_log = logging.getLogger("kindred_server")


class Follower:
    def __init__(self, nodes: Nodes, state: State) -> None:
        self._nodes = nodes
        self._state = state
        self._cursor: str | None = None
        self._task: asyncio.Task[None] | None = None
        self._may_check = asyncio.Event()
        self._deadline: asyncio.TimerHandle | None = None
        self._was_paused = False
        self._pauses = Pauses(self._resume)
        self._backoff = Backoff()
        self._failover = Failover(state.clock)
        # The latest failure of each URL since the last healthy checkpoint.
        self._failures: dict[str, BackendError] = {}

    async def start(self) -> None:
        """Starts the task unless it runs. Waits until it is in sync, every URL has failed or the time is up."""
        # A task whose event loop has stopped is not done, but it receives no more revocations.
        if self._task is None or self._task.done() or not self._task.get_loop().is_running():
            self._begin()
        while self._pauses.detect() or not self._may_check.is_set():
            await self._may_check.wait()

    def is_current(self) -> bool:
        """Whether `start` would have nothing to do or to wait for. Any thread may call this."""
        is_running = self._task is not None and not self._task.done()
        return is_running and self._pauses.has_run_lately() and self._may_check.is_set()

    def begin_if_new(self) -> None:
        """Starts the task if it has never run, and this thread has an event loop."""
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return
        if self._task is None:
            self._begin()

    def _begin(self) -> None:
        self._may_check = asyncio.Event()
        self._pauses.start()
        self._launch(STARTUP_S_MAX)

    async def stop(self) -> None:
        self._pauses.stop()
        if self._task is not None and self._task.cancel():
            await asyncio.wait([self._task])

    def raise_if_misconfigured(self) -> None:
        errors = [error for error in self._failures.values() if _is_misconfiguration(error)]
        if len(errors) == len(self._nodes.urls):
            raise ConfigurationError(f"cannot follow Kindred at {', '.join(self._nodes.urls)}: {errors[0]}")

    def _resume(self) -> None:
        """Starts a new stream, because the lines that were buffered during the pause would pass for current."""
        if self._task is not None:
            self._task.cancel()
        self._was_paused = True
        self._may_check.clear()
        self._launch(CATCH_UP_S_MAX)

    def _launch(self, wait_s: float) -> None:
        self._failures.clear()
        self._backoff.reset()
        # If a request starts the task, the task must not keep that request's context, such as its trace.
        self._task = asyncio.create_task(self._run(), name="kindred follower", context=Context())
        self._release_after(wait_s)

    def _release_after(self, wait_s: float) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        self._deadline = asyncio.get_running_loop().call_later(wait_s, self._may_check.set)

    async def _run(self) -> None:
        urls = self._nodes.urls
        index = random.randrange(len(urls))
        self._failover.arrive()
        is_first = True
        while True:
            url = urls[index]
            try:
                await self._follow(url, is_first)
            except BackendError as error:
                if error.status == 400 and error.reason == "INVALID_REQUEST" and self._cursor is not None:
                    # The snapshot that follows only adds to the known revocations.
                    self._cursor = None
                else:
                    self._record_failure(url, error)
            except Exception as error:
                # Without this task, the process would accept ended sessions for the whole fail-static period.
                self._record_failure(url, not_kindred(url, repr(error)))
            else:
                # The next request acknowledges the cursor.
                await self._backoff.after_end()
                is_first = False
                continue
            # A single URL is also called again, because a load balancer may then choose another node.
            index = (index + 1) % len(urls)
            is_first = True
            await self._backoff.after_failure()
            self._failover.arrive()

    async def _follow(self, url: str, is_first: bool) -> None:
        body = {} if self._cursor is None else {"cursor": self._cursor}
        is_idle = True
        async with aclosing(self._nodes.lines(url, "/v1/follow", body)) as lines:
            async for line in lines:
                self._pauses.detect()
                if self._task is not asyncio.current_task():
                    raise asyncio.CancelledError
                self._state.apply(line)
                if line.get("type") != "checkpoint":
                    is_idle = False
                    continue
                self._cursor = field(line, "cursor", str)
                self._failover.observe(line)
                if self._failover.has_contact:
                    self._record_success(url)
                    self._release_if_caught_up(line, is_idle or not is_first)
                # The cursor does not cover a part of a snapshot, so the next node would start that again.
                if is_idle:
                    self._failover.raise_if_due()
                is_idle = True
        self._failover.raise_if_due()

    def _release_if_caught_up(self, checkpoint: Object, has_no_backlog: bool) -> None:
        """If a shard is down, the others are complete once the node has no more to send, or has ended a response."""
        sync = checkpoint.get("sync") or checkpoint["partial_sync"]
        if not self._was_paused or sync["newest_age_ms" if has_no_backlog else "oldest_age_ms"] <= PAUSE_MS_MIN:
            self._was_paused = False
            self._may_check.set()

    def _record_success(self, url: str) -> None:
        if self._failures:
            _log.info("Following Kindred at %s", url)
        self._failures.clear()
        self._backoff.record_success()

    def _record_failure(self, url: str, error: BackendError) -> None:
        previous = self._failures.get(url)
        if previous is None or previous.reason != error.reason:
            level = logging.ERROR if _is_misconfiguration(error) else logging.WARNING
            _log.log(level, "Cannot follow Kindred at %s, and will keep trying: %s", url, error)
        self._failures[url] = error
        if len(self._failures) < len(self._nodes.urls):
            return
        if any(map(is_rejection, self._failures.values())):
            # A load balancer may have other nodes behind one URL, so a process that was up to date may try again.
            self._state.distrust(0 if self._was_paused else AGE_MS_MAX)
        if previous is None:
            self._release_after(CATCH_UP_RETRY_S if self._was_paused else 0)


def _is_misconfiguration(error: BackendError) -> bool:
    return error.reason in ("CALLER_NOT_ALLOWED", "NOT_KINDRED")
