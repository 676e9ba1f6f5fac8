"""The memo calls of a run as a tree, and the output that belongs to each."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

# Half-open ranges of places in the job's output.
Spans = list[list[int]]


class Call:
    """One use of a key. The handler is the root, which is never running."""

    is_running = has_failed = False
    # It has reached a wait without an outcome, so it will not return in this run.
    is_waiting = False
    # The handler has made it, and not a thread of a pool, whose other threads are no part of it.
    may_own_threads = False
    task: asyncio.Task[object] | None = None

    def __init__(self, parent: Call | None = None) -> None:
        self.parent = parent
        # What it and its nested calls have emitted, each span with the innermost call.
        self._output: list[tuple[Call, list[int]]] = []

    def lineage(self, below: Call | None = None) -> Iterator[Call]:
        """It and the calls around it, up to `below`."""
        call: Call | None = self
        while call and call is not below:
            yield call
            call = call.parent

    @property
    def is_in_flight(self) -> bool:
        return self.is_running and not self.is_waiting

    @property
    def has_output(self) -> bool:
        return bool(self._output)

    def is_dropped(self, below: Call | None = None) -> bool:
        """Whether it has failed, or a call around it has."""
        return any(each.has_failed for each in self.lineage(below))

    def note(self, spans: Spans) -> None:
        for each in self.lineage():
            for start, end in spans:
                owner, last = each._output[-1] if each._output else (None, [])
                if owner is self and last[1] == start:
                    last[1] = end
                else:
                    each._output.append((self, [start, end]))

    def spans(self) -> Spans:
        """Its output, without that of the nested calls that have failed."""
        spans: Spans = []
        for start, end in (span for owner, span in self._output if not owner.is_dropped(below=self)):
            if spans and spans[-1][1] == start:
                spans[-1][1] = end
            else:
                spans.append([start, end])
        return spans
