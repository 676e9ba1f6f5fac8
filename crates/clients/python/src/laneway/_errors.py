"""Errors that the library raises, and the exceptions that handlers raise."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from . import _wire as wire


RETRY_DELAY_MAX = 12 * 3600
_POSTPONE_MAX = 3600
SLEEP_MAX = 366 * 24 * 3600


class LanewayError(Exception):
    """A failed operation.

    `code` is the broker's error code, or one of the library's, such as `timeout`. `status` is the HTTP
    status, if the whole request failed with one. `retryable` says that a retry is safe and may succeed.
    """

    job_id: str | None = None
    """Set if `send_and_wait` failed after it had stored the job. Wait for that job instead of sending it."""

    # Its node is down and another is up, so the first retry needs no backoff.
    _fails_over = False
    # The client gave up a late attempt behind its only address, which needs no backoff.
    _is_moved = False
    # A proxy or the client itself has ended a long poll, which needs no warning.
    _is_cut_poll = False

    def __init__(
        self, message: str, code: str = "unknown", status: int | None = None, retryable: bool = False
    ) -> None:
        super().__init__(message)
        self.code = code
        self.status = status
        self.retryable = retryable


class AuthError(LanewayError):
    """The token is missing, invalid or revoked, or lacks a permission."""


class NotFoundError(LanewayError):
    """The queue, message, dead letter, schedule, topic or subscription does not exist."""


class InvalidRequestError(LanewayError):
    """The broker rejected a message, name or setting."""


class UnavailableError(LanewayError):
    """No node could serve the request in time. Trying again is safe."""


class OutcomeUnknownError(LanewayError):
    """The operation may have been applied, or may still be."""


class TransactionError(LanewayError):
    """The transaction was rolled back. `code` is `ack_rejected`, `duplicate` or `bad_request`."""


class ConditionError(TransactionError):
    """The condition of a KV write failed. `value` and `version` are the key's current ones."""

    namespace: str
    key: str
    reason: str
    value: Any
    version: int


class LockLostError(LanewayError):
    """The permit has expired or was taken away. A transaction that it guarded was rolled back."""


class JobError(LanewayError):
    """The job has no result. `state` is `failed`, `cancelled` or `skipped`."""

    job_id: str
    state: str
    reason: str | None
    """Why it failed: `deadLettered`, `expired`, `purged` or `queueDeleted`."""
    error: str | None
    """The error of its last failed attempt."""


class JobTimeoutError(TimeoutError):
    """The wait for a job has timed out. The job goes on, and `client.job(job_id)` can wait again."""

    job_id: str


class SendManyError(LanewayError):
    """Some jobs of a `send_many` have failed. Those beyond the end of `handles` were not read."""

    handles: list[Any]
    """The handle of each job in order, or `None` if it has failed."""
    errors: dict[int, Exception]
    """By index, what `send` would have raised."""

    def __reduce__(self) -> tuple[Any, ...]:
        """A handle belongs to its client, so a pickle has the job's id in its place."""
        ids = [getattr(each, "id", each) for each in self.handles]
        return type(self), self.args, {**vars(self), "handles": ids}


class JobCancelled(BaseException):
    """Ends a job that was cancelled, timed out or lost its lease. `except Exception` does not catch it."""


class Suspended(BaseException):
    """Ends a run that has reached a wait without an outcome. The job sleeps even if this is caught."""


class WaitTimeout(TimeoutError):
    """No wake has come for `wait_for` in time. Every later run gets this too."""

    name: str


class SignatureError(LanewayError):
    """A webhook request's signature is malformed, wrong or too old."""


class RetryAfter(Exception):
    """Fails the message, which comes again after `delay`: seconds or a `timedelta`, up to 12 hours.

    With `pause`, a message queue also pauses the message's tenant for that time, or itself if there is none.
    """

    pause = False

    def __init__(self, delay: float | timedelta, *, pause: bool = False) -> None:
        self.pause = pause
        self.delay = delay.total_seconds() if isinstance(delay, timedelta) else delay
        if not 0 <= self.delay <= RETRY_DELAY_MAX:
            raise ValueError(f"the delay must be 0 to {RETRY_DELAY_MAX} seconds")
        super().__init__(self.delay)

    def __str__(self) -> str:
        return f"retry after {self.delay:g} s"


