"""A job's log: the lines of one delivery, and the ways to take them from `logging`."""

from __future__ import annotations

import logging
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any, TypeGuard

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
        if log := _log_of(record):
            try:
                log(self.format(record))
            except Exception:
                self.handleError(record)


def _log_of(record: logging.LogRecord) -> Callable[[object], None] | None:
    log = running_log.get()
    # The library's tasks serve many jobs, in the context of the one that started them.
    return log if log and record.name.partition(".")[0] != "laneway" else None


def capture_logs(default: logging.Handler | None) -> None:
    """Copies what the existing handlers print to the running job's log. `default` is the worker's handler.

    It takes the text that a handler has formatted, so levels and filters have applied, and have run once.
    """
    if any(isinstance(each, JobLogHandler) for each in logging.root.handlers):
        return
    copied: weakref.WeakSet[logging.LogRecord] = weakref.WeakSet()
    # A job's log has its own times.
    brief = logging.Formatter("%(levelname)s %(name)s: %(message)s")

    def format_and_copy(
        handler: logging.Handler, format: Callable[[logging.LogRecord], str], record: logging.LogRecord
    ) -> str:
        text, log = format(record), _log_of(record)
        if log and record not in copied and handler in _printers(record.name, default):
            copied.add(record)
            log(brief.format(record) if handler is default else text)
        return text

    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    for handler in {each for logger in loggers for each in getattr(logger, "handlers", ())}:
        if handler is default or _writes_as_formatted(handler):
            handler.format = partial(format_and_copy, handler, handler.format)
    if not _printers("root", default):
        logging.getLogger("laneway").warning(
            "--capture-logs cannot tell what the root logger's handlers print, and copies nothing from them; "
            "add a laneway.JobLogHandler with your formatter, level and filters"
        )


def _printers(name: str, default: logging.Handler | None) -> Sequence[logging.Handler]:
    """The handlers that print a logger's records. A file may hold more, so it counts only if alone."""
    # `getLogger` takes a lock, which could deadlock under that of a handler.
    found = logging.root.manager.loggerDict.get(name)
    logger = found if isinstance(found, logging.Logger) else logging.root
    handlers = set(logger.handlers)
    while logger.parent and logger.propagate:
        logger = logger.parent
        handlers.update(logger.handlers)
    if logger is not logging.root:
        return []
    ignored = (logging.NullHandler, JobLogHandler)
    handlers = {each for each in handlers if each is not default and not isinstance(each, ignored)}
    if not handlers:
        return [default] if default else []
    console = sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__
    known = [each for each in handlers if _writes_as_formatted(each)]
    return known if len(handlers) == 1 else [each for each in known if each.stream in console]


def _writes_as_formatted(handler: logging.Handler) -> TypeGuard[logging.StreamHandler[Any]]:
    """A subclass's own `emit` may still mask or drop the text."""
    is_standard = type(handler).emit.__module__ in ("logging", "logging.handlers")
    return is_standard and isinstance(handler, logging.StreamHandler)
