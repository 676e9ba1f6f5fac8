"""Runs a handler that gets many messages at once."""

from __future__ import annotations

import asyncio
import copy
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import timedelta
from time import monotonic
from typing import Any

from .. import _durations, _sentry
from .._errors import Postpone
from .._message import Flag, Message
from .attempt import attempt_of
from .dispatcher import Dispatcher, error_of
from .leases import Batch
from .outcomes import check_handler, conclude, failure_of
from .source import Settlement

_log = logging.getLogger("laneway")

BatchHandler = Callable[[list[Message]], object]
AsyncBatchHandler = Callable[[list[Message]], Awaitable[object] | None]

# The messages of one call, each with the lane's batch that it was received in.
_Part = list[tuple[Batch, Message]]

_SIZE_MAX = 10_000
_WAIT_SECONDS_MAX = 3600

NO_JOBS = "a batch handler cannot run named jobs"


class _Call(Message):
    """Carries a batch through the threads and tasks that run a single message."""

    def __init__(self, messages: list[Message]) -> None:
        super().__init__(queue=messages[0].queue)
        self.messages = messages


class Batched:
    """A batch handler with its settings, in the form of a plain handler."""

    def __init__(self, function: BatchHandler, size: int, wait: float | timedelta) -> None:
        check_handler(function)
        self.function, self.size, self.wait = function, size, _durations.seconds(wait)
        self.__name__ = getattr(function, "__name__", "")
        if type(size) is not int or not 1 <= size <= _SIZE_MAX:
            raise ValueError(f"size must be an integer from 1 to {_SIZE_MAX}")
        if not 0 <= self.wait <= _WAIT_SECONDS_MAX:
            raise ValueError(f"wait must be 0 to {_WAIT_SECONDS_MAX} seconds")

    def __call__(self, call: Message) -> Any:
        messages = list(call.messages) if isinstance(call, _Call) else [call]
        if any(attempt_of(each).record and "job" in each.attributes for each in messages):
            raise TypeError(NO_JOBS)
        return self.function(messages)


class BatchDispatcher(Dispatcher):
    def __init__(self, handler: Batched, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._size, self._wait = handler.size, handler.wait
        self._busy = 0
        # For each running call, the lanes' batches whose leases it still has.
        self._calls: dict[asyncio.Future[None], set[Batch]] = {}
        self._soon: asyncio.Handle | None = None

    def close(self) -> None:
        for task in self.running.values():
            task.cancel()

    def _handlers(self) -> list[asyncio.Future[None]]:
        return list(self._calls.copy())

    def _cancel(self, batch: Batch) -> None:
        for call, held in self._calls.items():
            if batch in held:
                held.remove(batch)
                if not held and isinstance(call, asyncio.Task):
                    call.cancel()

    def _dispatch(self) -> None:
        if self._is_stopping:
            super()._dispatch()
        elif self._ready and not self._soon:
            # Later, when all messages of this response have been added.
            self._soon = asyncio.get_running_loop().call_soon(self._start_due)

    def _start_due(self) -> None:
        self._soon = None
        if self._review:
            self._review.cancel()
        while self._ready and self._busy < self._prefetch.concurrency:
            left = min(batch.received for batch in self._ready) + self._wait - monotonic()
            if left > 0 and sum(len(batch.messages) for batch in self._ready) < self._size:
                self._review = asyncio.get_running_loop().call_later(left, self._dispatch)
                return
            part: _Part = []
            while self._ready and (room := self._size - len(part)):
                batch = self._ready.popleft()
                part += [(batch, message) for message in list(batch.messages)[:room]]
            self._busy += 1
            for batch, _ in part:
                batch.started = monotonic()
            task = asyncio.create_task(self._handle(part))
            self.running.update((batch, task) for batch, _ in part)

    async def _handle(self, whole: _Part) -> None:
        """Halves a part that fails, until only single messages do."""
        parts, unsettled = [whole], Counter(batch for batch, _ in whole)
        while parts and not self._is_stopping:
            part = [each for each in parts.pop() if unsettled[each[0]] and not each[0].lost.is_set()]
            error = await self._call(part)
            if error is not None and len(part) > 1 and not isinstance(error, Postpone):
                if not parts and len(part) == len(whole):
                    text = "a batch of %d messages of %r failed, so its halves run: %r"
                    _log.warning(text, len(part), self._source.queue, error)
                parts += [part[len(part) // 2 :], part[: len(part) // 2]]
                continue
            for batch, message in part:
                if unsettled[batch] and not batch.lost.is_set():
                    self._conclude(batch, message, error, unsettled)
            self._dispatch()
        for batch in +unsettled:
            del self.running[batch]
            self._close(batch)
        self._busy -= 1
        self._dispatch()

    async def _call(self, part: _Part) -> BaseException | None:
        messages = [message for _, message in part if not attempt_of(message).is_in_transaction]
        if not messages:
            return None
        call = _Call(messages)
        _sentry.fork_scopes(call)
        for batch, message in part:
            message._lost, attempt_of(message).sentry_scopes = batch.lost, attempt_of(call).sentry_scopes
            message._reset()
        future = self._launch(call)
        self._calls[future] = {batch for batch, _ in part}
        await asyncio.wait([future], timeout=self._timeout)
        timeout = self._timeout or 0
        while not future.done() and (left := attempt_of(call).timeout_from + timeout - monotonic()) > 0:
            await asyncio.wait([future], timeout=min(left, timeout))
        if any(attempt_of(message).is_in_transaction for message in messages):
            await asyncio.wait([future])
        del self._calls[future]
        if future.done():
            return error_of(future)
        # The handler may run on. It keeps these messages, with lost leases, and later calls get copies.
        for at, (batch, message) in enumerate(part):
            part[at] = batch, copy.copy(message)
            if not message.lease_lost:
                batch.lost.set()
                batch.lost = Flag()
        waits = any(self._waits_after_timeout(*each) for each in part)
        error = self._cancel_late(future, messages[0], timeout, waits)
        if waits:
            await asyncio.wait([future])
        return error

    def _conclude(
        self, batch: Batch, message: Message, error: BaseException | None, unsettled: Counter[Batch]
    ) -> None:
        first, attempt = batch.messages[0], attempt_of(message)
        attempt_of(first).is_in_transaction = attempt.is_in_transaction
        error = failure_of(attempt, error)
        if error is not None and not attempt.is_in_transaction:
            del self.running[batch], unsettled[batch]
            self._fail(batch, conclude(first, error, self._backoff(first)))
            self._has_room.set()
            return
        self._settle_first(batch, Settlement(first, "ack"))
        unsettled[batch] -= 1
        if not unsettled[batch]:
            del self.running[batch]
            self._continue(batch)
