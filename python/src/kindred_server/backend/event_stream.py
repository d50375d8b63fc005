"""The resumable stream of all accounts' events."""

import logging
import time
from collections.abc import AsyncGenerator
from contextlib import aclosing

from ..errors import BackendError
from ..events import Event, parse_event
from ..fields import Object, field
from .backoff import Backoff
from .nodes import Nodes, not_kindred

_log = logging.getLogger("kindred_server")


class EventStream:
    """The endless async iterable that `Backend.events` returns. It reconnects by itself, and may then repeat events.

    It raises `BackendError` only if retrying cannot help, as with a wrong key or cursor. Another iteration resumes at
    `cursor`.
    """

    def __init__(self, nodes: Nodes, cursor: str | None, since_ms: int | None) -> None:
        """@private Apps call `Backend.events`."""
        self._nodes = nodes
        self._since_ms = since_ms
        self.cursor = cursor
        """Save this to resume later. It covers only events that the loop has finished with.

        In a stream that began without a cursor, it is None until the node has sent one.
        """

    async def __aiter__(self) -> AsyncGenerator[Event, None]:
        urls, backoff = self._nodes.urls, Backoff()
        index = failures = 0
        started_ms = time.time_ns() // 1_000_000
        while True:
            url = urls[index]
            try:
                async with aclosing(self._nodes.lines(url, "/v1/events", self._request())) as lines:
                    async for line in lines:
                        if line.get("type") == "checkpoint":
                            self.cursor = field(line, "cursor", str)
                            failures = 0
                            backoff.record_success()
                        elif "data" in line:
                            yield parse_event(line)
            except ValueError as error:
                raise not_kindred(url, str(error)) from error
            except BackendError as error:
                # One node with a bad certificate or key file must not end a stream that the others can serve.
                if not error.retryable and (error.reason == "INVALID_REQUEST" or failures + 1 >= len(urls)):
                    raise
                if failures < len(urls):
                    _log.warning("The event stream will reconnect: %s", error)
                if self._since_ms is None:
                    # Until there is a cursor, each new attempt would start at a later "now", and skip events.
                    self._since_ms = started_ms
                failures += 1
                await backoff.after_failure(error.retry_after_ms)
            else:
                await backoff.after_end()
            # Also after a normal end, because a node that is cut off from a shard still sends checkpoints.
            index = (index + 1) % len(urls)

    def _request(self) -> Object:
        if self.cursor is not None:
            return {"cursor": self.cursor}
        return {} if self._since_ms is None else {"since_ms": self._since_ms}
