"""Turns what a handler has raised into a settlement, and logs it."""

from __future__ import annotations

import inspect
import logging
import math

from .. import _retries, _sentry
from .._errors import DeadLetter, Postpone, RetryAfter, Sleep
from .._failures import ErrorDetails, details_of
from .._message import Message
from .source import Settlement, Verb

_log = logging.getLogger("laneway")
_jobs_log = logging.getLogger("laneway.jobs")

_ERROR_CHARS_MAX = 1024

# The broker gives back an attempt whose error starts like this.
UNKNOWN_JOB = 'unknown job "'
# It does so until the job has had so many deliveries, unless its limit is a queue's that allows a retry.
_UNKNOWN_DELIVERIES = 10
UNCOMMITTED = "the handler returned without committing its transaction"
_NO_GENERATOR = "a handler must not be a generator, which would never run"


class Failed(Exception):
    """A handler's failure that is already described, as by the process that it ran in."""

    def __init__(
        self,
        verb: Verb,
        text: str | None,
        delay: float | None = None,
        details: ErrorDetails | None = None,
        is_logged: bool = False,
    ) -> None:
        self.is_logged = is_logged
        self.verb, self.text, self.delay, self.details = verb, text, delay, details


def check_handler(handler: object) -> None:
    if not callable(handler):
        raise TypeError("the handler must be a function")
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise TypeError(_NO_GENERATOR)


def check_result(result: object) -> None:
    """Catches a generator that a decorator hid from `check_handler`."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError(_NO_GENERATOR)


def is_unknown_job(error: BaseException | None) -> bool:
    return isinstance(error, Failed) and (error.text or "").startswith(UNKNOWN_JOB)


def fail(message: Message, error: BaseException, backoff: float | None) -> Settlement:
    """Decides what becomes of a message whose handler has raised, and logs the error."""
    if message._job and message._job.get("hasBackoff"):
        backoff = None
    elif message._backoff:
        backoff = _retries.delay_after(message.attempt, message._backoff)
    failure = _settlement_of(message, error, backoff)
    is_spent = message._attempts_max and message._starts >= message._attempts_max
    if is_unknown_job(error):
        if message._last_attempt == 1 or (message._job or {}).get("maxAttempts"):
            message._last_attempt = max(message._last_attempt or 0, _UNKNOWN_DELIVERIES)
    elif failure.verb == "nack" and (is_spent or message._gives_up):
        failure.verb, failure.delay = "dead-letter", None
    # The broker would deliver it again at once.
    if failure.verb == "dead-letter" and not message._can_dead_letter:
        failure.verb, failure.delay = "nack", backoff
    with _sentry.scopes_of(message):
        _log_failure(failure, error)
    return failure


def _log_failure(failure: Settlement, error: BaseException) -> None:
    """Error trackers report the level ERROR, which a named job reaches only with its last attempt."""
    message = failure.message
    if failure.verb in ("release", "sleep") or (isinstance(error, Failed) and error.is_logged):
        return
    is_unplanned = not isinstance(error, (RetryAfter, Failed))
    if not message._started:
        if is_unplanned:
            _log.error("the handler of %r failed", message, exc_info=error)
        return
    is_last = failure.verb == "dead-letter" or message.attempt >= (message._last_attempt or math.inf)
    # Without a known limit, any attempt may be the last.
    if is_last or (not message._last_attempt and not isinstance(error, RetryAfter)):
        _jobs_log.error(
            f"the job %r of %r failed{' for the last time' if is_last else ''} (id %s, attempt %d): %r",
            message.attributes.get("job", ""),
            message.queue,
            message._job["id"] if message._job else message.id,
            message.attempt,
            failure.error,
            exc_info=None if isinstance(error, Failed) else error,
        )
    elif is_unplanned:
        _log.warning("the handler of %r failed", message, exc_info=error)


def _settlement_of(message: Message, error: BaseException, backoff: float | None) -> Settlement:
    if isinstance(error, Failed):
        delay = backoff if error.verb == "nack" and error.delay is None else error.delay
        return Settlement(message, error.verb, error.text, delay, error.details)
    if isinstance(error, Postpone):
        return Settlement(message, "release", delay=error.delay)
    if isinstance(error, Sleep) and message._job:
        return Settlement(message, "sleep", delay=error.delay)
    if isinstance(error, Sleep):
        return Settlement(message, "nack", "cannot sleep: only a job of a standard queue can", backoff)
    if isinstance(error, RetryAfter) and (cause := error.__cause__) is not None:
        text = f"{_describe(error)}: {_describe(cause, f'{type(cause).__name__}: ')}"
        return Settlement(message, "nack", text[:_ERROR_CHARS_MAX], error.delay, details_of(cause))
    if isinstance(error, RetryAfter):
        return Settlement(message, "nack", _describe(error), error.delay)
    if isinstance(error, DeadLetter):
        return Settlement(message, "dead-letter", _describe(error), details=details_of(error))
    text = _describe(error, f"{type(error).__name__}: ")
    return Settlement(message, "nack", text, backoff, details_of(error))


def _describe(error: BaseException, prefix: str = "") -> str:
    try:
        text = str(error)
    except Exception:
        text = ""
    text = prefix + text if text else type(error).__name__
    # Replaces lone surrogates, which UTF-8 cannot hold.
    return text[:_ERROR_CHARS_MAX].encode(errors="replace").decode()
