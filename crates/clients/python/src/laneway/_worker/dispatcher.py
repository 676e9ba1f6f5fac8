"""Runs handlers, in order within each lane, and turns their results into settlements."""

from __future__ import annotations

import asyncio
import logging
import math
import random
import threading
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic

from .. import _sentry
from .._message import Message
from .leases import Batch
from .outcomes import UNCOMMITTED, Failed, fail
from .source import Settlement, Source

_log = logging.getLogger("laneway")

# Starts a handler. A task can be cancelled; a plain future stands for a thread, which cannot.
StartHandler = Callable[[Message], "asyncio.Future[None]"]

# A worker holds about as many messages as its handlers finish in this time.
# It is short, because an urgent message may arrive. Lanes and FIFO groups have no priorities.
_PREFETCH_SECONDS = 0.025
_ORDERED_PREFETCH_SECONDS = 1.0
_PREFETCH_MAX = 1000
# If handlers turn slow, messages that have waited this long for one go back, so that other workers get them.
_WAIT_SECONDS_MAX = 5.0
# They all go back if no handler finishes in this time plus twice the usual time.
_STALL_SECONDS = 0.025
# Receiving pauses while this many messages wait in lanes whose retry is delayed.
_DELAYED_MAX = 10_000
# The weight of the latest handler in their mean duration.
_SMOOTHING = 0.2
_RETRY_SECONDS_DEFAULT = 1.0
_RETRY_SECONDS_MAX = 60.0


