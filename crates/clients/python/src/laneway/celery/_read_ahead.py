"""Reads the states of tasks while `on_message` runs, because the broker keeps only the newest ones."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass

_BYTES_MAX = 32 << 20


@dataclass(frozen=True, slots=True)
class State:
    key: str
    payload: bytes
    is_ready: bool


class ReadAhead:
    """Iterates over `source` in a thread, which pauses while `_BYTES_MAX` wait for the caller."""

    def __init__(self, source: Iterator[list[State]]) -> None:
        self._source = source
        self._changed = threading.Condition()
        self._batches: deque[list[State]] = deque()
        self._bytes = 0
        self._has_ended = False
        self._error: Exception | None = None

    def __iter__(self) -> Iterator[list[State]]:
        threading.Thread(target=self._read, name="laneway-states", daemon=True).start()
        try:
            while (batch := self._take()) is not None:
                yield batch
                if batch and self._error:
                    # A timeout does not wait for a slow caller to see all progress.
                    yield [state for each in self._batches for state in each if state.is_ready]
                    break
            if self._error:
                raise self._error
        finally:
            self._end()

    def _take(self) -> list[State] | None:
        with self._changed:
            self._changed.wait_for(lambda: self._batches or self._has_ended)
            if not self._batches:
                return None
            self._bytes -= _size(self._batches[0])
            self._changed.notify()
            return self._batches.popleft()

    def _read(self) -> None:
        try:
            for batch in self._source:
                with self._changed:
                    # An empty batch only wakes the caller.
                    if batch or not self._batches:
                        self._batches.append(batch)
                    self._bytes += _size(batch)
                    self._changed.notify()
                    self._changed.wait_for(lambda: self._bytes < _BYTES_MAX or self._has_ended)
                    if self._has_ended:
                        return
        except Exception as error:
            self._error = error
        finally:
            self._end()

    def _end(self) -> None:
        with self._changed:
            self._has_ended = True
            self._changed.notify()


def _size(batch: list[State]) -> int:
    return sum(len(state.payload) for state in batch)
