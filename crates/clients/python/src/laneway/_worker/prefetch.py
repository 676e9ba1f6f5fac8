"""Decides how many messages a worker asks for, from the broker's hints and the speed of its handlers."""

from __future__ import annotations

import math
from dataclasses import dataclass

# A worker holds about as many messages as its handlers finish in this time.
# It is short, because an urgent message may arrive. Lanes and FIFO groups have no priorities.
_HORIZON_SECONDS = 0.025
ORDERED_HORIZON_SECONDS = 1.0
# A prefetched job that has waited this long goes back, because it may have been cancelled.
JOB_WAIT_SECONDS_MAX = 0.1
HELD_MAX = 1000
_HELD_BYTES_MAX = 64 << 20
# The weight of the latest handler in their mean duration.
_SMOOTHING = 0.2
# One slow receive must not pass for the usual round trip.
_ROUND_TRIP_GROWTH_MAX = 1.2


@dataclass
class Prefetch:
    concurrency: int
    receive_max: int
    # The user's setting, which overrides hints and measurements.
    fixed: int | None
    batch_size: int | None
    handled: int = 0
    mean_seconds: float = 0.0
    round_trip: float = 0.0
    # These describe the last response with messages.
    _message_bytes = 1.0
    _is_ordered = True
    _is_allowed = _offers_one_per_group = False

    def on_received(self, mean_bytes: float, ordered: bool, may_prefetch: bool, one_per_group: bool) -> None:
        self._message_bytes, self._is_ordered = max(mean_bytes, 1), ordered
        self._is_allowed, self._offers_one_per_group = may_prefetch, one_per_group

    def on_round_trip(self, seconds: float) -> None:
        self.round_trip = min(seconds, self.round_trip * _ROUND_TRIP_GROWTH_MAX or seconds)

    def on_handled(self, seconds: float) -> None:
        self.handled += 1
        self.mean_seconds += max(_SMOOTHING, 1 / self.handled) * (seconds - self.mean_seconds)

    def on_stall(self) -> None:
        """The slow handlers have not finished, so the mean does not show them yet. Measuring starts anew."""
        self.handled = 0

    @property
    def is_divisible(self) -> bool:
        """Whether its messages may come through several receives at once, which can overtake each other."""
        return self.concurrency > 1 and not self.batch_size

    @property
    def is_on(self) -> bool:
        return self._per_handler() > 1

    @property
    def wants_one_per_group(self) -> bool:
        return self._offers_one_per_group and not self._may_prefetch() and not self.batch_size

    def next(self, messages: int, runs: int, requested: int, parts: int) -> int:
        """The size of the first of `parts` new receives, beside open ones for `requested` messages."""
        fitting = int(_HELD_BYTES_MAX / self._message_bytes)
        if size := self.batch_size:
            extra = self.fixed or (min(size, fitting) if self._may_prefetch() else 0)
            room = max(0, self.concurrency * size + extra - messages - requested)
            # A lane gives no more until its messages are settled, so a small receive would hide its backlog.
            return min(size if room and self._is_ordered else room, self.receive_max)
        idle = math.ceil(max(0, self.concurrency - runs - requested) / parts)
        if not self._may_prefetch():
            # A second message might be of the same lane, and would then wait.
            return min(idle, self.receive_max if not self._is_ordered or self.wants_one_per_group else 1)
        per_handler = self._per_handler()
        if self.fixed:
            capacity = self.concurrency + self.fixed
        else:
            capacity = min(per_handler * self.concurrency, HELD_MAX, fitting)
        room = math.ceil((capacity - messages - requested) / parts)
        if self._is_ordered:
            # All of a receive may be from one lane, and so for one handler.
            room = min(room, per_handler)
        return min(max(room, idle), self.receive_max)

    def job_room(self, streak: int) -> int:
        """How many jobs may wait for a handler, after `streak` in a row that may be prefetched."""
        horizon = min(max(_HORIZON_SECONDS, 2 * self.round_trip), JOB_WAIT_SECONDS_MAX)
        if not streak or not self.is_for_jobs or self.mean_seconds > horizon:
            return 0
        per_handler = min(self.handled, horizon / max(self.mean_seconds, 1e-6))
        held_max = min(HELD_MAX, _HELD_BYTES_MAX / self._message_bytes)
        return max(0, int(min(self.concurrency * per_handler, streak / 2, held_max - self.concurrency)))

    @property
    def is_for_jobs(self) -> bool:
        """Whether only the jobs that the broker marks may be prefetched."""
        return self.fixed is None and not self._is_allowed

    def _may_prefetch(self) -> bool:
        return self._is_allowed if self.fixed is None else self.fixed > 0

    def _per_handler(self) -> int:
        if self.fixed or not self._may_prefetch():
            return (self.fixed or 0) + 1
        horizon = ORDERED_HORIZON_SECONDS if self._is_ordered else _HORIZON_SECONDS
        # It grows with the number of samples, so that one quick handler does not fetch a backlog.
        return min(self.handled, int(horizon / max(self.mean_seconds, 1e-6)))
