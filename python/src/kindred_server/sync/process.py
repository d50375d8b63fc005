"""State that a fork must not share, and the thread on which a process follows the cluster."""

import asyncio
import os
import selectors
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Generic, TypeVar

T = TypeVar("T")
# A process id alone could be that of a dead ancestor. This count alone would miss the forks of a server written in C.
_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


class PerProcess(Generic[T]):
    """A value that each process creates at its first use.

    A child never touches its parent's value or lock, which another thread may have been using during the fork. It keeps
    them, because their finalizers would act on the parent's connections.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._locks: dict[tuple[int, int], threading.Lock] = {}
        self._values: dict[tuple[int, int], T] = {}

    def get(self) -> T:
        process = os.getpid(), _forks
        if process not in self._values:
            with self._locks.setdefault(process, threading.Lock()):
                if process not in self._values:
                    self._values[process] = self._create()
        return self._values[process]


def new_loop() -> asyncio.AbstractEventLoop:
    # An epoll instance is shared with forked children, whose exit could unregister the parent's sockets.
    return asyncio.SelectorEventLoop(getattr(selectors, "PollSelector", selectors.SelectSelector)())


def _start_loop() -> asyncio.AbstractEventLoop:
    loop = new_loop()
    threading.Thread(target=loop.run_forever, name="kindred", daemon=True).start()
    return loop


_loop = PerProcess(_start_loop)


def run_in_background(coroutine: Coroutine[Any, Any, T]) -> T:
    """Waits for a coroutine on the background thread. Only that thread changes the keys and the revocations."""
    return asyncio.run_coroutine_threadsafe(coroutine, _loop.get()).result()
