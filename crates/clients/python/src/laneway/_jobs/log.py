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
    from .. import _wire as wire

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


# These print nothing.
_SILENT = logging.NullHandler, JobLogHandler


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
        if log and record not in copied:
            # `getLogger` takes a lock, which could deadlock under that of a handler.
            found = logging.root.manager.loggerDict.get(record.name)
            handlers = _handlers_of(found if isinstance(found, logging.Logger) else logging.root)
            if handler in _printers(handlers, record.levelno, default):
                copied.add(record)
                log(brief.format(record) if handler is default else text)
        return text

    named = (each for each in logging.root.manager.loggerDict.values() if isinstance(each, logging.Logger))
    loggers = [logging.root, *named]
    for handler in {each for logger in loggers for each in logger.handlers}:
        if handler is default or _writes_as_formatted(handler):
            handler.format = partial(format_and_copy, handler, handler.format)  # type: ignore[method-assign]
    if missed := [each.name for each in loggers if _is_missed(each, default)]:
        logging.getLogger("laneway").warning(
            "--capture-logs cannot tell what the handlers of the loggers %s print, and copies nothing from "
            "them; add a laneway.JobLogHandler with your formatter, level and filters",
            missed,
        )


def _handlers_of(logger: logging.Logger) -> set[logging.Handler]:
    """Those that get its records, or none if the records do not reach the root logger."""
    handlers = set(logger.handlers)
    while logger.parent and logger.propagate:
        logger = logger.parent
        handlers.update(logger.handlers)
    return handlers if logger is logging.root else set()


def _is_missed(logger: logging.Logger, default: logging.Handler | None) -> bool:
    """Whether its own handlers leave nothing to copy."""
    handlers = _handlers_of(logger)
    is_covered = any(isinstance(each, JobLogHandler) for each in handlers)
    if is_covered or logger.name.partition(".")[0] == "laneway":
        return False
    has_own = logger is logging.root or not all(isinstance(each, _SILENT) for each in logger.handlers)
    return has_own and bool(handlers) and not _printers(handlers, logging.CRITICAL, default)


def _printers(
    handlers: set[logging.Handler], level: int, default: logging.Handler | None
) -> Sequence[logging.Handler]:
    """The handlers whose text is copied: the console's, or else the only main file's, or else the worker's.

    A file may hold more than the console, and one of two files more than the other.
    """
    own = [each for each in handlers if each is not default and not isinstance(each, _SILENT)]
    fallback = [default] if default and default in handlers else []
    if not own:
        return fallback
    streams = sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__
    if console := [each for each in own if getattr(each, "stream", object()) in streams]:
        return [each for each in console if _writes_as_formatted(each)]
    # A handler for errors is not the main one if another takes more.
    lowest = min(each.level for each in own)
    main = [each for each in own if each.level <= max(lowest, logging.INFO)]
    if level >= lowest and len(main) == 1 and _writes_as_formatted(main[0]):
        return main
    return fallback if lowest > logging.INFO and level >= logging.INFO else []


def _writes_as_formatted(handler: logging.Handler) -> TypeGuard[logging.StreamHandler[Any]]:
    """A subclass's own `emit` may still mask or drop the text."""
    is_standard = type(handler).emit.__module__ in ("logging", "logging.handlers")
    return is_standard and isinstance(handler, logging.StreamHandler)
