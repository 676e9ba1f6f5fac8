"""Runs handlers, in order within each lane, and turns their results into settlements."""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections import deque
from collections.abc import Callable
from functools import partial
from time import monotonic

from .. import _sentry
from .._message import Flag, Message, OnTimeout
from .attempt import attempt_of
from .leases import Batch
from .outcomes import SHUTDOWN, conclude, failure_of, is_unknown_job
from .prefetch import Prefetch
from .source import Settlement, Source
from .suspects import gate

_log = logging.getLogger("laneway")

# Starts a handler. A task can be cancelled; a plain future stands for a thread, which cannot.
StartHandler = Callable[[Message], "asyncio.Future[None]"]

# If handlers turn slow, messages that have waited this long for one go back, so that other workers get them.
_WAIT_SECONDS_MAX = 5.0
# They all go back if no handler finishes in this time plus twice the usual time.
_STALL_SECONDS = 0.025
_SUSPECT_POLL_SECONDS = 0.02
_GIVE_BACK_SECONDS = 1
# How long a handler has to end after its timeout, before the log names it.
_RUNS_ON_SECONDS = 1.0
_RETRY_SECONDS_DEFAULT = 1.0
_RETRY_SECONDS_MAX = 60.0


class Dispatcher:
    def __init__(
        self,
        source: Source,
        start: StartHandler,
        prefetch: Prefetch,
        retry_delay: float | None,
        timeout: float | None,
        on_timeout: OnTimeout | None,
        settle: Callable[[Settlement], None],
        has_room: asyncio.Event,
    ) -> None:
        self._source, self._start, self._settle = source, start, settle
        self._prefetch, self._retry_delay, self._has_room = prefetch, retry_delay, has_room
        self._timeout, self._on_timeout = timeout, on_timeout
        self.running: dict[Batch, asyncio.Future[None]] = {}
        self._ready: deque[Batch] = deque()
        self._delayed: dict[Batch, tuple[asyncio.TimerHandle, Settlement]] = {}
        # A lane's next batch can arrive while a handler that lost its lease is still running.
        self._lanes: dict[str, deque[Batch]] = {}
        self._held = self._held_in_delay = 0
        self._timed_out: dict[Batch, TimeoutError] = {}
        # The handlers that run on after their timeout.
        self._overdue: set[asyncio.Future[None]] = set()
        self._waiting_suspects: list[Batch] = []
        self._review: asyncio.TimerHandle | None = None
        self._is_stopping = self.runs_tasks = self.has_interrupted = False

    @property
    def unfinished(self) -> int:
        return self._held - self._held_in_delay

    @property
    def runs(self) -> int:
        return len(self.running) + len(self._ready) + len(self._waiting_suspects)

    @property
    def delayed(self) -> int:
        """The messages that it holds until the end of a postponement or a lane's backoff."""
        return self._held_in_delay

    @property
    def is_hung(self) -> bool:
        """Whether all handlers are past their timeout. Any thread may ask."""
        overdue = self._overdue.copy()
        return len(overdue) >= self._prefetch.concurrency and overdue.issuperset(self._handlers())

    @property
    def longest_timeout(self) -> float:
        """Among the running handlers, or 0. Any thread may ask."""
        firsts = [message for batch in self.running.copy() for message in list(batch.messages)[:1]]
        return max((attempt_of(each).timeout or self._timeout or 0 for each in firsts), default=0)

    def _handlers(self) -> list[asyncio.Future[None]]:
        return list(self.running.copy().values())

    @property
    def reserve_seconds(self) -> float:
        """How long the prefetched jobs will keep the handlers busy."""
        jobs = len(self._ready) if self._ready and self._ready[0].starts_by else 0
        return jobs * self._prefetch.mean_seconds / self._prefetch.concurrency

    def resize(self, concurrency: int) -> None:
        self._prefetch.concurrency = concurrency
        self._has_room.set()
        self._dispatch()

    def add(self, batch: Batch, refused: set[Message]) -> None:
        """Gives back the first message that is `refused`, and those after it."""
        while refused and not refused.isdisjoint(batch.messages):
            self._settle(Settlement(batch.messages.pop(), "release", delay=_GIVE_BACK_SECONDS))
        if not batch.messages:
            return
        self._held += len(batch.messages)
        if batch.lane is not None:
            batches = self._lanes.setdefault(batch.lane, deque())
            batches.append(batch)
            if len(batches) > 1:
                return
        self._ready.append(batch)
        self._dispatch()

    def add_job(self, batch: Batch, refused: set[Message], starts_by: float | None) -> None:
        """Without `starts_by` it must not wait, although prefetched jobs may have taken its handler."""
        batch.starts_by = starts_by
        if starts_by or batch.lane is not None or self.runs < self._prefetch.concurrency:
            self.add(batch, refused)
        else:
            self._settle(Settlement(batch.messages.pop(), "release"))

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
        self._resume_suspects()

    def interrupt_all(self) -> None:
        for batch in {handler: batch for batch, handler in self.running.items()}.values():
            _log.warning("interrupting the handler of %r to shut down", batch.messages[0])
            self.has_interrupted = True
        for batch in list(self.running):
            if not batch.lost.is_set():
                attempt_of(batch.messages[0]).interruption = SHUTDOWN
            self.interrupt(batch)

    @property
    def running_jobs(self) -> dict[Batch, Message]:
        return {batch: batch.messages[0] for batch in self.running if attempt_of(batch.messages[0]).started}

    def abandon_jobs(self, with_exclusive: bool) -> None:
        """Settles the interrupted jobs whose handlers end only with the process."""
        for batch, message in self.running_jobs.items():
            attempt = attempt_of(message)
            if attempt.number == 1 and (attempt.last_attempt == 1 or attempt.is_last):
                # The limit may be the queue's.
                attempt.attempts_max = 1
            is_exclusive = self._is_exclusive(batch, message)
            # The delay covers the moment until the exit.
            if not is_exclusive or (with_exclusive and not self._try_release(batch, _GIVE_BACK_SECONDS)):
                self._end_run(batch, None)

    def _is_exclusive(self, batch: Batch, message: Message) -> bool:
        """Whether its unique key, its lane or FIFO group, or a limit forbids a second copy."""
        has_key = bool(attempt_of(message).record.get("unique"))
        return has_key or batch.lane is not None or self._source.limits_in_flight

    def _waits_after_timeout(self, batch: Batch, message: Message) -> bool:
        chosen = attempt_of(message).on_timeout or self._on_timeout
        return chosen == "wait" if chosen else self._is_exclusive(batch, message)

    def release_expired_jobs(self, lease_seconds: int) -> None:
        """A second expiry would make a suspect of a job that runs on. It waits as long without one."""
        for batch, message in self.running_jobs.items():
            # A release would also free its place in the queue's limit.
            if attempt_of(message).record.get("expiries") and not self._source.limits_in_flight:
                self._try_release(batch, lease_seconds)

    def _try_release(self, batch: Batch, delay: int) -> bool:
        """Gives back a job whose handler still runs, unless its attempt must count."""
        attempt = attempt_of(message := batch.messages[0])
        if attempt.attempts_max == 1 or attempt.is_in_transaction or batch in self._timed_out:
            return False
        del self.running[batch]
        self._settle_first(batch, Settlement(message, "release", delay=delay))
        self._close(batch)
        return True

    def release_prefetched(self) -> None:
        """All go back, so that none overtakes the first. No more come until a handler has ended."""
        self._prefetch.on_stall()
        while self._ready and self._ready[0].starts_by:
            self._close(self._ready.popleft())

    def close(self) -> None:
        """Ends its own tasks, which may wait for a handler that hangs."""

    def _dispatch(self) -> None:
        if self._ready and monotonic() >= (self._ready[0].starts_by or math.inf):
            self.release_prefetched()
        while self._ready and (self._is_stopping or len(self.running) < self._prefetch.concurrency):
            batch = self._ready.popleft()
            if self._is_stopping or batch.lost.is_set():
                self._close(batch)
            elif not gate.try_start(batch.messages[0]):
                batch.starts_by = None
                self._waiting_suspects.append(batch)
                # What it waits for may be in another thread.
                asyncio.get_running_loop().call_later(_SUSPECT_POLL_SECONDS, self._resume_suspects)
            else:
                self._run(batch)
        if self._ready and not self._review and self._prefetch.fixed is None:
            seconds = min(_STALL_SECONDS + 2 * self._prefetch.mean_seconds, _WAIT_SECONDS_MAX)
            if starts_by := self._ready[0].starts_by:
                seconds = starts_by - monotonic()
            self._review = asyncio.get_running_loop().call_later(
                seconds, self._release_stale, self._prefetch.handled
            )

    def _resume_suspects(self) -> None:
        while self._waiting_suspects:
            self._ready.appendleft(self._waiting_suspects.pop())
        self._dispatch()

    def _run(self, batch: Batch) -> None:
        message = batch.messages[0]
        _sentry.fork_scopes(message)
        future = self.running[batch] = self._launch(message)
        batch.started = monotonic()
        future.add_done_callback(partial(self._finished, batch))
        if timeout := attempt_of(message).timeout or self._timeout:
            _call_unless_done(future, timeout, partial(self._time_out, batch, future, timeout))

    def _launch(self, message: Message) -> asyncio.Future[None]:
        future = self._start(message)
        self.runs_tasks |= isinstance(future, asyncio.Task)
        return future

    def _time_out(self, batch: Batch, future: asyncio.Future[None], timeout: float) -> None:
        if self.running.get(batch) is not future:
            return
        attempt = attempt_of(message := batch.messages[0])
        if attempt.is_in_transaction:
            return
        if (left := attempt.timeout_from + timeout - monotonic()) > 0:
            _call_unless_done(future, min(left, timeout), partial(self._time_out, batch, future, timeout))
            return
        waits = self._waits_after_timeout(batch, message)
        error = self._cancel_late(future, message, timeout, waits)
        if not batch.lost.is_set():
            # The handler sees a lost lease, while the worker keeps the batch in order to fail it.
            batch.lost.set()
            batch.lost = Flag()
            self._timed_out[batch] = error
        if not waits:
            self._end_run(batch, error)

    def _cancel_late(
        self, future: asyncio.Future[None], message: Message, timeout: float, waits: bool
    ) -> TimeoutError:
        # Otherwise asyncio logs that its exception was never retrieved.
        future.add_done_callback(error_of)
        if isinstance(future, asyncio.Task):
            future.cancel()
        effect = "its retry waits for it" if waits else 'a retry may overlap it, unless on_timeout is "wait"'

        def on_overdue() -> None:
            self._overdue.add(future)
            future.add_done_callback(self._overdue.discard)
            # The worker command drops the records that have a started message among their arguments.
            _log.warning("the handler of %s runs on after its timeout; %s", repr(message), effect)

        _call_unless_done(future, _RUNS_ON_SECONDS, on_overdue)
        return TimeoutError(f"the handler timed out after {timeout:g} s")

    def _release_stale(self, handled_before: int) -> None:
        self._review = None
        has_stalled = self._prefetch.handled == handled_before and not any(
            each.starts_by for each in self._ready
        )
        while self._ready and (has_stalled or monotonic() - self._ready[0].received >= _WAIT_SECONDS_MAX):
            self._prefetch.on_stall()
            self._close(self._ready.popleft())
        self._dispatch()

    def _finished(self, batch: Batch, future: asyncio.Future[None]) -> None:
        error = error_of(future)
        if self.running.get(batch) is future:
            self._end_run(batch, error)

    def _end_run(self, batch: Batch, error: BaseException | None) -> None:
        del self.running[batch]
        self._has_room.set()
        self._prefetch.on_handled(monotonic() - batch.started)
        message = batch.messages[0]
        timed_out = self._timed_out.pop(batch, None)
        error = failure_of(attempt_of(message), timed_out or error)
        backoff = None if error is None else self._backoff(message, error)
        settlement = conclude(message, error, backoff, batch.lost.is_set() and not timed_out)
        if settlement.verb == "ack":
            self._settle_first(batch, settlement)
            self._continue(batch)
        else:
            self._fail(batch, settlement)
        self._dispatch()

    def _continue(self, batch: Batch) -> None:
        if batch.messages:
            # Finishing a batch before starting another frees its lane sooner.
            self._ready.appendleft(batch)
        else:
            self._close(batch)

    def _backoff(self, message: Message, error: BaseException | None = None) -> float | None:
        """`None` if the queue's own backoff applies."""
        # An unknown job needs the queue's longer delays to outlast a deploy.
        overrides = self._source.overrides_retry and not is_unknown_job(error)
        if not self._source.hints["needsBackoff"] and not overrides:
            return None
        first = self._retry_delay
        if first is None:
            first = 0 if self._source.is_retried_at_once() else _RETRY_SECONDS_DEFAULT
        doubled = first * 2.0 ** min(message.attempt - 1, 32)
        return max(first, min(doubled, _RETRY_SECONDS_MAX)) * random.uniform(0.5, 1)

    def _fail(self, batch: Batch, failure: Settlement) -> None:
        delay = failure.delay
        if failure.verb == "release":
            # A postponed message keeps its place in the queue's limits, so the worker holds it.
            failure.delay = None
            gate.on_postponed(failure.message)
        if delay and not (failure.delay and self._source.delays_retries) and not self._is_stopping:
            timer = asyncio.get_running_loop().call_later(delay, self._end_delay, batch)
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


def error_of(future: asyncio.Future[None]) -> BaseException | None:
    return asyncio.CancelledError() if future.cancelled() else future.exception()


def _call_unless_done(future: asyncio.Future[None], seconds: float, callback: Callable[[], None]) -> None:
    timer = future.get_loop().call_later(seconds, lambda: None if future.done() else callback())
    future.add_done_callback(lambda _: timer.cancel())
