"""The log of the worker command and its child processes."""

from __future__ import annotations

import logging
import re
import sys
from typing import Any

from ._jobs.log import JobLogHandler, capture_logs
from ._message import Message

_CONTROL = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f]")

# `dictConfig` and `fileConfig` disable all loggers that exist, and a program that means to silence the worker
# disables only its logger. This one tells the two apart.
_canary = logging.getLogger("laneway._canary")
_is_command = False


class _Formatter(logging.Formatter):
    def formatException(self, ei: Any) -> str:
        """An error's text may be a user's, which must not pass for a line of the log or steer a terminal."""
        text = _CONTROL.sub(lambda found: ascii(found[0])[1:-1], super().formatException(ei))
        return "  " + text.replace("\n", "\n  ")


def reenable() -> None:
    """In the worker command, undoes `disable_existing_loggers` for the library's own loggers."""
    if _is_command and _canary.disabled:
        for name, log in logging.root.manager.loggerDict.copy().items():
            if name.partition(".")[0] == "laneway" and isinstance(log, logging.Logger):
                log.disabled = False


def _is_unprinted(record: logging.LogRecord) -> bool:
    """False if its logger has a console handler, whose format may mask what this would print again."""
    log: logging.Logger | None = logging.getLogger(record.name)
    # The console handler that Django gives its logger prints nothing in production.
    while log and log.parent and log.name != "django":
        if any(getattr(each, "stream", None) in (sys.stdout, sys.stderr) for each in log.handlers):
            return False
        log = log.parent
    return True


def _stderr_handler() -> logging.Handler:
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter("%(asctime)s %(levelname)s %(message)s"))
    return handler


def set_up_logging(captures: bool = False) -> None:
    global _is_command
    _is_command = True
    reenable()
    handler, log = _stderr_handler(), logging.getLogger("laneway")
    handler.addFilter(_is_unprinted)
    # This changes nothing if the modules have configured logging.
    logging.basicConfig(handlers=[handler], level=logging.INFO if captures else None)
    # That handler prints nothing.
    if all(isinstance(each, JobLogHandler) for each in [*logging.root.handlers, *log.handlers]):
        log.addHandler(_stderr_handler())
    if captures:
        capture_logs(handler)
    if not log.level:
        log.setLevel(logging.INFO)
    # The one line of each attempt replaces the worker's own remarks on a job.
    log.addFilter(
        lambda record: not any(
            isinstance(each, Message) and each._attempt.started for each in record.args or ()
        )
    )
