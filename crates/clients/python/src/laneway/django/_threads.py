"""The thread in which one async handler queries."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any, TypeVar

T = TypeVar("T")

Calls = Iterator[Callable[[], None]]


class HandlerThread(Executor):
    """It starts at the first call. Unlike a `ThreadPoolExecutor`, it never keeps the process from exiting."""

    def __init__(self, serve: Callable[[Calls], None]) -> None:
        """`serve` is the thread's body, and must make each call. The calls end at `shutdown`."""
        self._serve = serve
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        self.is_started = False

    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        with self._lock:
            if not self.is_started:
                calls = iter(self._calls.get, None)
                threading.Thread(target=self._serve, args=[calls], name="laneway-django", daemon=True).start()
                self.is_started = True
        future: Future[T] = Future()
        self._calls.put(partial(_call, future, partial(function, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = False, *, cancel_futures: bool = False) -> None:
        """The calls that were submitted still run. It never waits for them."""
        self._calls.put(None)


def _call(future: Future[T], function: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)
            # The traceback leads to this frame. A cycle would keep the handler's variables in memory.
            del future, function
