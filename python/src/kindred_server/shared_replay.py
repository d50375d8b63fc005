"""Calls the app's hook for a replay cache that its processes share."""

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

from .checks.nonces import CLOCK_SKEW_MS_MAX, NONCE_TTL_MS
from .checks.verdict import bad_proof, undetermined

IsFirstUse = Callable[[str, int], Awaitable[object]]
TIMEOUT_S = 2
# A nonce may be ahead of the process that first sees it, and another process may be behind.
_TTL_MS = NONCE_TTL_MS + 2 * CLOCK_SKEW_MS_MAX
_log = logging.getLogger("kindred_server")


class SharedReplayCache:
    def __init__(self, is_first_use: Callable[[str, int], Any]) -> None:
        self._is_first_use = is_first_use
        self._is_failing = False

    async def use(self, proof_id: bytes) -> None:
        """Records the use of a proof, and raises Refusal unless it is the first."""
        with self._reporting():
            async with asyncio.timeout(TIMEOUT_S):
                is_first = await self._is_first_use(proof_id.hex(), _TTL_MS)
        if not is_first:
            raise bad_proof("DPOP_REPLAYED")

    def use_blocking(self, proof_id: bytes) -> None:
        """Like `use`, for a plain function."""
        with self._reporting():
            is_first = self._is_first_use(proof_id.hex(), _TTL_MS)
            # An awaitable is true, and would admit every replay.
            if inspect.isawaitable(is_first):
                raise TypeError("is_first_use has returned an awaitable; give SyncKindred a blocking function")
        if not is_first:
            raise bad_proof("DPOP_REPLAYED")

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if not self._is_failing:
                _log.exception("is_first_use has failed; requests get 503 until it works again")
            self._is_failing = True
            raise undetermined() from error
        self._is_failing = False
