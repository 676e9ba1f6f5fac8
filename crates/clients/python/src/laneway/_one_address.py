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
    from ._nodes import Attempt, Node

# A probe may reach the silent node too, so the next one does not wait for it.
_PROBE_INTERVAL = 0.25
# While a node is silent, a request is repeated after this time.
_LATE_SECONDS = 0.5
# The same for a long poll, and for a first request. Also the interval of the probes for long polls.
POLL_LATE_SECONDS = 1.0
_LATE_STEP = 0.1
# How long a report, a late request, and a sign that the address leads to a hung node are remembered.
_MEMORY_SECONDS = 30.0
# A request that is not repeated in the same form leaves its entry behind.
_REQUESTS_MAX = 4096


class Lateness:
    """How long a request waits before it is repeated, while a node is silent."""

    def __init__(self) -> None:
        # It grows with each round of repeats, in case all nodes are slow.
        self._shared = _LATE_SECONDS
        # It doubles with each repeat, so that a slow request ends also among quick ones.
        self._own: dict[int, float] = {}

    def seconds(self, attempt: Attempt) -> float:
        return max(self._shared, self._own_of(attempt))

    def on_round(self, late: list[Attempt]) -> None:
        self._shared += _LATE_STEP
        if len(self._own) >= _REQUESTS_MAX:
            self._own.clear()
        self._own.update({hash(each.request): 2 * self._own_of(each) for each in late})

    def on_response(self, attempt: Attempt, now: float) -> None:
        """A repeat shows how long a node that works takes."""
        if self._own and self._own.pop(hash(attempt.request), 0.0) > 0:
            self._shared = max(_LATE_SECONDS, 2 * (now - attempt.started))

    def _own_of(self, attempt: Attempt) -> float:
        return self._own.get(hash(attempt.request), _LATE_STEP)


class OneAddress:
    """It runs in the event loop, except for `on_response`."""

    def __init__(self, node: Node, probe: Callable[[Node], Awaitable[object]]) -> None:
        self._node, self._send_probe = node, probe
        self.probes: set[asyncio.Task[None]] = set()
        self._probed_at = -math.inf
        self._has_response = False
        self._reported_at = -math.inf
        self._hung_at = -math.inf
        self._slow_at = -math.inf
        self._lateness = Lateness()

    def watch(self, now: float) -> float:
        """Probes if a response is late. Returns when to look again."""
        if self._node.endpoint.is_cluster is False:
            return math.inf
        due = min((self._probe_at(each) for each in self._movable()), default=math.inf)
        if now < due:
            return due
        self._probed_at = now
        self._has_response = False
        probe = asyncio.create_task(self._probe())
        self.probes.add(probe)
        probe.add_done_callback(self.probes.discard)
        return now + _PROBE_INTERVAL

    def on_report(self, report: str | None) -> None:
        """Takes what a probe says of the cluster."""
        if report not in ("silent-node", "absent-node"):
            return
        now = monotonic()
        if report == "silent-node":
            if now - self._reported_at > _MEMORY_SECONDS:
                # Idle connections lead there too.
                self._node.endpoint.renew()
            self._reported_at = now
        late = [each for each in self._movable() if now >= self._late_at(each)]
        polls = [each for each in late if each.is_poll]
        if any(now >= self._late_at(each) + each.wait for each in polls):
            self._hung_at = now
        # A node that is gone for good must not restart long polls for ever.
        moved = polls if report == "silent-node" or now - self._hung_at < _MEMORY_SECONDS else []
        if others := [each for each in late if not each.is_poll]:
            if now - self._slow_at > _MEMORY_SECONDS:
                self._lateness = Lateness()
            self._slow_at = now
            self._lateness.on_round(others)
        for attempt in moved + others:
            attempt.move()

    def on_response(self, attempt: Attempt) -> None:
        if attempt.started - self._slow_at < _MEMORY_SECONDS:
            now = monotonic()
            self._lateness.on_response(attempt, now)
            if not attempt.is_poll and now - attempt.started >= _LATE_SECONDS:
                self._slow_at = now

    def _movable(self) -> list[Attempt]:
        return [each for each in self._node.attempts.copy() if each.abort]

    def _late_at(self, attempt: Attempt) -> float:
        """Earlier probes would use up a balancer's turns, and lead the repeat to the same node."""
        if attempt.is_poll or self._node.endpoint.is_cluster is None:
            return attempt.started + POLL_LATE_SECONDS
        is_recent = attempt.started - self._slow_at < _MEMORY_SECONDS
        return attempt.started + (self._lateness.seconds(attempt) if is_recent else _LATE_SECONDS)

    def _probe_at(self, attempt: Attempt) -> float:
        interval = POLL_LATE_SECONDS if attempt.is_poll and self._has_response else _PROBE_INTERVAL
        return max(self._late_at(attempt), self._probed_at + interval)

    async def _probe(self) -> None:
        if await self._send_probe(self._node) is not None:
            self._has_response = True
        else:
            self._hung_at = monotonic()
