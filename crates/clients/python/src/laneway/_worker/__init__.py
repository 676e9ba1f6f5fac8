"""A worker's conversation with the broker: receives, settlements and shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import lru_cache, partial
from time import monotonic
from typing import TypedDict

from .. import _durations
from .._errors import RETRY_DELAY_MAX, LanewayError
from .._levels import check_level
from .._message import Message, OnTimeout
from .._transport import backoff
from .batcher import BatchDispatcher, Batched
from .cancels import CancelWatcher
from .dispatcher import Dispatcher, StartHandler
from .leases import Lease
from .message_source import MessageSource
from .outcomes import Failed, conclude
from .planner import POLLS_MAX, Load, Planner, Request
from .prefetch import JOB_WAIT_SECONDS_MAX, Prefetch
from .settler import Settler
from .source import VALUE_REFUSALS, Rejections, Settlement, Source, is_transient, is_undecided
from .stalls import Watcher, pacer
from .suspects import gate

_log = logging.getLogger("laneway")

LEASE_SECONDS_MAX = 3600
_PREFETCH_MAX = 10_000

# Envoy ends a request after 15 s by default.
_POLL_SECONDS = 10
# For short leases and `--until-empty`. It is also the most by which the worker underestimates a lease's age.
SHORT_POLL_SECONDS = 2
# A stop leaves a poll this long to respond, as it does under a backlog, and then aborts it.
_POLL_GRACE_SECONDS = 0.25
# How long a stop retries the report of its aborted polls. It covers a failover.
_REPORT_SECONDS = 3.0
# The least time between empty polls. A node that is shutting down responds to them at once.
_POLL_PAUSE = 0.1
# While enough polls wait, a lone message's handler and outcome go before the work of starting another.
_SPARE_POLL_DELAY = 0.001
# A request that takes longer no longer holds back other settlements.
_LATE_SECONDS = 1.0
# While prefetched jobs last, an outcome waits this long for others to share its request.
_LINGER_SECONDS = 0.015
# Receiving pauses while so many finished messages wait for the broker or for the end of a delay.
_FINISHED_MAX = 10_000
# It also pauses after jobs were given back because of a suspect, since a backlog may have many more.
_GIVE_BACK_PAUSE = 0.25
# How long a handler has to end once it was interrupted at shutdown.
CANCEL_SECONDS_DEFAULT = 1.0
# The least lease of a job that runs on while the process runs its exit functions.
_EXIT_LEASE_SECONDS = 30
# How long a job's pause or purge waits for the prefetched jobs to go back, and how often it checks.
RELEASE_SECONDS_MAX = 2.0
_RELEASE_POLL_SECONDS = 0.005
_LOG_INTERVAL = 10.0
_SHORT_ERROR_CHARS = 100


class WorkerOptions(TypedDict, total=False):
    concurrency: int
    """Handlers that run at once. Default 1."""
    prefetch: int | None
    """Messages received beyond `concurrency`, which the broker counts as running.

    By default the number adapts to the handler's speed, and is 0 if the queue's controls would be affected.
    """
    lease_seconds: int | timedelta
    """How long a crashed worker keeps its messages. Default 30. The worker renews leases by itself."""
    retry_delay: float | timedelta
    """Seconds after a first failure, for a queue that sets none. Default 1. It doubles up to a minute."""
    timeout: float | timedelta | None
    """Seconds after which a handler is cancelled and its message fails, unless it has begun to commit."""
    on_timeout: OnTimeout | None
    """With "wait", a message that has timed out fails only once its handler has ended; with "retry", at once.

    By default it waits in a lane or FIFO group, and for a job with a unique key or under `maxInFlight`.
    """
    shutdown_timeout: float | timedelta
    """Seconds that running handlers have to finish after a stop. Default 25."""


def check_concurrency(concurrency: int) -> None:
    if not isinstance(concurrency, int) or concurrency < 1:
        raise ValueError("concurrency must be an integer of at least 1")


def check_on_timeout(on_timeout: OnTimeout | None) -> None:
    if on_timeout not in (None, "retry", "wait"):
        raise ValueError('on_timeout must be "retry" or "wait"')


class AsyncWorker:
    """Calls a handler for each message. A queue's `worker` method makes one, which can run once."""

    def __init__(
        self,
        source: Source,
        start: StartHandler,
        request_timeout: float,
        running: set[AsyncWorker],
        handler: object = None,
        *,
        concurrency: int = 1,
        prefetch: int | None = None,
        lease_seconds: int | timedelta = 30,
        retry_delay: float | timedelta | None = None,
        timeout: float | timedelta | None = None,
        on_timeout: OnTimeout | None = None,
        shutdown_timeout: float | timedelta = 25.0,
    ) -> None:
        lease_seconds = _durations.whole_seconds(lease_seconds)
        retry_delay = None if retry_delay is None else _durations.seconds(retry_delay)
        timeout = None if timeout is None else _durations.seconds(timeout)
        shutdown_timeout = _durations.seconds(shutdown_timeout)
        check_concurrency(concurrency)
        check_on_timeout(on_timeout)
        if prefetch is not None and (not isinstance(prefetch, int) or not 0 <= prefetch <= _PREFETCH_MAX):
            raise ValueError(f"prefetch must be an integer from 0 to {_PREFETCH_MAX}")
        if not isinstance(lease_seconds, int) or not 1 <= lease_seconds <= LEASE_SECONDS_MAX:
            raise ValueError(f"lease_seconds must be an integer from 1 to {LEASE_SECONDS_MAX}")
        if retry_delay is not None and not 0 <= retry_delay <= RETRY_DELAY_MAX:
            raise ValueError(f"retry_delay must be 0 to {RETRY_DELAY_MAX} seconds")
        if timeout is not None and not timeout > 0:
            raise ValueError("timeout must be positive")
        if not shutdown_timeout >= 0:
            raise ValueError("shutdown_timeout must not be negative")
        source.identify(concurrency)
        source.has_retry_delay = retry_delay is not None
        self._source, self._request_timeout, self._running = source, request_timeout, running
        self._lease_seconds, self._shutdown_timeout = lease_seconds, shutdown_timeout
        # A lease may have begun with its poll, and must not need a renewal as soon as it arrives.
        self._poll_seconds = min(_POLL_SECONDS, max(SHORT_POLL_SECONDS, lease_seconds // 3))
        # Every message from its receive until the broker has confirmed its settlement.
        self._leases: dict[Message, Lease] = {}
        self._concurrency = concurrency
        batch_size = handler.size if isinstance(handler, Batched) else None
        self._prefetch = Prefetch(concurrency, source.batch_max, prefetch, batch_size)
        self._planner = Planner(self._prefetch)
        self._settler = Settler(source, partial(self._exchange, Request("settle")))
        self._stalls = Watcher(lease_seconds, self._is_behind, self._resize)
        self._open: dict[asyncio.Task[None], Request] = {}
        self._pause: asyncio.TimerHandle | None = None
        self._wake, self._stopping, self._stopped = asyncio.Event(), asyncio.Event(), asyncio.Event()
        arguments = source, start, self._prefetch, retry_delay, timeout, on_timeout, self._enqueue, self._wake
        self._dispatcher = (
            BatchDispatcher(handler, *arguments) if isinstance(handler, Batched) else Dispatcher(*arguments)
        )
        self._cancels = (
            CancelWatcher(source, self._watchable, self._renew_now)
            if isinstance(source, MessageSource)
            else None
        )
        # The worker command sets this. It returns when the process is about to exit.
        self._before_exit: Callable[[], Awaitable[object]] | None = None
        self._cancel_timeout = CANCEL_SECONDS_DEFAULT
        self._has_run = self._are_handlers_done = False
        self._error: Exception | None = None
        self._failures = 0
        # Whether a request has failed since the last receive or settlement that succeeded.
        self._is_failing = False
        self._stop_began_at = math.inf
        self._log_at = 0.0
        # When a message was last settled, and when the last long poll began that got none.
        self._settled_at = self._empty_at = -math.inf
        self._has_received = False

    async def run(self) -> None:
        """Works until `stop`. Raises the error that no retry can fix, such as `AuthError`, if one ends it.

        Cancelling it interrupts the running handlers, and still returns their messages.
        """
        if self._has_run:
            raise RuntimeError("a worker can run only once")
        self._has_run = True
        self._running.add(self)
        (watchers := pacer().watchers).add(self._stalls)
        pump = asyncio.create_task(self._pump())
        try:
            await self._stopping.wait()
            await self._wait_for_handlers(self._shutdown_timeout)
        finally:
            try:
                await self._shut_down(pump)
            finally:
                self._running.discard(self)
                watchers.discard(self._stalls)
                self._stopped.set()
        if self._error:
            raise self._error

    def stop(self) -> None:
        """Makes `run` finish the running handlers, return all other messages, and end."""
        self._stop_began_at = min(self._stop_began_at, monotonic())
        self._stopping.set()
        self._dispatcher.stop()
        self._wake.set()

    def set_concurrency(self, concurrency: int) -> None:
        """Changes how many handlers run at once. Lowering it interrupts none."""
        check_concurrency(concurrency)
        self._source.identify(concurrency)
        self._concurrency = concurrency
        self._resize()

    def _resize(self) -> None:
        wanted = self._concurrency
        if self._before_exit and self._dispatcher.runs_tasks:
            starts = {handler: batch.started for batch, handler in self._dispatcher.running.items()}
            wanted = self._stalls.limit(wanted, starts.values())
        self._dispatcher.resize(wanted)

    def _is_behind(self, with_settlements: bool) -> bool:
        if with_settlements and (self._settler.unsent or self._is_settling()):
            return True
        # After an outage, the broker may still have a lease that the worker has given up.
        leases = {
            lease for each, lease in self._leases.items() if lease.holds(each) or self._settler.has_work
        }
        return any(lease.is_half_over() for lease in leases)

    def _is_settling(self) -> bool:
        return any(each.settles for each in self._open.values())

    async def _wait_for_handlers(self, seconds: float) -> None:
        if self._dispatcher.running:
            await asyncio.wait(self._dispatcher.running.values(), timeout=seconds)

    async def _shut_down(self, pump: asyncio.Task[None]) -> None:
        self.stop()
        try:
            self._dispatcher.interrupt_all()
            await self._wait_for_handlers(self._cancel_timeout)
            if self._before_exit:
                await self._before_exit()
            else:
                self._dispatcher.release_expired_jobs(self._lease_seconds)
            self._are_handlers_done = True
            self._wake.set()
            # Time for one attempt at a hung node, and one at another.
            seconds = 2 * self._request_timeout
            if self._is_failing:
                # The wait for the handlers has already given the broker time to come back.
                seconds = max(0, self._stop_began_at + seconds - monotonic())
            await asyncio.wait([pump], timeout=_REPORT_SECONDS + seconds)
        finally:
            if self._leases:
                _log.warning("%d message(s) return only when their leases end", len(self._leases))
            for message, lease in self._leases.items():
                lease.remove(message)
                gate.remove(message)
            self._dispatcher.close()
            tasks = [pump, *self._open, *self._settler.retriers]
            if self._cancels:
                self._cancels.close()
                tasks += self._cancels.tasks
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _hold_running_jobs(self) -> None:
        """Renews their leases for a time in which the loop does not run, and waits for the other requests."""
        if messages := list(self._dispatcher.running_jobs.values()):
            for message in messages:
                self._leases[message].remove(message)
            seconds, most = max(self._lease_seconds, _EXIT_LEASE_SECONDS), self._source.batch_max
            for start in range(0, len(messages), most):
                # The lease that they have may be enough.
                with contextlib.suppress(LanewayError):
                    await self._source.renew(messages[start : start + most], seconds, _LATE_SECONDS)
        deadline = monotonic() + _REPORT_SECONDS
        while (self._open or self._settler.has_work) and monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_RELEASE_POLL_SECONDS)

    def _watchable(self) -> dict[Message, float] | None:
        if not self._leases:
            return None
        running = (batch for batch in self._dispatcher.running if not batch.lost.is_set())
        firsts = {batch.messages[0]: batch.started for batch in running if batch.messages}
        return {each: at for each, at in firsts.items() if each._attempt.record and self._is_renewed(each)}

    def _is_renewed(self, message: Message) -> bool:
        return message in self._leases and self._leases[message].holds(message)

    async def _renew_now(self, ended: Sequence[Message]) -> None:
        """A watch gives only a hint, so the renewal decides. After an error, the next watch repeats it."""
        running = self._watchable() or {}
        if messages := [each for each in ended if each in running]:
            with contextlib.suppress(LanewayError):
                rejections = await self._source.renew(messages, self._lease_seconds, self._request_timeout)
                for message, rejection in zip(messages, rejections, strict=True):
                    if rejection and not rejection.retryable and message in self._leases:
                        self._leases[message].lose(message)

    async def _release_prefetched(self) -> None:
        """Returns when the broker has them again. With several handlers, more jobs would start anyway."""
        deadline = monotonic() + RELEASE_SECONDS_MAX
        while self._concurrency == 1 and self._prefetch.is_for_jobs and monotonic() < deadline:
            self._dispatcher.release_prefetched()
            is_receiving = any(each.prefetch for each in self._open.values())
            if not is_receiving and all(each._attempt.started for each in self._leases):
                return
            await asyncio.sleep(_RELEASE_POLL_SECONDS)

    def _enqueue(self, settlement: Settlement) -> None:
        attempt = settlement.message._attempt
        if (attempt.pauses or attempt.charge is not None) and not self._source.hints.get("takesCosts"):
            attempt.pauses, attempt.charge = False, None
            _warn_of_costs_once(self._source.queue)
        if attempt.is_in_transaction:
            self._forget(settlement.message)
        else:
            attempt.outlasts_outage = True
            attempt.ended = monotonic()
            self._settler.add(settlement)
        self._wake.set()

    def _forget(self, message: Message) -> None:
        self._settled_at = monotonic()
        self._leases.pop(message).remove(message)
        gate.remove(message)

    async def _pump(self) -> None:
        ending: asyncio.Task[None] | None = None
        while self._settler.has_work or self._open or not self._are_handlers_done:
            if self._stalls.has_stalled:
                self._resize()
            if (seconds := self._linger()) > 0:
                await asyncio.sleep(seconds)
            self._wake.clear()
            if self._stopping.is_set() and not ending and self._has_polls():
                ending = asyncio.Task(self._end_polls())
                self._open[ending] = Request("receive", 1)
                ending.add_done_callback(self._open.pop)
                ending.add_done_callback(lambda _: self._wake.set())
            while request := self._planner.next(self._load(), monotonic()):
                self._start_request(request)
            await self._wake.wait()

    def _has_polls(self) -> bool:
        return any(each.kind == "poll" for each in self._open.values())

    async def _end_polls(self) -> None:
        """An aborted poll may have leased messages. A receive reports it, and gives back what it gets."""
        receives, failures = self._source.receives, 0
        while self._has_polls():
            receives.abort_polls(monotonic() - _POLL_GRACE_SECONDS)
            await asyncio.sleep(_RELEASE_POLL_SECONDS)
        deadline = monotonic() + _REPORT_SECONDS
        while receives.has_lost and not self._error and (started := monotonic()) < deadline:
            try:
                _, messages = await self._source.exchange([], 1, self._lease_seconds, 0, False)
            except LanewayError as error:
                # A refused report, as for a deleted queue, does not fail the stop.
                if not is_transient(error):
                    return
                failures += 1
                await asyncio.sleep(min(backoff(failures, error), deadline - monotonic()))
                continue
            if messages:
                self._accept(Request("receive", 1), messages, monotonic() - started)
                self._wake.set()

    def _linger(self) -> float:
        unsent = self._settler.unsent
        # A task could block the loop meanwhile.
        if self._dispatcher.runs_tasks or not 0 < len(unsent) < self._source.batch_max:
            return 0
        spare = self._dispatcher.reserve_seconds - self._prefetch.round_trip
        return min(spare, unsent[0].message._attempt.ended + _LINGER_SECONDS - monotonic())

    def _load(self) -> Load:
        outcomes, messages = self._settler.peek(), self._dispatcher.unfinished
        # After a failure, a response is likelier to be lost, along with the messages that it has leased.
        if outcomes and self._failures:
            outcomes = "other"
        # Receives must not outrun their settlements.
        is_ahead = len(self._leases) - messages >= _FINISHED_MAX or (
            outcomes != "acks" and len(self._settler.unsent) >= self._concurrency and self._is_settling()
        )
        may_receive = not (is_ahead or self._pause or self._stopping.is_set())
        return Load(messages, self._dispatcher.runs, self._open.values(), outcomes, may_receive)

    def _pause_receives(self, seconds: float) -> None:
        def resume() -> None:
            self._pause = None
            self._wake.set()

        self._pause = self._pause or asyncio.get_running_loop().call_later(seconds, resume)

    def _start_request(self, request: Request) -> None:
        def on_late() -> None:
            self._open[task] = Request("receive", request.size)
            self._wake.set()

        async def run() -> None:
            try:
                if request.kind == "poll" and len(self._leases) == 1 and len(self._open) >= POLLS_MAX:
                    await asyncio.sleep(_SPARE_POLL_DELAY)
                self._settler.finish(settlements, await self._exchange(request, settlements))
            finally:
                del self._open[task]
                if timer:
                    timer.cancel()

        if request.kind == "poll" and not self._has_received:
            # The worker counts as ready after its first response.
            request = Request("receive", request.size)
        settlements = self._settler.take() if request.settles else []
        # An eager task factory would run the request before it is registered.
        task = asyncio.Task(run())
        timer = task.get_loop().call_later(_LATE_SECONDS, on_late) if settlements else None
        self._open[task] = request

    async def _exchange(self, request: Request, settlements: list[Settlement]) -> list[Settlement]:
        """Makes one request, and returns the settlements that must be sent again."""
        started, failures = monotonic(), self._failures
        wait = self._poll_seconds if request.kind == "poll" else 0
        one_per_group = self._prefetch.wants_one_per_group
        try:
            if not self._has_received:
                await check_level(self._source._transport)
            rejections, messages = await self._source.exchange(
                settlements,
                request.size,
                self._lease_seconds,
                wait,
                one_per_group,
                request.node,
                request.prefetch,
            )
            self._is_failing = False
            self._settler.limit.on_success()
            again = self._confirm(settlements, rejections)
            if request.size:
                self._failures, self._has_received = 0, True
                may_prefetch = self._has_job_hint() and not gate.suspects
                self._planner.on_response(request.size, len(messages), monotonic(), may_prefetch)
            if messages:
                self._accept(request, messages, max(0, monotonic() - started - min(wait, SHORT_POLL_SECONDS)))
            elif not settlements and (request.kind == "poll" or failures):
                # A node that is shutting down responds at once, whatever the queue holds.
                if request.kind == "poll" and monotonic() - started >= wait / 2:
                    self._empty_at = max(self._empty_at, started)
                await asyncio.sleep(started + _POLL_PAUSE - monotonic())
            return again
        except LanewayError as error:
            if request.size and _may_refuse_result(error, settlements):
                # A result may fit only in a request of its own, and the receive may be at fault instead.
                self._planner.on_failure(error.code, monotonic())
                return settlements
            if request.size and is_transient(error):
                self._planner.on_failure(error.code, monotonic())
                # Requests that fail together count once.
                self._failures = failures + 1
                self._pause_receives(backoff(self._failures, error))
            return self._on_error(settlements, error)
        except Exception as unexpected:
            self._end_with(unexpected)
            return []
        finally:
            self._wake.set()

    def _on_error(self, settlements: list[Settlement], error: LanewayError) -> list[Settlement]:
        if (error.status == 413 and settlements) or _may_refuse_result(error, settlements):
            self._settler.limit.on_too_large(len(settlements))
            return settlements if len(settlements) > 1 else self._shrink(settlements[0], error)
        self._report(error)
        return [each.retried() for each in settlements] if is_transient(error) else []

    def _shrink(self, settlement: Settlement, error: LanewayError) -> list[Settlement]:
        """What to send in place of a settlement that is too large by itself, or whose result is refused."""
        message = settlement.message
        if settlement.has_result:
            size = len(message._attempt.result)
            too_large = f"the result of {size} bytes is too large for the broker or a proxy (413)"
            text = too_large if error.status == 413 else f"the broker refused the result: {error}"
            return [conclude(message, Failed("dead-letter", text), self._dispatcher._backoff(message))]
        if settlement.details:
            return [replace(settlement, details=None)]
        if settlement.error and len(settlement.error) > _SHORT_ERROR_CHARS:
            return [replace(settlement, error=settlement.error[:_SHORT_ERROR_CHARS])]
        _log.error("the %s of %r got status 413, so it returns when its lease ends", settlement.verb, message)
        self._forget(message)
        return []

    def _has_job_hint(self) -> bool:
        return self._source.prefetches_jobs and bool(self._source.hints.get("mayPrefetchJobs"))

    def _accept(self, request: Request, messages: list[Message], age: float) -> None:
        source = self._source
        lease = Lease(
            source, messages, self._lease_seconds, self._request_timeout, self._lose, self._report, age
        )
        self._leases.update(dict.fromkeys(messages, lease))
        self._prefetch.on_received(
            sum(len(each._serialized()) for each in messages) / len(messages),
            lease.batches[messages[-1]].lane is not None,
            source.hints["mayPrefetch"],
            bool(source.hints.get("onePerGroup")),
        )
        if self._cancels:
            self._cancels.wake()
        refused = gate.screen(messages) if source.isolates_suspects else set()
        if refused:
            self._pause_receives(_GIVE_BACK_PAUSE)
        if request.kind != "poll":
            self._prefetch.on_round_trip(age)
        # The response may have waited for a blocked loop.
        waited = age - self._prefetch.round_trip if request.prefetch else 0
        starts_by = monotonic() + JOB_WAIT_SECONDS_MAX - waited if self._has_job_hint() else None
        are_jobs = source.prefetches_jobs and self._prefetch.is_for_jobs
        for batch in dict.fromkeys(lease.batches.values()):
            if are_jobs:
                self._dispatcher.add_job(batch, refused, starts_by)
            else:
                self._dispatcher.add(batch, refused)

    def _confirm(self, settlements: list[Settlement], rejections: Rejections) -> list[Settlement]:
        again = []
        for settlement, rejection in zip(settlements, rejections, strict=True):
            if rejection and is_undecided(rejection):
                again.append(settlement.retried())
                self._report(rejection)
            else:
                self._on_decided(settlement, rejection)
        return again

    def _on_decided(self, settlement: Settlement, rejection: LanewayError | None) -> None:
        message = settlement.message
        if rejection and (text := _refusal(settlement, rejection)):
            self._enqueue(conclude(message, Failed("dead-letter", text), self._dispatcher._backoff(message)))
            return
        if rejection and settlement.verb != "release":
            _log.warning("the %s of %r was rejected: %s", settlement.verb, message, rejection)
            batch = self._leases[message].batches[message]
            if rejection.code in ("lease_lost", "receipt_expired") and batch.messages:
                self._lose(batch.messages[0])
        self._forget(message)

    def _lose(self, message: Message) -> None:
        batch = self._leases[message].batches[message]
        # A renewal also fails for a message that was settled a moment ago, by the worker or a transaction.
        if not batch.lost.is_set() and message in batch.messages and not message._attempt.is_in_transaction:
            _log.warning("lost the lease of %r", message)
            if self._leases[message].is_overdue and batch in self._dispatcher.running:
                batch.messages[0]._attempt.interruption = "the worker lost its lease"
            # Its handler may never end.
            gate.remove(message)
            self._dispatcher.interrupt(batch)

    def _report(self, error: LanewayError) -> None:
        self._is_failing = True
        if not is_transient(error):
            self._end_with(error)
        elif monotonic() >= self._log_at and not error._is_cut_poll:
            self._log_at = monotonic() + _LOG_INTERVAL
            _log.warning("a request of the worker of %r failed; retrying: %s", self._source.queue, error)

    def _end_with(self, error: Exception) -> None:
        self._error = self._error or error
        self.stop()


def are_empty(workers: Sequence[AsyncWorker]) -> bool:
    """Whether none has work, or has got any since the last outcome of all, which may have sent a message."""
    if any(len(each._leases) > each._dispatcher.delayed for each in workers):
        return False
    return min(each._empty_at for each in workers) > max(each._settled_at for each in workers)


@lru_cache
def _warn_of_costs_once(queue: str) -> None:
    _log.warning("%r ignores charges and pauses, which need a message queue and feature level 10", queue)


def _may_refuse_result(error: LanewayError, settlements: Sequence[Settlement]) -> bool:
    return error.status in VALUE_REFUSALS and any(each.has_result for each in settlements)


def _refusal(settlement: Settlement, rejection: LanewayError) -> str | None:
    """The error of a job that stays in flight because its sleep or result was refused."""
    if settlement.verb == "sleep" and rejection.code != "receipt_expired":
        return f"cannot sleep: {rejection}"
    if settlement.has_result and rejection.code == "payload_too_large":
        return f"payload_too_large: {rejection}"
    return None
