"""Chooses the node for each request. Both HTTP clients, aiohttp and the blocking one, report to it.

A client stays with a node until that fails. If a response is late, the node is probed, and its requests are
aborted only if another node does better in its own probe. So a slow cluster gets no repeated work, and a
stalled client leaves no node.
"""

from __future__ import annotations

import asyncio
import contextvars
import enum
import logging
import math
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from time import monotonic

from .connections import Endpoint
from .one_address import POLL_LATE_SECONDS, OneAddress

_log = logging.getLogger("laneway")

# After this much silence, a request or a probe is late.
LATE_SECONDS = 0.25
# Heartbeats come each second, so a long poll is late only this long after one.
_HEARTBEAT_LATE_SECONDS = 1.5
# The time between probes of a node that is down.
_RECHECK_SECONDS_MIN = 1.0
_RECHECK_SECONDS_MAX = 5.0
# Probes stop this long after the last request.
_IN_USE_SECONDS = 5.0
_TICK_SECONDS_MIN = 0.02


class Health(enum.IntEnum):
    """In the order of preference."""

    UP = 0
    FAILING = 1
    UNREACHABLE = 2


def health_of(status: int, has_avoid_header: bool) -> Health:
    return Health.FAILING if has_avoid_header or status in (502, 503, 504, 507) else Health.UP


@dataclass(slots=True, eq=False)
class Attempt:
    """A request that waits for its response."""

    node: Node
    # Called in the event loop. `None` if the request is not safe to repeat.
    abort: Callable[[], object] | None
    # The length of a long poll, or 0.
    wait: float
    # Its path and body, by which a repeat is recognized.
    request: tuple[str, bytes | None] | None = field(default=None, repr=False)
    started: float = field(default_factory=monotonic)
    heartbeat_at: float = -math.inf
    is_aborted: bool = False

    @property
    def is_poll(self) -> bool:
        return self.wait > 0

    @property
    def late_seconds(self) -> float:
        return POLL_LATE_SECONDS if self.is_poll else LATE_SECONDS

    @property
    def late_at(self) -> float:
        return max(self.started + self.late_seconds, self.heartbeat_at + _HEARTBEAT_LATE_SECONDS)

    def on_heartbeat(self) -> None:
        self.heartbeat_at = monotonic()

    def move(self) -> None:
        """Stops watching it, and aborts it if it is safe to repeat."""
        self.node.attempts.discard(self)
        if self.abort:
            self.is_aborted = True
            self.abort()


@dataclass(slots=True, eq=False)
class Node:
    url: str
    health: Health = Health.UP
    endpoint: Endpoint = field(default_factory=Endpoint)
    demoted_at: float = -math.inf
    attempts: set[Attempt] = field(default_factory=set)
    # An attempt whose caller was interrupted counts as waiting until the node responds.
    abandoned: Attempt | None = None
    responded_at: float = -math.inf
    # Unless it responds well, the other nodes are probed at the first time, and it is left at the second.
    suspect_at: float = math.inf
    leave_at: float = math.inf

    probe: asyncio.Task[None] | None = None
    probe_started_at: float = -math.inf
    probe_ended_at: float = -math.inf
    probe_seconds: float = 0.0
    has_failed_probe: bool = False
    recheck_seconds: float = _RECHECK_SECONDS_MIN

    @property
    def is_up(self) -> bool:
        return self.health is Health.UP


def _preference(node: Node) -> tuple[Health, float]:
    return node.health, node.demoted_at


