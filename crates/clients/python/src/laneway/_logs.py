"""The log of the worker command and its child processes."""

from __future__ import annotations

import logging
import re
from typing import Any

from ._job_log import capture_logs
from ._message import Message

_CONTROL = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f]")


class _Formatter(logging.Formatter):
    def formatException(self, ei: Any) -> str:
        """An error's text may be a user's, which must not pass for a line of the log or steer a terminal."""
        text = _CONTROL.sub(lambda found: ascii(found[0])[1:-1], super().formatException(ei))
        return "  " + text.replace("\n", "\n  ")


def set_up_logging(captures: bool = False) -> None:
    handler, log = logging.StreamHandler(), logging.getLogger("laneway")
    handler.setFormatter(_Formatter("%(asctime)s %(levelname)s %(message)s"))
    # This changes nothing if the modules have configured logging.
    logging.basicConfig(handlers=[handler], level=logging.INFO if captures else None)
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
