"""Keeps each settlement until the broker has decided on it.

That may be after its lease has ended by the worker's clock, because lease time stops without a quorum.
Retries have requests of their own, so that a full disk or a partition that is down holds up nothing else.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from .._transport import backoff
from .planner import Outcomes
from .source import BatchLimit, Settlement, Source

# The results and logs of one request. The broker takes 16 MiB.
RESULTS_BYTES_MAX = 8 << 20


class Settler:
    def __init__(
        self, source: Source, send: Callable[[list[Settlement]], Awaitable[list[Settlement]]]
    ) -> None:
        """`send` makes one request, and returns what must be sent again."""
        self._source, self._send = source, send
        self.limit = BatchLimit(source.batch_max)
        self.unsent: list[Settlement] = []
        self.retriers: set[asyncio.Task[None]] = set()
        self._has_results = False
        # A lane's settlements keep their order: only its first unsettled message can be dead-lettered.
        self._lanes_in_flight: set[str] = set()
        self._lanes_in_retry: set[str] = set()
        # So many at the start of `unsent` are known to wait for their lanes.
        self._skipped = 0
        # One list for each kind that the broker may refuse while it accepts the others.
        self._retries: dict[object, list[Settlement]] = {}

    @property
    def has_work(self) -> bool:
        return bool(self.unsent or self._retries)

    def add(self, settlement: Settlement) -> None:
        if settlement.message.lane in self._lanes_in_retry:
            self._retry(settlement)
        else:
            self.unsent.append(settlement)
            self._has_results |= settlement.has_result

    def peek(self) -> Outcomes:
        while self._skipped < len(self.unsent):
            first = self.unsent[self._skipped]
            if first.message.lane not in self._lanes_in_flight:
                # A broker that is refusing results would refuse the receive with them.
                fits = first.verb == "ack" and not (self._retries and self._has_results)
                return "acks" if fits or self._source.mixes_verbs else "other"
            self._skipped += 1
        return None

    def take(self) -> list[Settlement]:
        """The settlements of one request, after which the caller must call `finish`."""
        taken, self.unsent = self._split(self.unsent, set(self._lanes_in_flight))
        self._lanes_in_flight |= self._lanes(taken)
        self._has_results = any(each.has_result for each in self.unsent)
        return taken

    def finish(self, taken: list[Settlement], again: list[Settlement]) -> None:
        self._lanes_in_flight -= self._lanes(taken)
        self._skipped = 0
        for settlement in again:
            self._retry(settlement)
        if again and self._source.mixes_verbs:
            self._lanes_in_retry |= self._lanes(again)
            waiting, self.unsent = self.unsent, []
            for settlement in waiting:
                self.add(settlement)

    def _lanes(self, settlements: Iterable[Settlement]) -> set[str]:
        if self._source.hints.get("unorderedGroups"):
            return set()
        return {each.message.lane for each in settlements if each.message.lane is not None}

    def _split(
        self, settlements: list[Settlement], passed_over: set[str]
    ) -> tuple[list[Settlement], list[Settlement]]:
        taken: list[Settlement] = []
        rest: list[Settlement] = []
        room = RESULTS_BYTES_MAX
        for settlement in settlements:
            lane = settlement.message.lane
            mixes = not taken or self._source.mixes_verbs or settlement.verb == taken[0].verb
            if mixes and len(taken) < self.limit.count and room > 0 and lane not in passed_over:
                log = settlement.message._attempt.log
                room -= len(settlement.message._attempt.result) + (log.size if log else 0)
                taken.append(settlement)
            else:
                rest.append(settlement)
                if lane is not None:
                    passed_over.add(lane)
        return taken, rest

    def _retry(self, settlement: Settlement) -> None:
        kind = None if self._source.mixes_verbs else (settlement.verb, settlement.has_result)
        if kind not in self._retries:
            # An eager task factory would run it before its list exists.
            self.retriers.add(task := asyncio.Task(self._keep_retrying(kind)))
            task.add_done_callback(self.retriers.discard)
        self._retries.setdefault(kind, []).append(settlement)

    async def _keep_retrying(self, kind: object) -> None:
        pending = self._retries[kind]
        while pending:
            await asyncio.sleep(backoff(min(each.failures for each in pending)))
            count = len(pending)
            again: list[Settlement] = []
            taken, rest = self._split(pending, set())
            while taken:
                again += await self._send(taken)
                taken, rest = self._split(rest, self._lanes(again))
            pending[:count] = again + rest
            self._lanes_in_retry &= self._lanes(pending)
        del self._retries[kind]
