"""Keeps a job that may kill the process apart from other such jobs, and from last attempts.

Every wait is bounded, because a job may itself be waiting for one that it keeps out.
"""

from __future__ import annotations

import os
import threading
from time import monotonic

from .._message import Message

# How long a suspect is isolated, by its expiries. It is short at first, because deploys that end a process
# make suspects of all its long jobs. Then it grows, so that a slow crash is isolated too.
_ISOLATION_SECONDS = (0, 0, 1, 1, 60)
# The gate opens this much earlier, so that jobs which went back for a second do not just miss it.
_EARLY_SECONDS = 0.1


def _isolation(message: Message) -> int:
    """0 unless it is a suspect."""
    expiries: int = message._attempt.record.get("expiries") or 0
    seconds = _ISOLATION_SECONDS[min(expiries, len(_ISOLATION_SECONDS) - 1)]
    return _ISOLATION_SECONDS[-1] if seconds and message._attempt.is_last else seconds


class Gate:
    """All workers of the process share one, from any thread."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._suspect: Message | None = None
        # The suspects and last attempts that the process holds, also while it gives them back.
        self._exposed: set[Message] = set()
        self._awaited: set[Message] = set()
        # All suspects that it holds, also after their isolation.
        self.suspects: set[Message] = set()
        self._starts_by = self._opens_at = 0.0

    def screen(self, messages: list[Message]) -> set[Message]:
        """Takes the messages of one response, and returns those that must go back."""
        suspects = [each for each in messages if _isolation(each)]
        exposed = {*suspects, *(each for each in messages if each._attempt.is_last)}
        with self._lock:
            self._exposed |= exposed
            self.suspects.update(suspects)
            if self._suspect and monotonic() >= self._opens_at:
                if not self._suspect._attempt.is_last:
                    self._exposed.discard(self._suspect)
                self._suspect = None
            if suspects and not self._suspect:
                self._suspect = suspects[0]
                self._starts_by = monotonic() + _isolation(self._suspect)
                self._opens_at = self._starts_by + _isolation(self._suspect)
                self._awaited = self._exposed - {self._suspect}
            elif self._awaited:
                self._awaited.update(suspects)
            return exposed - {self._suspect} if self._suspect else set()

    def try_start(self, message: Message) -> bool:
        with self._lock:
            if message is self._suspect:
                if self._awaited and monotonic() < self._starts_by:
                    return False
                self._opens_at = monotonic() + _isolation(message) - _EARLY_SECONDS
            return True

    def on_postponed(self, message: Message) -> None:
        """It may be held for an hour, which only a last attempt is worth waiting for."""
        if not message._attempt.is_last:
            self.remove(message)

    def remove(self, message: Message) -> None:
        with self._lock:
            self._exposed.discard(message)
            self.suspects.discard(message)
            self._awaited.discard(message)
            if message is self._suspect:
                self._suspect = None


gate = Gate()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=gate.reset)