class Postpone(Exception):
    """The worker keeps the message for `delay`, up to an hour, and returns it without using an attempt."""

    def __init__(self, delay: float | timedelta) -> None:
        self.delay = delay.total_seconds() if isinstance(delay, timedelta) else delay
        if not 0 <= self.delay <= _POSTPONE_MAX:
            raise ValueError(f"the delay must be 0 to {_POSTPONE_MAX} seconds")
        super().__init__(self.delay)


class Sleep(Exception):
    """The broker keeps the job for `delay`, up to 366 days, or until its handle's `wake`.

    Its function then runs again from the start, without using an attempt. In a FIFO queue the job fails.
    """

    def __init__(self, delay: float | timedelta) -> None:
        self.delay = delay.total_seconds() if isinstance(delay, timedelta) else delay
        if not 0 <= self.delay <= SLEEP_MAX:
            raise ValueError(f"the delay must be 0 to {SLEEP_MAX} seconds")
        super().__init__(self.delay)


class DeadLetter(Exception):
    """Makes the message a dead letter now, whatever attempts it has left."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


_CLASS_OF_STATUS = {
    400: InvalidRequestError,
    401: AuthError,
    403: AuthError,
    404: NotFoundError,
    413: InvalidRequestError,
}
_INVALID_CODES = {"invalid_request", "message_too_large", "name_too_long", "payload_too_large"}
# These last until someone frees space or raises a quota.
_FULL_CODES = {"limit_reached", "storage_full"}
_REFUSED_CODES = {
    "connect",
    "limit_reached",
    "misrouted",
    "no_leader",
    "overloaded",
    "rate_limited",
    "retry",
    "standby",
    "superseded",
}


def of_response(status: int, body: object) -> LanewayError:
    """Reads the error body of either API. A proxy's response may have neither form."""
    code, message = f"http_{status}", f"the server responded with status {status}"
    if isinstance(body, dict):
        detail = body.get("error")
        if isinstance(detail, dict):
            code, message = detail.get("code", code), detail.get("message", message)
        elif isinstance(detail, str):
            code, message = body.get("code", code), body.get("detail", detail)
    if status in (408, 429) or (status >= 500 and status != 507):
        return UnavailableError(message, code, status, retryable=True)
    return _CLASS_OF_STATUS.get(status, LanewayError)(message, code, status)


def of_item(code: str, message: str) -> LanewayError:
    """The error of one item in a successful response."""
    if code in _REFUSED_CODES or code in ("outcome_unknown", "internal"):
        return UnavailableError(message, code, retryable=True)
    return (InvalidRequestError if code in _INVALID_CODES else LanewayError)(message, code)


def of_detail(detail: wire.ErrorDetail) -> LanewayError:
    if detail["retryable"]:
        return UnavailableError(detail["message"], detail["code"], retryable=True)
    return of_item(detail["code"], detail["message"])


def is_worth_retrying(error: LanewayError) -> bool:
    return error.retryable and error.code not in _FULL_CODES


def is_missing_queue(error: LanewayError) -> bool:
    # A proxy may have replaced the body.
    return error.code in ("queue_not_found", "http_404")


def is_disk_full(error: LanewayError) -> bool:
    return error.status == 507 or error.code == "storage_full"


def may_have_applied(error: LanewayError) -> bool:
    return is_worth_retrying(error) and error.code not in _REFUSED_CODES and error.status not in (408, 429)


def outcome_unknown(what: str, last: LanewayError) -> OutcomeUnknownError:
    return OutcomeUnknownError(f"{what}; the last error was: {last}", "outcome_unknown", last.status)
