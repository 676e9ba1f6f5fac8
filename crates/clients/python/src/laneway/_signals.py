"""Stops workers on SIGTERM and SIGINT."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

# Several workers can run at once, and a signal has only one handler.
_stops: list[Callable[[], object]] = []
_previous: dict[signal.Signals, Any] = {}


@contextmanager
def stop_on_signals(stop: Callable[[], object]) -> Iterator[None]:
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("work() handles signals, so it needs the main thread; elsewhere use worker()")
    _stops.append(stop)
    if len(_stops) == 1:
        for number in (signal.SIGTERM, signal.SIGINT):
            _previous[number] = signal.signal(number, _handle) or signal.SIG_DFL
    try:
        yield
    finally:
        _stops.remove(stop)
        if not _stops:
            for number, handler in _previous.items():
                signal.signal(number, handler)


def _handle(number: int, frame: FrameType | None) -> None:
    if number == signal.SIGINT:
        # A second Ctrl-C does not wait for the handlers.
        signal.signal(signal.SIGINT, _previous[signal.SIGINT])
    for stop in _stops:
        stop()
