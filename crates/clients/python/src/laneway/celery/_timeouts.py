"""Ends a result's `get` and a control command near their timeouts, also in an outage.

Celery reads a result's parents, and declares a command's queue for replies, without passing the timeout on.
So this module wraps those calls.
"""

from __future__ import annotations

import functools
import inspect
import math
from contextvars import ContextVar
from time import monotonic
from typing import Any

from celery.result import AsyncResult
from kombu.exceptions import OperationalError
from kombu.pidbox import Mailbox

from .._errors import UnavailableError
from ._channel import Transport
from ._session import step_seconds

# A request may take this much longer than the timeout, so that a short one does not fail on a busy cluster.
GRACE_SECONDS = 2.0

result_deadline: ContextVar[float] = ContextVar("result_deadline", default=math.inf)

_get = AsyncResult.get
_broadcast = Mailbox._broadcast


class CommandError(UnavailableError, OperationalError):  # type: ignore[misc]
    """Programs catch an outage as either of these."""


def install() -> None:
    AsyncResult.get = _get_in_time
    AsyncResult.wait = _get_in_time
    Mailbox._broadcast = _broadcast_in_time


@functools.wraps(_get)
def _get_in_time(result: Any, timeout: float | None = None, *args: Any, **options: Any) -> Any:
    token = result_deadline.set(monotonic() + timeout if isinstance(timeout, (int, float)) else math.inf)
    try:
        return _get(result, timeout, *args, **options)
    finally:
        result_deadline.reset(token)


@functools.wraps(_broadcast)
def _broadcast_in_time(mailbox: Any, *args: Any, **options: Any) -> Any:
    if not isinstance(getattr(mailbox.connection, "transport", None), Transport):
        return _broadcast(mailbox, *args, **options)
    given = inspect.signature(_broadcast).bind(mailbox, *args, **options).arguments
    # A worker that starts sends `hello`, and would exit after an error.
    if not given.get("reply") or given.get("timeout") is None or given["command"] == "hello":
        return _broadcast(mailbox, *args, **options)
    token = step_seconds.set(given["timeout"] + GRACE_SECONDS)
    try:
        return _broadcast(mailbox, *args, **options)
    except OperationalError as error:
        # It is converted only here, because kombu retries an `UnavailableError` without a limit.
        raise CommandError(str(error), "timeout", None, True) from error
    finally:
        step_seconds.reset(token)