class Nodes:
    """Any thread may call the public methods but `close`. One timer of the event loop watches all attempts.

    There is no lock, which a signal handler's exception could leave held. A race costs at most a retry.
    """

    def __init__(
        self, urls: Sequence[str], down: set[str], probe: Callable[[Node], Awaitable[Health | None]]
    ) -> None:
        """`down` is kept current, for a forked child to start from. `probe` gives `None` after a timeout."""
        # A random order spreads clients over the nodes.
        shuffled = random.sample(urls, len(urls))
        self.all = [Node(url, Health.UNREACHABLE if url in down else Health.UP) for url in shuffled]
        self.one_address = OneAddress(self.all[0], probe) if len(urls) == 1 else None
        self._down, self._send_probe = down, probe
        self._timer: asyncio.TimerHandle | None = None
        self._used_at = -math.inf
        self._is_closed = False

    @property
    def can_fail_over(self) -> bool:
        return not self.one_address or bool(self.all[0].endpoint.is_cluster)

    def pick(self, preferred: Node | None = None) -> Node:
        return preferred if preferred and preferred.is_up else min(self.all, key=_preference)

    def after_current(self, offset: int) -> Node:
        """The node that is so many places behind the current one, if it is up."""
        return self.pick(self.by_preference()[offset % len(self.all)])

    def by_preference(self) -> list[Node]:
        return sorted(self.all, key=_preference)

    def demote(self, node: Node) -> None:
        """Prefers the other nodes of the same health from now on."""
        node.demoted_at = monotonic()

    def mark_down(self, node: Node, health: Health = Health.FAILING) -> None:
        """New requests go elsewhere. Those that wait are aborted only if a probe fails too."""
        if node.is_up and not self.one_address:
            _log.debug("%s is down", node.url)
            node.recheck_seconds = _RECHECK_SECONDS_MIN
        node.health = health
        node.suspect_at = min(node.suspect_at, monotonic() + LATE_SECONDS)
        self._down.add(node.url)
        self.demote(node)

    def begin(self, attempt: Attempt, loop: asyncio.AbstractEventLoop) -> None:
        if (self.can_fail_over or attempt.node.endpoint.is_cluster is None) and not self._is_closed:
            attempt.node.attempts.add(attempt)
            self._used_at = attempt.started
            if not self._timer:
                # In an empty context, probes join no caller's trace.
                loop.call_soon_threadsafe(self._start_timer, context=contextvars.Context())

    def end(self, attempt: Attempt, health: Health | None) -> None:
        """`health` is what the attempt has shown of its node, or `None` if its caller has given up."""
        node = attempt.node
        node.attempts.discard(attempt)
        if attempt.is_aborted:
            return
        if self.one_address and health is Health.UP:
            self.one_address.on_response(attempt)
        if health is not None:
            self._observe(node, health)
        elif not node.abandoned:
            node.abandoned = Attempt(node, None, attempt.wait, started=attempt.started)

    async def close(self) -> None:
        self._is_closed = True
        if self._timer:
            self._timer.cancel()
        probes = [node.probe for node in self.all if node.probe]
        if self.one_address:
            probes += self.one_address.probes
        for probe in probes:
            probe.cancel()
        await asyncio.gather(*probes, return_exceptions=True)

    def _observe(self, node: Node, health: Health) -> None:
        node.abandoned = None
        node.leave_at = math.inf
        if health is Health.UP:
            node.responded_at = monotonic()
            node.suspect_at = math.inf
            node.has_failed_probe = False
            node.health = min(node.health, Health.FAILING)
        else:
            self.mark_down(node, health)

    def _start_timer(self) -> None:
        if not self._timer and not self._is_closed:
            self._tick()

    def _tick(self) -> None:
        # Cleared first, so that another thread's new attempt is either seen below or starts the timer.
        self._timer = None
        now = monotonic()
        if now - self._used_at > _IN_USE_SECONDS and not any(node.attempts for node in self.all):
            return
        # An attempt that begins meanwhile cannot be late before this.
        due = now + LATE_SECONDS
        if self.one_address:
            due = min(due, self.one_address.watch(now))
        else:
            for node in self.all:
                due = min(due, self._watch(node, now))
                self._recheck(node, now)
        self._timer = asyncio.get_running_loop().call_later(max(due - now, _TICK_SECONDS_MIN), self._tick)

    def _recheck(self, node: Node, now: float) -> None:
        if node.is_up:
            return
        if not self.pick().is_up:
            self._probe(node, _RECHECK_SECONDS_MIN)
        elif now - node.demoted_at >= _RECHECK_SECONDS_MIN and self._probe(node, node.recheck_seconds):
            node.recheck_seconds = min(2 * node.recheck_seconds, _RECHECK_SECONDS_MAX)

    def _watch(self, node: Node, now: float) -> float:
        """Probes a node whose responses are late. Returns when to look at it again."""
        waiting = [each for each in (*node.attempts.copy(), node.abandoned) if each]
        if not waiting:
            node.leave_at = math.inf
            return math.inf
        interval = min(each.late_seconds for each in waiting)
        late_at = min(max(each.late_at, node.responded_at + each.late_seconds) for each in waiting)
        if now >= node.suspect_at:
            since = max(node.suspect_at, min(each.started for each in waiting))
            self._compare_with_others(node, since, interval, now)
        due = min(late_at, node.suspect_at)
        if now >= due:
            self._probe(node, interval)
        return due

    def _compare_with_others(self, node: Node, since: float, interval: float, now: float) -> None:
        others = [each for each in self.all if each is not node]
        # Any response is better than silence: during an election, all live nodes may ask to be avoided.
        health = node.health if node.has_failed_probe else Health.UNREACHABLE
        better = [each for each in others if each.health < health and each.probe_ended_at >= since]
        if not any(each.is_up for each in better):
            for other in others:
                self._probe(other, interval)
        if not better:
            node.leave_at = math.inf
            return
        grace = max(LATE_SECONDS, 3 * min(each.probe_seconds for each in better))
        node.leave_at = min(node.leave_at, now + grace)
        if node.has_failed_probe or now >= node.leave_at:
            for other in others:
                if other not in better:
                    self.demote(other)
            self._leave(node)

    def _leave(self, node: Node) -> None:
        if not node.has_failed_probe:
            self.mark_down(node, Health.UNREACHABLE)
        node.abandoned = None
        for attempt in node.attempts.copy():
            attempt.move()

    def _probe(self, node: Node, interval: float) -> bool:
        """Returns false if a probe is under way, or has started within `interval`."""
        now = monotonic()
        if now - node.probe_started_at < interval:
            return False
        # This also holds for a probe that hangs, although other responses have come since its start.
        node.suspect_at = min(node.suspect_at, now + LATE_SECONDS)
        if node.probe and not node.probe.done():
            return False
        node.probe_started_at = now
        node.has_failed_probe = False
        node.probe = asyncio.create_task(self._run_probe(node))
        return True

    async def _run_probe(self, node: Node) -> None:
        if (health := await self._send_probe(node)) is None:
            return
        self._observe(node, health)
        now = monotonic()
        node.probe_ended_at = now
        node.probe_seconds = now - node.probe_started_at
        if health is Health.UP:
            node.health = health
            self._down.discard(node.url)
        else:
            node.has_failed_probe = True
            node.suspect_at = min(node.suspect_at, now)
