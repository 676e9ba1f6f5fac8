"""Keeps a job that may kill the process apart from other such jobs, and from last attempts."""

from __future__ import annotations

import os
import threading

from .._message import Message

_EXPIRIES_MIN = 2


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

    def screen(self, messages: list[Message]) -> set[Message]:
        """Takes the messages of one response, and returns those that must go back."""
        suspects = [each for each in messages if ((each._job or {}).get("expiries") or 0) >= _EXPIRIES_MIN]
        exposed = {*suspects, *(each for each in messages if each._is_last)}
        with self._lock:
            self._exposed |= exposed
            if suspects and not self._suspect:
                self._suspect = suspects[0]
                self._awaited = self._exposed - {self._suspect}
            elif self._awaited:
                self._awaited.update(suspects)
            return exposed - {self._suspect} if self._suspect else set()

    def must_wait(self, message: Message) -> bool:
        return message is self._suspect and bool(self._awaited)

    def on_postponed(self, message: Message) -> None:
        """It may be held for an hour, which only a last attempt is worth waiting for."""
        if not message._is_last:
            self.remove(message)

    def remove(self, message: Message) -> None:
        with self._lock:
            self._exposed.discard(message)
            self._awaited.discard(message)
            if message is self._suspect:
                self._suspect = None


gate = Gate()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=gate.reset)
