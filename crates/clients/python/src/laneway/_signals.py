"""Stops workers on SIGTERM and SIGINT, beside the program's own handlers."""

from __future__ import annotations

import os
import signal
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

_SIGNALS = (signal.SIGTERM, signal.SIGINT)


class _Handler:
    """Serves all workers that run at once, because a signal has only one handler."""

    def __init__(self) -> None:
        self.stops: list[Callable[[], object]] = []
        self.raised: BaseException | None = None
        self._previous: dict[int, Any] = {number: signal.getsignal(number) for number in _SIGNALS}

    def install(self) -> None:
        for number in _SIGNALS:
            signal.signal(number, self)

    def uninstall(self, number: int) -> None:
        # The program may have set another handler since.
        if signal.getsignal(number) is self:
            signal.signal(number, self._previous[number] or signal.SIG_DFL)

    def __call__(self, number: int, frame: FrameType | None) -> None:
        previous = self._previous[number]
        if not self.stops:
            # The program has put this handler back, or calls it from its own.
            if signal.getsignal(number) is self:
                self.uninstall(number)
                signal.raise_signal(number)
            elif callable(previous):
                previous(number, frame)
            return
        if number == signal.SIGINT:
            # A second Ctrl-C does not wait for the handlers.
            self.uninstall(number)
        for stop in self.stops:
            stop()
        if _is_programs_own(previous):
            try:
                previous(number, frame)
            except BaseException as error:
                # Such as `SystemExit`, which would cut the running handlers short.
                self.raised = error


_current: _Handler | None = None
# The signal masks of the threads that are forking.
_masks = threading.local()


@contextmanager
def stop_on_signals(stop: Callable[[], object]) -> Iterator[None]:
    global _current
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("work() handles signals, so it needs the main thread; elsewhere use worker()")
    handler = _current = _current or _Handler()
    handler.stops.append(stop)
    if len(handler.stops) == 1:
        handler.install()
    try:
        yield
    finally:
        if handler.stops == [stop]:
            _uninstall()
        elif stop in handler.stops:
            handler.stops.remove(stop)
    if handler.raised and not handler.stops:
        raise handler.raised


def is_from_signal_handler(error: BaseException, numbers: Iterable[int] = _SIGNALS) -> bool:
    """A signal handler runs, and raises, in the middle of whatever the main thread does."""
    # It may be a `partial`, or an object that can be called.
    functions = [getattr(each, "func", each) for each in map(signal.getsignal, numbers) if callable(each)]
    handlers = [getattr(code, "__code__", None) for each in functions for code in (each, type(each).__call__)]
    return any(frame.f_code in handlers for frame, _ in traceback.walk_tb(error.__traceback__))


def _is_programs_own(handler: Any) -> bool:
    # The SIGINT handlers of Python and of `asyncio.run` only interrupt the program.
    module = getattr(getattr(handler, "func", handler), "__module__", None)
    return callable(handler) and handler is not signal.default_int_handler and module != "asyncio.runners"


def _uninstall() -> None:
    global _current
    if handler := _current:
        _current = None
        for number in _SIGNALS:
            handler.uninstall(number)
        handler.stops.clear()


def _before_fork() -> None:
    # A child would lose a signal that came before its handlers were restored.
    _masks.saved = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS) if _current else None


def _after_fork() -> None:
    if (mask := getattr(_masks, "saved", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _after_fork_in_child() -> None:
    """A child has no worker to stop. It must end on SIGTERM, which is how a `Pool` terminates it."""
    try:
        _uninstall()
    finally:
        _after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
