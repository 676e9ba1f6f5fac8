"""How many long polls a worker keeps open, and at which nodes.

A poll that waits at a partition's leader shares the commit of the send. So a worker that keeps up divides its
spare handlers among polls at several nodes. Under a backlog, few large requests cost less.
"""

from __future__ import annotations

import asyncio
import math
from time import monotonic

_NODES_MAX = 3
# Two for each node, so that one waits while the other leases.
_POLLS_MAX = 2 * _NODES_MAX
# A worker keeps one poll after this long without a message, and for this long after a failure.
_RECENT_SECONDS = 10.0
# A response of this size suggests a backlog, as a full one does.
_LARGE_RESPONSE = 8
# So many such responses show a backlog. Any other response cancels two.
_BACKLOG_SCORE = 3


class Polls:
    def __init__(self) -> None:
        # Each with its node, counted from the client's current one.
        self.open: dict[asyncio.Task[None], int] = {}
        self._nodes = _NODES_MAX
        self._score = _BACKLOG_SCORE
        self._delivered_at = self.failed_at = -math.inf

    @property
    def has_backlog(self) -> bool:
        return self._score >= _BACKLOG_SCORE

    def allows_several(self) -> bool:
        return self.failed_at <= monotonic() - _RECENT_SECONDS < self._delivered_at

    def missing(self, spare: int) -> int:
        """How many more polls so many spare handlers can use."""
        return min(max(spare, 1), _POLLS_MAX) - len(self.open)

    def next_offset(self) -> int:
        return min(range(self._nodes), key=list(self.open.values()).count)

    def on_response(self, asked: int, received: int) -> None:
        """Takes the result of any receive."""
        change = 1 if received >= min(asked, _LARGE_RESPONSE) else -2
        self._score = min(max(self._score + change, 0), 2 * _BACKLOG_SCORE)
        if received:
            self._delivered_at = monotonic()

    def on_failure(self, code: str) -> None:
        if code in ("standby", "superseded"):
            # The addresses include a site that does not serve, which its probes do not show.
            self._nodes = 1
        self.failed_at = monotonic()
