"""Keeps async handlers that block the event loop from blocking it for a whole lease in a row.

The loop runs all tasks that are ready before it does any I/O. So after a stall, a handler's next step waits
for the requests that are due. Tasks that a handler starts escape that, so a long stall also lowers the
concurrency of the worker command. Elsewhere, such a task cannot be told from one of the application.
"""

from __future__ import annotations

import asyncio
import math
import types
from collections.abc import Callable, Coroutine, Generator, Iterable
from time import monotonic
from typing import Any
from weakref import WeakKeyDictionary

from .._message import Message

_TICK_SECONDS = 0.05
_STALL_SECONDS = 0.1
# After a shorter stall, waiting for settlements would cost more than it saves.
_FLUSH_STALL_SECONDS = 1.0
# Handlers go on after this time, or this multiple of the stall, even if the broker does not respond.
_HOLD_SECONDS_MAX = 3.0
_HOLD_STALLS_MAX = 5


class Watcher:
    """One worker's share. `is_behind` says whether a renewal, or with `True` also a settlement, is due."""

    def __init__(self, lease: float, is_behind: Callable[[bool], bool], resize: Callable[[], None]) -> None:
        self._lease, self.is_behind, self._resize = lease, is_behind, resize
        self._stalls: list[float] = []

    def limit(self, concurrency: int, starts: Iterable[float]) -> int:
        """How many handlers can repeat the longest recent stall within half a lease.

        Those that started before that time do not count, because they may be waiting for another job.
        """
        if not self._stalls:
            return concurrency
        waiting = sum(each < monotonic() - self._lease / 2 for each in starts)
        return min(max(1, int(self._lease / 2 / max(self._stalls))) + waiting, concurrency)

    @property
    def has_stalled(self) -> bool:
        return bool(self._stalls)

    def on_stall(self, seconds: float) -> None:
        if self._stalls or seconds >= self._lease / 2:
            self._stalls.append(seconds)
            loop = asyncio.get_running_loop()
            loop.call_soon(self._resize)
            loop.call_later(self._lease / 2, self._forget)

    def _forget(self) -> None:
        del self._stalls[0]
        self._resize()


class Pacer:
    """All workers of a loop share one, because a handler of any of them blocks all."""

    def __init__(self) -> None:
        self.watchers: set[Watcher] = set()
        self._handlers = 0
        # When the loop should next turn; infinite while no handler runs.
        self._tick_at = math.inf
        self._hold_until = -math.inf
        self._holds_starts = self._holds_steps = False

    @types.coroutine
    def run(self, handler: Coroutine[Any, Any, None], message: Message) -> Generator[Any, Any, None]:
        """Like `await handler`."""
        self._handlers += 1
        if self._tick_at == math.inf:
            self._tick()
        is_start = True
        error: BaseException | None = None
        try:
            while True:
                if error is None and self._holds(is_start):
                    error = yield from self._hold(message, is_start).__await__()
                try:
                    awaited = handler.send(None) if error is None else handler.throw(error)
                except StopIteration:
                    return
                is_start, error = False, None
                try:
                    yield awaited
                except BaseException as thrown:
                    error = thrown
        finally:
            self._handlers -= 1
            error = None

    async def _hold(self, message: Message, is_start: bool) -> BaseException | None:
        """Suspends the handler's timeout meanwhile. Returns a cancellation, which the handler must get."""
        before, message._attempt.timeout_from = message._attempt.timeout_from, math.inf
        try:
            while self._holds(is_start):  # noqa: ASYNC110
                await asyncio.sleep(_TICK_SECONDS)
        except asyncio.CancelledError as cancellation:
            return cancellation
        finally:
            message._attempt.timeout_from = monotonic() if is_start else before
        return None

    def _holds(self, is_start: bool) -> bool:
        self._measure()
        return self._holds_steps or (is_start and self._holds_starts)

    def _measure(self) -> None:
        if (lag := monotonic() - self._tick_at) >= _STALL_SECONDS:
            self._tick_at = monotonic()
            self._hold_until = self._tick_at + min(_HOLD_STALLS_MAX * lag, _HOLD_SECONDS_MAX)
            self._holds_starts |= lag >= _FLUSH_STALL_SECONDS
            self._holds_steps = self._is_behind(False)
            for watcher in self.watchers:
                watcher.on_stall(lag)

    def _is_behind(self, with_settlements: bool) -> bool:
        is_recent = monotonic() < self._hold_until
        return is_recent and any(each.is_behind(with_settlements) for each in self.watchers)

    def _tick(self) -> None:
        self._measure()
        self._holds_steps = self._is_behind(False)
        self._holds_starts = self._holds_starts and self._is_behind(True)
        self._tick_at = monotonic() + _TICK_SECONDS if self._handlers else math.inf
        if self._handlers:
            asyncio.get_running_loop().call_later(_TICK_SECONDS, self._tick)


_pacers: WeakKeyDictionary[asyncio.AbstractEventLoop, Pacer] = WeakKeyDictionary()


def pacer() -> Pacer:
    loop = asyncio.get_running_loop()
    return _pacers.get(loop) or _pacers.setdefault(loop, Pacer())
