"""The messages that a worker holds, and the renewal of their leases."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic

from .._errors import LanewayError
from .._message import Flag, Message
from .._transport import backoff
from .source import Source

_log = logging.getLogger("laneway")

# A timer that fires this late shows that the event loop was blocked.
_BLOCKED_SECONDS = 0.1
# A renewal also tells the broker that a busy worker is alive.
_INTERVAL_MAX = 10.0


@dataclass(slots=True, eq=False)
class Batch:
    """The messages of one lane from one receive. A message without an order is a batch of its own."""

    lane: str | None
    # Those without an outcome, in order. The first may be running.
    messages: deque[Message] = field(default_factory=deque)
    lost: Flag = field(default_factory=Flag)
    received: float = field(default_factory=lambda: monotonic())
    started: float = 0.0
    # A prefetched job goes back at this time.
    starts_by: float | None = None


class Lease:
    """Keeps the messages of one receive leased until each is settled."""

    def __init__(
        self,
        source: Source,
        messages: list[Message],
        seconds: int,
        request_timeout: float,
        on_lost: Callable[[Message], None],
        on_error: Callable[[LanewayError], None],
        age: float = 0,
    ) -> None:
        """`age` is how long ago the broker may have leased them, if its response was late."""
        self._source, self._seconds = source, seconds
        self._on_lost, self._on_error = on_lost, on_error
        # A hung node must leave time to try another.
        self._request_timeout = min(request_timeout, seconds / 3)
        self._messages = dict.fromkeys(messages)
        self.batches: dict[Message, Batch] = {}
        lanes: dict[str | None, Batch] = {}
        for message in messages:
            lane = None if source.hints.get("unorderedGroups") else message.lane
            if lane is None or lane not in lanes:
                lanes[lane] = Batch(lane)
            batch = self.batches[message] = lanes[lane]
            batch.messages.append(message)
            message._lost = batch.lost
        # No renewal has succeeded for the length of the lease.
        self.is_overdue = False
        self._loop = asyncio.get_running_loop()
        # The request may have been late instead, so one renewal gets its chance.
        self._expiry = self._loop.call_later(max(seconds - age, seconds / 3), self._expire)
        # Most leases end before their first renewal, and so need no task.
        self._renewal: asyncio.Handle | asyncio.Task[None] = self._loop.call_at(
            self._due(), self._start_renewals
        )

    def holds(self, message: Message) -> bool:
        return message in self._messages

    def is_half_over(self) -> bool:
        return self._expiry.when() - self._loop.time() <= self._seconds / 2

    def remove(self, message: Message) -> None:
        self._messages.pop(message, None)
        if not self._messages:
            self._expiry.cancel()
            self._renewal.cancel()

    def lose(self, message: Message) -> None:
        if self.holds(message):
            self.remove(message)
            self._on_lost(message)

    def _expire(self) -> None:
        if self._loop.time() - self._expiry.when() > _BLOCKED_SECONDS:
            _log.warning(
                "the event loop or the GIL was blocked until a lease of %r ended, so its messages come "
                "again; move such work to another process or raise lease_seconds",
                self._source.queue,
            )
        self.is_overdue = True
        for message in list(self._messages):
            if not message._attempt.outlasts_outage:
                self.lose(message)

    def _due(self) -> float:
        """It counts from the start of the lease, because the loop may have been blocked since."""
        return self._expiry.when() - self._seconds + min(self._seconds / 3, _INTERVAL_MAX)

    def _start_renewals(self) -> None:
        self._renewal = asyncio.create_task(self._renew())

    async def _renew(self) -> None:
        failures = 0
        while self._messages:
            due = self._due() - self._loop.time()
            await asyncio.sleep(min(backoff(failures), self._seconds / 6) if failures else due)
            messages, started = list(self._messages), self._loop.time()
            try:
                rejections = await self._source.renew(messages, self._seconds, self._request_timeout)
            except LanewayError as error:
                self._on_error(error)
                failures += 1
                continue
            if any(rejection and rejection.retryable for rejection in rejections):
                failures += 1
            else:
                failures = 0
                self.is_overdue = False
                self._expiry.cancel()
                self._expiry = self._loop.call_at(started + self._seconds, self._expire)
            for message, rejection in zip(messages, rejections, strict=True):
                if rejection and not rejection.retryable:
                    self.lose(message)