class Dispatcher:
    def __init__(
        self,
        source: Source,
        start: StartHandler,
        concurrency: int,
        prefetch: int | None,
        retry_delay: float | None,
        timeout: float | None,
        settle: Callable[[Settlement], None],
        has_room: asyncio.Event,
    ) -> None:
        self._source, self._start, self._concurrency, self._settle = source, start, concurrency, settle
        self._prefetch, self._retry_delay, self._has_room = prefetch, retry_delay, has_room
        self._timeout = timeout
        self.running: dict[Batch, asyncio.Future[None]] = {}
        self._ready: deque[Batch] = deque()
        self._delayed: dict[Batch, tuple[asyncio.TimerHandle, Settlement]] = {}
        # A lane's next batch can arrive while a handler that lost its lease is still running.
        self._lanes: dict[str, deque[Batch]] = {}
        self._held = self._held_in_delay = 0
        self._handled = 0
        self._mean_seconds = 0.0
        self._review: asyncio.TimerHandle | None = None
        # Whether the last message had a lane or group. Unknown until the first.
        self._is_ordered: bool | None = None
        self._is_stopping = False

    def wanted(self, requested: Sequence[int], parts: int = 1) -> int:
        """How many messages to receive now, beside receives of the sizes in `requested`.

        The room is divided among `parts` receives, of which this is the first.
        """
        return 0 if self._held_in_delay >= _DELAYED_MAX else self._room(requested, parts)

    def is_divisible(self) -> bool:
        """Whether its messages may come through several receives at once, which can overtake each other."""
        return self._concurrency > 1

    def spare_handlers(self) -> int:
        return max(0, self._concurrency - len(self.running) - len(self._ready))

    def prefetches(self) -> bool:
        return self._per_handler() > 1

    def resize(self, concurrency: int) -> None:
        self._concurrency = concurrency
        self._has_room.set()
        self._dispatch()

    def _per_handler(self) -> int:
        if self._prefetch or not self._may_prefetch():
            return (self._prefetch or 0) + 1
        horizon = _ORDERED_PREFETCH_SECONDS if self._is_ordered else _PREFETCH_SECONDS
        # It grows with the number of samples, so that one quick handler does not fetch a backlog.
        return min(self._handled + 1, int(horizon / max(self._mean_seconds, 1e-6)))

    def _room(self, requested: Sequence[int], parts: int) -> int:
        idle = math.ceil(max(0, self.spare_handlers() - sum(requested)) / parts)
        if not self._may_prefetch():
            # A second message might be of the same lane, and would then wait.
            fills = self._is_ordered is False or self.wants_one_per_group()
            return min(idle, self._source.batch_max if fills else 1)
        per_handler = self._per_handler()
        if self._prefetch:
            capacity = self._concurrency + self._prefetch
        else:
            capacity = min(per_handler * self._concurrency, _PREFETCH_MAX)
        room = math.ceil((capacity - (self._held - self._held_in_delay) - sum(requested)) / parts)
        if self._is_ordered:
            # All of a receive may be from one lane, and so for one handler.
            room = min(room, per_handler)
        return min(max(room, idle), self._source.batch_max)

    def _may_prefetch(self) -> bool:
        return self._source.hints["mayPrefetch"] if self._prefetch is None else self._prefetch > 0

    def wants_one_per_group(self) -> bool:
        return not self._may_prefetch() and bool(self._source.hints.get("onePerGroup"))

    def add(self, batch: Batch) -> None:
        self._held += len(batch.messages)
        self._is_ordered = batch.lane is not None
        if batch.lane is not None:
            batches = self._lanes.setdefault(batch.lane, deque())
            batches.append(batch)
            if len(batches) > 1:
                return
        self._ready.append(batch)
        self._dispatch()

    def interrupt(self, batch: Batch) -> None:
        """Gives up a batch. It is released once its handler has ended."""
        if batch.lost.is_set():
            return
        batch.lost.set()
        if batch in self._delayed:
            self._end_delay(batch)
        else:
            self._cancel(batch)

    def _cancel(self, batch: Batch) -> None:
        if isinstance(task := self.running.get(batch), asyncio.Task):
            task.cancel()

    def stop(self) -> None:
        """Starts no more handlers, and releases the messages that wait."""
        self._is_stopping = True
        for batch in list(self._delayed):
            self._end_delay(batch)
        self._dispatch()

    def close(self) -> None:
        """Ends its own tasks, which may wait for a handler that hangs."""

    def _dispatch(self) -> None:
        while self._ready and (self._is_stopping or len(self.running) < self._concurrency):
            batch = self._ready.popleft()
            if self._is_stopping or batch.lost.is_set():
                self._close(batch)
            else:
                self._run(batch)
        if self._ready and not self._review and self._prefetch is None:
            seconds = min(_STALL_SECONDS + 2 * self._mean_seconds, _WAIT_SECONDS_MAX)
            self._review = asyncio.get_running_loop().call_later(seconds, self._release_stale, self._handled)

    def _run(self, batch: Batch) -> None:
        _sentry.fork_scopes(batch.messages[0])
        future = self.running[batch] = self._start(batch.messages[0])
        finished = partial(self._finished, batch, monotonic())
        future.add_done_callback(finished)
        if timeout := batch.messages[0]._timeout or self._timeout:
            _call_unless_done(future, timeout, partial(self._time_out, batch, finished, timeout))

    def _time_out(
        self, batch: Batch, finished: Callable[[asyncio.Future[None]], None], timeout: float
    ) -> None:
        """Fails the message without waiting for its handler, which may never end."""
        future = self.running[batch]
        if future.done() or batch.messages[0]._is_in_transaction:
            return
        if (left := batch.messages[0]._timeout_from + timeout - monotonic()) > 0:
            _call_unless_done(future, min(left, timeout), partial(self._time_out, batch, finished, timeout))
            return
        future.remove_done_callback(finished)
        if not batch.lost.is_set():
            # The handler sees a lost lease, while the worker keeps the batch in order to fail it.
            batch.lost.set()
            batch.lost = threading.Event()
        outcome: asyncio.Future[None] = future.get_loop().create_future()
        outcome.set_exception(self._abandon(future, timeout))
        finished(outcome)

    def _abandon(self, future: asyncio.Future[None], timeout: float) -> TimeoutError:
        # Otherwise asyncio logs that its exception was never retrieved.
        future.add_done_callback(lambda done: done.cancelled() or done.exception())
        if isinstance(future, asyncio.Task):
            future.cancel()
        return TimeoutError(f"the handler timed out after {timeout:g} s")

    def _release_stale(self, handled_before: int) -> None:
        self._review = None
        has_stalled = self._handled == handled_before
        while self._ready and (has_stalled or monotonic() - self._ready[0].received >= _WAIT_SECONDS_MAX):
            # The slow handlers have not finished, so the mean does not show them yet. Measuring starts anew.
            self._handled = 0
            self._close(self._ready.popleft())
        self._dispatch()

    def _finished(self, batch: Batch, started: float, future: asyncio.Future[None]) -> None:
        del self.running[batch]
        self._has_room.set()
        self._handled += 1
        weight = max(_SMOOTHING, 1 / self._handled)
        self._mean_seconds += weight * (monotonic() - started - self._mean_seconds)
        message = batch.messages[0]
        error = asyncio.CancelledError() if future.cancelled() else future.exception()
        if error is None:
            error = RuntimeError(UNCOMMITTED) if message._awaits_commit else message._failure
        if batch.lost.is_set() and not message._is_in_transaction:
            if message._is_interrupted and message._attempts_max == 1 and not message._confirm_start:
                # Releasing it would run it a second time.
                interrupted = Failed("nack", "interrupted by shutdown")
                self._settle_first(batch, fail(message, interrupted, None))
            self._close(batch)
        elif error is None or message._is_in_transaction:
            if error:
                _log.error("the handler of %r failed after its transaction", message, exc_info=error)
            self._settle_first(batch, Settlement(message, "ack"))
            self._continue(batch)
        else:
            self._fail(batch, fail(message, error, self._backoff(message)))
        self._dispatch()

    def _continue(self, batch: Batch) -> None:
        if batch.messages:
            # Finishing a batch before starting another frees its lane sooner.
            self._ready.appendleft(batch)
        else:
            self._close(batch)

    def _backoff(self, message: Message) -> float | None:
        """`None` if the queue's own backoff applies."""
        if not self._source.hints["needsBackoff"]:
            return None
        first = self._retry_delay
        if first is None:
            first = 0 if self._source.is_retried_at_once() else _RETRY_SECONDS_DEFAULT
        doubled = first * 2.0 ** min(message.attempt - 1, 32)
        return max(first, min(doubled, _RETRY_SECONDS_MAX)) * random.uniform(0.5, 1)

    def _fail(self, batch: Batch, failure: Settlement) -> None:
        broker_delays = failure.verb in ("nack", "sleep") and self._source.delays_retries
        if failure.delay and not broker_delays and not self._is_stopping:
            timer = asyncio.get_running_loop().call_later(failure.delay, self._end_delay, batch)
            self._delayed[batch] = timer, failure
            self._held_in_delay += len(batch.messages)
        else:
            self._settle_first(batch, failure)
            self._close(batch)

    def _end_delay(self, batch: Batch) -> None:
        timer, failure = self._delayed.pop(batch)
        timer.cancel()
        self._held_in_delay -= len(batch.messages)
        self._settle_first(batch, failure)
        self._close(batch)
        self._dispatch()

    def _settle_first(self, batch: Batch, settlement: Settlement) -> None:
        batch.messages.popleft()
        self._held -= 1
        self._settle(settlement)

    def _close(self, batch: Batch) -> None:
        """Releases the rest of a batch, and lets the lane's next one run."""
        while batch.messages:
            self._settle_first(batch, Settlement(batch.messages[0], "release"))
        if batch.lane is not None:
            batches = self._lanes[batch.lane]
            batches.popleft()
            if batches:
                self._ready.append(batches[0])
            else:
                del self._lanes[batch.lane]


def _call_unless_done(future: asyncio.Future[None], seconds: float, callback: Callable[[], None]) -> None:
    timer = future.get_loop().call_later(seconds, callback)
    future.add_done_callback(lambda _: timer.cancel())
