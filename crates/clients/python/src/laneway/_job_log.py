"""A job's log: the lines of one delivery, and the handler that takes them from `logging`."""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from . import _wire as wire

# The broker keeps no more, and counts a line in the same way.
_BYTES_MAX = 16 << 10
_LINE_BYTES_MAX = 4 << 10
_LINE_OVERHEAD = 16

# The `log` method of the job that is running.
running_log: ContextVar[Callable[[object], None] | None] = ContextVar("laneway_job_log", default=None)


def new_line(value: object) -> wire.DeliveryLogLine:
    try:
        # Replaces lone surrogates, which UTF-8 cannot hold.
        encoded = str(value)[:_LINE_BYTES_MAX].encode(errors="replace")
    except Exception:
        encoded = f"<unprintable {type(value).__name__}>".encode()
    return {"atMs": int(time.time() * 1000), "text": encoded[:_LINE_BYTES_MAX].decode(errors="ignore")}


def _size(line: wire.DeliveryLogLine) -> int:
    return len(line["text"].encode()) + _LINE_OVERHEAD


class DeliveryLog:
    """The last lines of one delivery. Any thread may add one."""

    def __init__(self) -> None:
        self._lines: deque[wire.DeliveryLogLine] = deque()
        self.size = self._dropped = 0
        self.has_new_lines = False
        # A signal handler may log while its thread holds the lock.
        self._lock = threading.RLock()

    def add(self, line: wire.DeliveryLogLine) -> bool:
        """Returns whether it is the first line since `take`."""
        with self._lock:
            self._lines.append(line)
            self.size += _size(line)
            while self.size > _BYTES_MAX:
                self.size -= _size(self._lines.popleft())
                self._dropped += 1
            is_first, self.has_new_lines = not self.has_new_lines, True
        return is_first

    def take(self) -> wire.DeliveryLog:
        """All that it holds, because each request replaces the delivery's earlier lines."""
        with self._lock:
            self.has_new_lines = False
            return {"lines": list(self._lines), "dropped": self._dropped}


class JobLogHandler(logging.Handler):
    """Writes each record to the log of the job that made it, and ignores records from outside a job.

    It follows context variables, so it sees a job's tasks and `asyncio.to_thread`, but no other thread that
    the job starts.
    """

    def emit(self, record: logging.LogRecord) -> None:
        # The library's tasks serve many jobs, in the context of the one that started them.
        if (log := running_log.get()) and record.name.partition(".")[0] != "laneway":
            try:
                log(self.format(record))
            except Exception:
                self.handleError(record)
