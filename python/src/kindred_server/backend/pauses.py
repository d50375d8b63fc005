"""Notices that the process has been paused, as on a serverless platform."""

import asyncio
from collections.abc import Callable
from contextvars import Context

from ..checks.clock import Clock

PAUSE_MS_MIN = 2_000


class Pauses:
    """It reads the wall clock, because the monotonic one stands still in a suspended machine."""

    def __init__(self, on_resume: Callable[[], None]) -> None:
        self._on_resume = on_resume
        self._clock = Clock()
        self._last_run_ms = 0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self.stop()
        self._last_run_ms = self._clock.wall_ms()
        self._tick()

    def stop(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer = None

    def has_run_lately(self) -> bool:
        """Whether the timer runs, and `detect` would find no pause. Any thread may call this."""
        return self._timer is not None and abs(self._clock.wall_ms() - self._last_run_ms) <= PAUSE_MS_MIN

    def detect(self) -> bool:
        """After a pause, a request or a line of the stream may be handled before the timer, so those call this too."""
        now_ms = self._clock.wall_ms()
        was_paused = self._timer is not None and abs(now_ms - self._last_run_ms) > PAUSE_MS_MIN
        if was_paused:
            self._on_resume()
        # Last, so that another thread does not take the state from before the pause for current.
        self._last_run_ms = now_ms
        return was_paused

    def _tick(self) -> None:
        self.detect()
        self._timer = asyncio.get_running_loop().call_later(PAUSE_MS_MIN / 4 / 1000, self._tick, context=Context())
