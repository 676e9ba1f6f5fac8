"""Moves requests off a node that hangs behind the client's only address.

The client cannot know where a connection leads. So while a response is late, it asks on another connection
whether a node is silent. A cluster that is only slow says no, and gets no repeated work.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .nodes import Attempt, Node

# A probe may reach the silent node too, so the next one does not wait for it.
_PROBE_INTERVAL = 0.25
# While a node is silent, a request is repeated after this time.
_LATE_SECONDS = 0.5
# A balancer may send any repeat to the silent node again, so the first repeats follow each other quickly.
_REPEAT_LATE_SECONDS = 0.25
# When a long poll or a first request is late. Also the interval of the probes for long polls.
POLL_LATE_SECONDS = 1.0
# A request's own wait doubles from here, so it passes `_REPEAT_LATE_SECONDS` with the eighth repeat.
_OWN_FIRST_SECONDS = 0.001
# Each repeat adds this to the wait of all requests, and each response takes it off twice.
_STEP_SECONDS = 0.03
# How long a report, a late request, and a sign that the address leads to a hung node are remembered.
_MEMORY_SECONDS = 30.0
# A request that is not repeated in the same form leaves its entry behind.
_REQUESTS_MAX = 4096


class Lateness:
    """How long a request waits before it is repeated, while a node is silent."""

    def __init__(self, last_response: float) -> None:
        # How long a node that works takes.
        self._usual = min(last_response, _LATE_SECONDS / 2)
        # It grows while there are over two repeats for each response, as when all nodes are slow.
        self._shared = 0.0
        # It doubles with each repeat, so that a slow request ends also among quick ones.
        self._own: dict[int, float] = {}

    def seconds(self, attempt: Attempt) -> float:
        own = self._own.get(hash(attempt.request), _LATE_SECONDS)
        return max(_REPEAT_LATE_SECONDS, own, self._shared, 2 * self._usual)

    def on_move(self, attempt: Attempt) -> None:
        self._shared += _STEP_SECONDS
        if len(self._own) >= _REQUESTS_MAX:
            self._own.clear()
        key = hash(attempt.request)
        self._own[key] = 2 * self._own.get(key, _OWN_FIRST_SECONDS)

    def on_response(self, attempt: Attempt, took: float) -> None:
        self._shared = max(0, self._shared - 2 * _STEP_SECONDS)
        if self._own and self._own.pop(hash(attempt.request), 0.0) > 0:
            self._usual = took


class OneAddress:
    """It runs in the event loop, except for `on_response`."""

    def __init__(self, node: Node, probe: Callable[[Node], Awaitable[object]]) -> None:
        self._node, self._send_probe = node, probe
        self.probes: set[asyncio.Task[None]] = set()
        self._probed_at = -math.inf
        self._has_response = False
        self._reported_at = -math.inf
        self._hung_at = -math.inf
        # Until then, a late request is repeated without waiting for a probe.
        self._report_ends_at = -math.inf
        self._watched_at = -math.inf
        self._slow_at = -math.inf
        self._last_response = 0.0
        self._lateness = Lateness(0)

    def watch(self, now: float) -> float:
        """Probes if a response is late. Returns when to look again."""
        if self._node.endpoint.is_cluster is False:
            return math.inf
        if now - self._watched_at >= _LATE_SECONDS:
            # The event loop has stalled, and may have responses to read.
            self._report_ends_at = -math.inf
        self._watched_at = now
        due = self._probe_if_due(now)
        if now >= self._report_ends_at:
            return due
        return min(due, self._move_late(now))

    def on_report(self, report: str | None) -> None:
        """Takes what a probe says of the cluster."""
        if report not in ("silent-node", "absent-node"):
            self._report_ends_at = -math.inf
            return
        now = monotonic()
        if report == "silent-node":
            if now - self._reported_at > _MEMORY_SECONDS:
                # Idle connections lead there too.
                self._node.endpoint.renew()
            self._reported_at = now
        self._report_ends_at = now + _MEMORY_SECONDS
        polls = [each for each in self._movable() if each.is_poll and now >= self._late_at(each)]
        if any(now >= each.started + each.wait + POLL_LATE_SECONDS for each in polls):
            self._hung_at = now
        # A node that is gone for good must not restart long polls for ever.
        if report == "silent-node" or now - self._hung_at < _MEMORY_SECONDS:
            for poll in polls:
                poll.move()
        self._move_late(now)

    def on_response(self, attempt: Attempt) -> None:
        if attempt.is_poll:
            return
        now = monotonic()
        self._last_response = now - attempt.started
        if attempt.started - self._slow_at < _MEMORY_SECONDS:
            self._lateness.on_response(attempt, self._last_response)
            if self._last_response >= _LATE_SECONDS:
                self._slow_at = now

    def _probe_if_due(self, now: float) -> float:
        due = min((self._probe_at(each) for each in self._movable()), default=math.inf)
        if now < due:
            return due
        self._probed_at = now
        self._has_response = False
        probe = asyncio.create_task(self._probe())
        self.probes.add(probe)
        probe.add_done_callback(self.probes.discard)
        return now + _PROBE_INTERVAL

    def _move_late(self, now: float) -> float:
        """Leaves long polls alone. Returns when the next request is late."""
        late_at = {each: self._late_at(each) for each in self._movable() if not each.is_poll}
        for attempt in [each for each, at in late_at.items() if now >= at]:
            if now - self._slow_at > _MEMORY_SECONDS:
                self._lateness = Lateness(self._last_response)
            self._slow_at = now
            self._lateness.on_move(attempt)
            attempt.move()
        return min((at for at in late_at.values() if at > now), default=math.inf)

    def _movable(self) -> list[Attempt]:
        return [each for each in self._node.attempts.copy() if each.abort]

    def _late_at(self, attempt: Attempt) -> float:
        """Earlier probes would use up a balancer's turns, and lead the repeat to the same node."""
        if attempt.is_poll:
            return attempt.late_at
        if self._node.endpoint.is_cluster is None:
            return attempt.started + POLL_LATE_SECONDS
        is_recent = attempt.started - self._slow_at < _MEMORY_SECONDS
        return attempt.started + (self._lateness.seconds(attempt) if is_recent else _LATE_SECONDS)

    def _probe_at(self, attempt: Attempt) -> float:
        # With a probe before each repeat, steady other traffic can keep giving repeats the same node's turn.
        interval = _LATE_SECONDS if self._probed_at < self._report_ends_at else _PROBE_INTERVAL
        if attempt.is_poll:
            interval = POLL_LATE_SECONDS if self._has_response else _PROBE_INTERVAL
        return max(self._late_at(attempt), self._probed_at + interval)

    async def _probe(self) -> None:
        if await self._send_probe(self._node) is not None:
            self._has_response = True
        else:
            self._hung_at = monotonic()
