"""Decides the fate of an attempt, and logs its failure. `fate-cases.json` has the cases of all libraries."""

from __future__ import annotations

import inspect
import logging
import math
from typing import NamedTuple

from .. import _logs, _retries, _sentry
from .._errors import DeadLetter, Postpone, RetryAfter, Sleep
from .._failures import ErrorDetails, details_of
from .._message import Message
from .attempt import Attempt, attempt_of
from .source import Settlement, Verb

_log = logging.getLogger("laneway")
_jobs_log = logging.getLogger("laneway.jobs")

_ERROR_CHARS_MAX = 1024

# The broker gives back an attempt whose error starts like this, unless the nack has another reason.
UNKNOWN_JOB = 'unknown job "'
# It does so until the job has had so many deliveries, unless its limit is a queue's that allows a retry.
_UNKNOWN_DELIVERIES = 10
SHUTDOWN = "interrupted by shutdown"
_UNCOMMITTED = "the handler returned without committing its transaction"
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


class UnknownJob(Failed):
    """The worker has no function for the job's name."""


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
    return isinstance(error, UnknownJob)


class Fate(NamedTuple):
    verb: Verb
    error: str | None = None
    delay: float | None = None
    details: ErrorDetails | None = None
    # At which to log the failure, or 0.
    level: int = 0
    is_last: bool = False


_ACK = Fate("ack")


def failure_of(attempt: Attempt, raised: BaseException | None) -> BaseException | None:
    """A handler that returns may have failed too."""
    if raised is not None:
        return raised
    return RuntimeError(_UNCOMMITTED) if attempt.awaits_commit else attempt.failure


def decide(
    attempt: Attempt, error: BaseException | None, backoff: float | None, is_interrupted: bool = False
) -> Fate:
    """A pure function. `error` is `None` after a success, and `backoff` if the queue has its own."""
    if attempt.is_in_transaction:
        return _ACK if error is None else Fate("ack", level=logging.ERROR)
    # An interrupted handler may return or fail with its work half done, but it sleeps only on purpose.
    if is_interrupted and not (isinstance(error, Sleep) and attempt.record):
        if not attempt.interruption or attempt.attempts_max != 1 or attempt.confirm_start:
            return Fate("release")
        # Releasing it would run it a second time.
        error, backoff = Failed("nack", attempt.interruption), None
    if error is None:
        return _ACK
    if attempt.record.get("hasBackoff"):
        backoff = None
    fate, last = _requested(attempt, error, backoff), attempt.last_attempt
    if fate.verb in ("release", "sleep"):
        return fate
    is_spent = attempt.attempts_max and attempt.starts >= attempt.attempts_max
    if attempt.pauses and attempt.record.get("maxAttempts"):
        # Only a nack can pause, and the broker enforces this limit itself.
        is_spent = False
    if is_unknown_job(error):
        # Only the broker knows whether another worker has declared it.
        if attempt.record:
            return fate
        if last == 1:
            last = _UNKNOWN_DELIVERIES
    elif fate.verb == "nack" and (is_spent or attempt.gives_up):
        fate = fate._replace(verb="dead-letter", delay=None)
    # The broker would deliver it again at once.
    if fate.verb == "dead-letter" and not attempt.can_dead_letter:
        fate = fate._replace(verb="nack", delay=backoff)
    is_last = fate.verb == "dead-letter" or attempt.number >= (last or math.inf)
    return fate._replace(level=_level(attempt, error, is_last), is_last=is_last)


def _level(attempt: Attempt, error: BaseException, is_last: bool) -> int:
    """Error trackers report the level ERROR, which a named job reaches only with its last attempt."""
    if isinstance(error, Failed) and error.is_logged:
        return 0
    is_planned = isinstance(error, (RetryAfter, Failed))
    if not attempt.started:
        return 0 if is_planned else logging.ERROR
    # Without a known limit, any attempt may be the last.
    if is_last or (not attempt.last_attempt and not isinstance(error, RetryAfter)):
        return logging.ERROR
    return 0 if is_planned else logging.WARNING


def _requested(attempt: Attempt, error: BaseException, backoff: float | None) -> Fate:
    """What the error asks for, before any limit applies."""
    if isinstance(error, Failed):
        delay = backoff if error.verb == "nack" and error.delay is None else error.delay
        return Fate(error.verb, error.text, delay, error.details)
    if isinstance(error, Postpone):
        return Fate("release", delay=error.delay)
    if isinstance(error, Sleep) and attempt.record:
        return Fate("sleep", delay=error.delay)
    if isinstance(error, Sleep):
        return Fate("nack", "cannot sleep: only a job of a standard queue can", backoff)
    if isinstance(error, RetryAfter) and (cause := error.__cause__) is not None:
        text = f"{_describe(error)}: {_describe(cause, f'{type(cause).__name__}: ')}"
        return Fate("nack", text[:_ERROR_CHARS_MAX], error.delay, details_of(cause))
    if isinstance(error, RetryAfter):
        return Fate("nack", _describe(error), error.delay)
    if isinstance(error, DeadLetter):
        return Fate("dead-letter", _describe(error), details=details_of(error))
    return Fate("nack", _describe(error, f"{type(error).__name__}: "), backoff, details_of(error))


def conclude(
    message: Message, error: BaseException | None, backoff: float | None, is_interrupted: bool = False
) -> Settlement:
    """Decides what becomes of a message whose handler has ended, and logs a failure."""
    attempt = attempt_of(message)
    if error is not None and attempt.backoff:
        backoff = _retries.delay_after(attempt.number, attempt.backoff)
    if error is not None and not isinstance(error, Failed):
        attempt.pauses = isinstance(error, RetryAfter) and error.pause and not is_interrupted
    fate = decide(attempt, error, backoff, is_interrupted)
    if fate.level:
        # The handler may have configured logging.
        _logs.reenable()
        is_described = isinstance(error, Failed) or (is_interrupted and fate.verb != "ack")
        with _sentry.scopes_of(message):
            _log_failure(message, fate, None if is_described else error)
    is_unknown = is_unknown_job(error) and (fate.error or "").startswith(UNKNOWN_JOB)
    return Settlement(message, fate.verb, fate.error, fate.delay, fate.details, is_unknown_job=is_unknown)


def _log_failure(message: Message, fate: Fate, error: BaseException | None) -> None:
    attempt = attempt_of(message)
    if fate.verb == "ack":
        _log.log(fate.level, "the handler of %r failed after its transaction", message, exc_info=error)
    elif attempt.started and fate.level == logging.ERROR:
        _jobs_log.error(
            f"the job %r of %r failed{' for the last time' if fate.is_last else ''} (id %s, attempt %d): %r",
            message.attributes.get("job", ""),
            message.queue,
            attempt.record.get("id", message.id),
            attempt.number,
            fate.error,
            exc_info=error,
        )
    else:
        _log.log(fate.level, "the handler of %r failed", message, exc_info=error)


def _describe(error: BaseException, prefix: str = "") -> str:
    try:
        text = str(error)
    except Exception:
        text = ""
    text = prefix + text if text else type(error).__name__
    # Replaces lone surrogates, which UTF-8 cannot hold.
    return text[:_ERROR_CHARS_MAX].encode(errors="replace").decode()
