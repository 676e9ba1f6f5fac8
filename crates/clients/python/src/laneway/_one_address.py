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
# Each round of repeats makes the next wait longer, so that requests end even if the other nodes are slow.
_LATE_STEP = 0.1
# As long as the cluster reports one silence.
_SILENCE_SECONDS = 30.0


class OneAddress:
    """It runs in the event loop."""

    def __init__(self, node: Node, probe: Callable[[Node], Awaitable[object]]) -> None:
        self._node, self._send_probe = node, probe
        self.probes: set[asyncio.Task[None]] = set()
        self._probed_at = -math.inf
        self._has_response = False
        self._reported_at = -math.inf
        self._late_seconds = _LATE_SECONDS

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

    def on_silent_node(self) -> None:
        now = monotonic()
        if now - self._reported_at > _SILENCE_SECONDS:
            self._late_seconds = _LATE_SECONDS
            # Idle connections lead there too.
            self._node.endpoint.renew()
        self._reported_at = now
        late = [each for each in self._movable() if now >= self._late_at(each)]
        if not all(each.is_poll for each in late):
            self._late_seconds += _LATE_STEP
        for attempt in late:
            attempt.move()

    def _movable(self) -> list[Attempt]:
        return [each for each in self._node.attempts.copy() if each.abort]

    def _late_at(self, attempt: Attempt) -> float:
        if attempt.is_poll or self._node.endpoint.is_cluster is None:
            return attempt.started + POLL_LATE_SECONDS
        is_recent = attempt.started - self._reported_at <= _SILENCE_SECONDS
        return attempt.started + (self._late_seconds if is_recent else _LATE_SECONDS)

    def _probe_at(self, attempt: Attempt) -> float:
        interval = POLL_LATE_SECONDS if attempt.is_poll and self._has_response else _PROBE_INTERVAL
        return max(self._late_at(attempt), self._probed_at + interval)

    async def _probe(self) -> None:
        if await self._send_probe(self._node) is not None:
            self._has_response = True
