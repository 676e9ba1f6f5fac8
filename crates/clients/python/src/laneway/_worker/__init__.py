"""A worker's conversation with the broker: receives, settlements and shutdown."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial
from time import monotonic
from typing import TypedDict

from .. import _durations
from .._errors import RETRY_DELAY_MAX, LanewayError
from .._message import Message
from .._transport import backoff
from .batcher import BatchDispatcher, Batched
from .dispatcher import Dispatcher, StartHandler
from .leases import Lease
from .outcomes import Failed, fail
from .overdue import OverdueSettlements
from .planner import Polls
from .source import BatchLimit, Rejections, Settlement, Source

_log = logging.getLogger("laneway")

LEASE_SECONDS_MAX = 3600
_PREFETCH_MAX = 10_000

# Short, because a stopping worker waits for its poll. Cancelling it could drop a response that is under way,
# whose messages would then wait for their lease to end, and lose an attempt.
_POLL_SECONDS = 2
# The least time between empty polls. A node that is shutting down responds to them at once.
_POLL_PAUSE = 0.1
# Requests with settlements in flight, while handlers do not wait for each other.
_SETTLING_MAX = 4
# How long a handler has to end once it was interrupted at shutdown.
_INTERRUPT_SECONDS = 1.0
_LOG_INTERVAL = 10.0
_SHORT_ERROR_CHARS = 100
# The results of one request. The broker takes 16 MiB.
_RESULTS_BYTES_MAX = 8 << 20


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
    shutdown_timeout: float | timedelta
    """Seconds that running handlers have to finish after a stop. Default 25."""


def check_concurrency(concurrency: int) -> None:
    if not isinstance(concurrency, int) or concurrency < 1:
        raise ValueError("concurrency must be an integer of at least 1")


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
        shutdown_timeout: float | timedelta = 25.0,
    ) -> None:
        lease_seconds = _durations.whole_seconds(lease_seconds)
        retry_delay = None if retry_delay is None else _durations.seconds(retry_delay)
        timeout = None if timeout is None else _durations.seconds(timeout)
        shutdown_timeout = _durations.seconds(shutdown_timeout)
        check_concurrency(concurrency)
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
        self._source, self._request_timeout, self._running = source, request_timeout, running
        self._lease_seconds, self._shutdown_timeout = lease_seconds, shutdown_timeout
        # Every message from its receive until the broker has confirmed its settlement.
        self._leases: dict[Message, Lease] = {}
        self._outbox: list[Settlement] = []
        self._overdue = OverdueSettlements(self._settle, source.batch_max, self._on_decided)
        self._batch_limit = BatchLimit(source.batch_max)
        self._polls = Polls()
        # The requests with settlements, each with its lanes.
        self._settling: dict[asyncio.Task[None], set[str]] = {}
        # The requests that receive, each with its size.
        self._requested: dict[asyncio.Task[None], int] = {}
        self._wake, self._stopping, self._stopped = asyncio.Event(), asyncio.Event(), asyncio.Event()
        arguments = source, start, concurrency, prefetch, retry_delay, timeout, self._enqueue, self._wake
        self._dispatcher = (
            BatchDispatcher(handler, *arguments) if isinstance(handler, Batched) else Dispatcher(*arguments)
        )
        self._has_run = self._are_handlers_done = False
        self._error: Exception | None = None
        self._failures = 0
        self._log_at = 0.0

    async def run(self) -> None:
        """Works until `stop`. Raises the error that no retry can fix, such as `AuthError`, if one ends it.

        Cancelling it interrupts the running handlers, and still returns their messages.
        """
        if self._has_run:
            raise RuntimeError("a worker can run only once")
        self._has_run = True
        self._running.add(self)
        pump = asyncio.create_task(self._pump())
        try:
            await self._stopping.wait()
            await self._wait_for_handlers(self._shutdown_timeout)
        finally:
            try:
                await self._shut_down(pump)
            finally:
                self._running.discard(self)
                self._stopped.set()
        if self._error:
            raise self._error

    def stop(self) -> None:
        """Makes `run` finish the running handlers, return all other messages, and end."""
        self._stopping.set()
        self._dispatcher.stop()

    def set_concurrency(self, concurrency: int) -> None:
        """Changes how many handlers run at once. Lowering it interrupts none."""
        check_concurrency(concurrency)
        self._source.identify(concurrency)
        self._dispatcher.resize(concurrency)

    async def _wait_for_handlers(self, seconds: float) -> None:
        if self._dispatcher.running:
            await asyncio.wait(self._dispatcher.running.values(), timeout=seconds)

    async def _shut_down(self, pump: asyncio.Task[None]) -> None:
        self.stop()
        try:
            for batch in {handler: batch for batch, handler in self._dispatcher.running.items()}.values():
                _log.warning("interrupting the handler of %r to shut down", batch.messages[0])
            for batch in list(self._dispatcher.running):
                batch.messages[0]._is_interrupted = not batch.lost.is_set()
                self._dispatcher.interrupt(batch)
            await self._wait_for_handlers(_INTERRUPT_SECONDS)
            self._are_handlers_done = True
            self._wake.set()
            # Time for one attempt at a hung node, and one at another.
            deadline = monotonic() + _POLL_SECONDS + 2 * self._request_timeout
            await asyncio.wait([pump], timeout=deadline - monotonic())
            if self._overdue.sender:
                await asyncio.wait([self._overdue.sender], timeout=deadline - monotonic())
        finally:
            if self._leases:
                _log.warning("%d message(s) return only when their leases end", len(self._leases))
            for message, lease in self._leases.items():
                lease.remove(message)
            self._dispatcher.close()
            tasks = [
                task for task in (pump, *self._polls.open, *self._settling, self._overdue.sender) if task
            ]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    def _enqueue(self, settlement: Settlement) -> None:
        if settlement.message._is_in_transaction:
            self._forget(settlement.message)
        else:
            self._outbox.append(settlement)
        self._wake.set()

    def _forget(self, message: Message) -> None:
        self._leases.pop(message).remove(message)

    async def _pump(self) -> None:
        while self._outbox or self._settling or self._polls.open or not self._are_handlers_done:
            self._wake.clear()
            self._start_settlements()
            self._start_polls()
            await self._wake.wait()

    def _is_prompt(self) -> bool:
        """Whether spare handlers receive beside the requests in flight, instead of sharing the next one."""
        is_batching = self._polls.has_backlog and self._dispatcher.prefetches()
        return self._dispatcher.is_divisible() and self._polls.allows_several() and not is_batching

    def _wanted(self, parts: int = 1) -> int:
        if self._stopping.is_set():
            return 0
        return self._dispatcher.wanted(list(self._requested.values()), parts)

    def _start_settlements(self) -> None:
        is_prompt = self._is_prompt()
        limit = _SETTLING_MAX if is_prompt else 1
        while len(self._settling) < limit and (settlements := self._take_settlements()):
            # A receive with acks cannot wait for messages, so it is of use only under a backlog.
            receives = self._polls.has_backlog if is_prompt else not self._requested
            # A receive cannot carry results, and need not wait for them.
            has_results = any(each.has_result for each in settlements)
            count = self._wanted() if receives and not has_results else 0
            task = self._start_request(partial(self._exchange, settlements, count, 0), count)
            self._settling[task] = {
                each.message.lane for each in settlements if each.message.lane is not None
            }
            if has_results and not is_prompt and not self._requested:
                self._start_poll(1)

    def _start_polls(self) -> None:
        if not self._is_prompt():
            if not self._requested and not self._settling:
                self._start_poll(1)
        # Receives must not outrun their settlements.
        elif len(self._outbox) < (1 if self._polls.has_backlog else self._source.batch_max):
            for missing in range(self._polls.missing(self._dispatcher.spare_handlers()), 0, -1):
                self._start_poll(1 if self._polls.has_backlog else missing)

    def _start_poll(self, parts: int) -> None:
        if count := self._wanted(parts):
            offset = self._polls.next_offset()
            self._polls.open[self._start_request(partial(self._long_poll, count, offset), count)] = offset

    def _start_request(self, request: Callable[[], Awaitable[object]], count: int) -> asyncio.Task[None]:
        async def run() -> None:
            try:
                await request()
            finally:
                for requests in self._polls.open, self._settling, self._requested:
                    requests.pop(task, None)
                self._wake.set()

        # An eager task factory would run the request before it is registered.
        task = asyncio.Task(run())
        if count:
            self._requested[task] = count
        return task

    async def _long_poll(self, count: int, offset: int) -> None:
        started = monotonic()
        # A retry does not wait, so it succeeds even if every long poll is cut off.
        if await self._exchange([], count, 0 if self._failures else _POLL_SECONDS, offset):
            return
        await asyncio.sleep(started + _POLL_PAUSE - monotonic())
        if self._polls.failed_at >= started and len(self._requested) > 1 and not self._stopping.is_set():
            # Reporting a lost receive must not wait for the other polls.
            await self._exchange([], count, 0)

    def _take_settlements(self) -> list[Settlement]:
        taken: list[Settlement] = []
        rest: list[Settlement] = []
        # A lane's settlements keep their order: only its first unsettled message can be dead-lettered.
        passed_over = {lane for lanes in self._settling.values() for lane in lanes}
        room = _RESULTS_BYTES_MAX
        for settlement in self._outbox:
            lane = settlement.message.lane
            mixes = not taken or self._source.mixes_verbs or settlement.verb == taken[0].verb
            fits = mixes and len(taken) < self._batch_limit.count
            if fits and room > 0 and lane not in passed_over:
                room -= len(settlement.message._result)
                taken.append(settlement)
            else:
                rest.append(settlement)
                if lane is not None:
                    passed_over.add(lane)
        self._outbox = rest
        return taken

    async def _exchange(self, settlements: list[Settlement], count: int, wait: int, offset: int = 0) -> bool:
        """Makes one request, and backs off if it fails. Returns whether messages came."""
        error: LanewayError | None
        messages: list[Message] = []
        failures = self._failures
        try:
            # After a failure, a response is likelier to be lost, along with the messages that it has leased.
            count = 0 if settlements and self._failures else count
            rejections, messages = await self._source.exchange(
                settlements, count, self._lease_seconds, wait, self._dispatcher.wants_one_per_group(), offset
            )
            if count:
                self._polls.on_response(count, len(messages))
            error = self._confirm(settlements, rejections)
            self._batch_limit.on_success()
        except LanewayError as failure:
            if failure.status == 413 and settlements:
                self._batch_limit.on_too_large(len(settlements))
                self._put_back(settlements if len(settlements) > 1 else self._shrink(settlements[0]))
                return False
            if failure.status == 400 and any(each.details for each in settlements):
                # A broker before 0.4 does not know the details.
                return await self._exchange([replace(each, details=None) for each in settlements], 0, 0)
            error = failure
            if _is_transient(error):
                self._put_back(settlements)
        except Exception as unexpected:
            self._end_with(unexpected)
            return False
        if messages:
            self._accept(messages)
        if error:
            self._report(error)
            self._polls.on_failure(error.code)
            # Requests that fail together count once.
            self._failures = failures + 1
            await asyncio.sleep(backoff(self._failures, error))
        else:
            self._failures = 0
        return bool(messages)

    async def _settle(self, settlements: Sequence[Settlement]) -> Rejections:
        rejections, _ = await self._source.exchange(settlements, 0, self._lease_seconds, 0, False)
        return rejections

    def _shrink(self, settlement: Settlement) -> list[Settlement]:
        """What to send in place of a settlement that is too large by itself."""
        message = settlement.message
        if settlement.has_result:
            text = f"the result of {len(message._result)} bytes is too large for the broker or a proxy (413)"
            return [fail(message, Failed("dead-letter", text), self._dispatcher._backoff(message))]
        if settlement.details:
            return [replace(settlement, details=None)]
        if settlement.error and len(settlement.error) > _SHORT_ERROR_CHARS:
            return [replace(settlement, error=settlement.error[:_SHORT_ERROR_CHARS])]
        _log.error("the %s of %r got status 413, so it returns when its lease ends", settlement.verb, message)
        self._forget(message)
        return []

    def _accept(self, messages: list[Message]) -> None:
        lease = Lease(
            self._source, messages, self._lease_seconds, self._request_timeout, self._lose, self._report
        )
        self._leases.update(dict.fromkeys(messages, lease))
        for batch in dict.fromkeys(lease.batches.values()):
            self._dispatcher.add(batch)

    def _confirm(
        self, settlements: list[Settlement], rejections: Sequence[LanewayError | None]
    ) -> LanewayError | None:
        """Returns an error if some settlements must be sent again."""
        again, error = [], None
        for settlement, rejection in zip(settlements, rejections, strict=True):
            if rejection and rejection.retryable:
                again.append(settlement)
                error = rejection
            else:
                self._on_decided(settlement, rejection)
        self._put_back(again)
        return error

    def _on_decided(self, settlement: Settlement, rejection: LanewayError | None) -> None:
        message = settlement.message
        if rejection and (text := _refusal(settlement, rejection)):
            self._enqueue(fail(message, Failed("dead-letter", text), self._dispatcher._backoff(message)))
            return
        if rejection and settlement.verb != "release":
            _log.warning("the %s of %r was rejected: %s", settlement.verb, message, rejection)
            batch = self._leases[message].batches[message]
            if rejection.code in ("lease_lost", "receipt_expired") and batch.messages:
                self._lose(batch.messages[0])
        self._forget(message)

    def _put_back(self, settlements: list[Settlement]) -> None:
        """Queues settlements for another attempt."""
        again = []
        for settlement in settlements:
            lease = self._leases[settlement.message]
            if lease.holds(settlement.message) and not lease.is_overdue:
                again.append(settlement)
            elif settlement.verb == "ack" or not settlement.message._popped:
                self._overdue.add(settlement)
            else:
                # In a lane queue it could overtake an ack, and fail the messages before its own.
                self._forget(settlement.message)
        self._outbox[:0] = again

    def _lose(self, message: Message) -> None:
        batch = self._leases[message].batches[message]
        # A renewal also fails for a message that was settled a moment ago, by the worker or a transaction.
        if not batch.lost.is_set() and message in batch.messages and not message._is_in_transaction:
            _log.warning("lost the lease of %r", message)
            self._dispatcher.interrupt(batch)

    def _report(self, error: LanewayError) -> None:
        if not _is_transient(error):
            self._end_with(error)
        elif monotonic() >= self._log_at and not error._is_cut_poll:
            self._log_at = monotonic() + _LOG_INTERVAL
            _log.warning("a request of the worker of %r failed; retrying: %s", self._source.queue, error)

    def _end_with(self, error: Exception) -> None:
        self._error = self._error or error
        self.stop()


def _refusal(settlement: Settlement, rejection: LanewayError) -> str | None:
    """The error of a job that stays in flight because its sleep or result was refused."""
    if settlement.verb == "sleep" and rejection.code != "receipt_expired":
        return f"cannot sleep: {rejection}"
    if settlement.has_result and rejection.code == "payload_too_large":
        return f"payload_too_large: {rejection}"
    return None


def _is_transient(error: LanewayError) -> bool:
    return error.retryable or error.code in ("storage_full", "queue_deleted")
