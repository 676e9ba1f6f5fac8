"""What sends, handlers and listings get."""

from __future__ import annotations

import json
import marshal
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal

from . import _durations, _json
from ._failures import Failure
from ._pickles import with_default_fields

if TYPE_CHECKING:
    from . import _wire as wire
    from ._job_log import DeliveryLog


UNPARSED: Any = object()

OnTimeout = Literal["retry", "wait"]


@with_default_fields
@dataclass(frozen=True, slots=True)
class Sent:
    """A durable message. With `duplicate`, it had been stored before, and `id` is that of the first."""

    id: str
    duplicate: bool
    job_id: str | None = None
    """For `client.job`, if the message was sent with `keep`."""


class Flag:
    """A `threading.Event` that is cheap to make, because few handlers ever wait for it."""

    _is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        if event := vars(self).get("event"):
            event.set()

    def wait(self, seconds: float) -> bool:
        event: threading.Event = vars(self).setdefault("event", threading.Event())
        return self._is_set or event.wait(seconds)


class Message:
    """One delivery of a message. To test a handler, make one with `Message(data)`."""

    failure: BaseException | None = None
    """For tests: the error that `fail` was given."""
    # The worker reads this copy, because a handler may keep a `failure` of its own on the message.
    _failure: BaseException | None = None

    # Only a worker of named jobs sets these: the broker's record, the result as JSON, the log, when the
    # attempt began and ended, and the job's own limits.
    _job: Mapping[str, Any] | None = None
    _result = b""
    _log: DeliveryLog | None = None
    _started = _ended = 0.0
    _timeout: float | None = None
    _on_timeout: OnTimeout | None = None
    _attempts_max: int | None = None
    _can_dead_letter = True
    # The attempt after which the broker makes it a dead letter, if that is known.
    _last_attempt: int | None = None
    _backoff: wire.RetryPolicy | None = None
    # Its job does not retry the error of this attempt.
    _gives_up = False
    # Why the worker has interrupted its handler while the broker may still have the lease.
    _interruption: str | None = None
    # Set while the broker awaits the confirmation of its start. For an async job, it returns an awaitable.
    _confirm_start: Callable[[], Any] | None = None
    # Its timeout starts again after that confirmation, and this is infinite meanwhile.
    _timeout_from = 0.0
    # It is finished, or no other worker can get it. So it is renewed until the broker says that it is lost.
    _outlasts_outage = False
    # By the broker's clock, and only in a message queue.
    _first_received_at: str | None = None
    _sentry_scopes: tuple[Any, Any] | None = None
    # Its payload and attributes before the first call of a batch handler.
    _original: tuple[str | bytes, Mapping[str, str]] | None = None

    def __init__(
        self,
        data: Any = UNPARSED,
        *,
        body: str | None = None,
        id: str = "",
        queue: str = "",
        lane: str | None = None,
        attempt: int = 1,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        self.id = id
        self.queue = queue
        self.lane = lane
        """The lane, or in a message queue the message's group; `None` if it has none."""
        self.attempt = attempt
        """Counts deliveries from 1. In a lane queue it counts those of the batch, including returned
        messages, so leave the limit to the queue's `retry_limit`."""
        self.attributes = attributes or {}
        self._data, self._body = data, body
        # What settles it in a message queue, and in a lane queue.
        self._receipt = ""
        self._popped: wire.Message | None = None
        # A transaction that acknowledges it is being committed, or was.
        self._is_in_transaction = False
        # A transaction that acknowledges it is still open.
        self._awaits_commit = False
        self._lost = _NEVER

    @property
    def data(self) -> Any:
        """The JSON value. Raises `ValueError` if the body is not JSON."""
        if self._data is UNPARSED:
            self._data = json.loads(self._body or "")
        return self._data

    @property
    def body(self) -> str:
        """The text of the payload, which in a message queue need not be JSON."""
        if self._body is None:
            self._body = json.dumps(
                self._data, ensure_ascii=False, separators=(",", ":"), default=_json.plain
            )
        return self._body

    def _serialized(self) -> str | bytes:
        """A lane's payload arrives parsed, and `marshal` writes it much faster than `json`."""
        try:
            return marshal.dumps(self._data) if self._body is None else self._body
        except ValueError:
            # It is nested too deeply.
            return self.body

    def _reset(self) -> None:
        """Undoes what handlers have changed since the first call of this method."""
        if self._original:
            payload, attributes = self._original
            self._body = payload if isinstance(payload, str) else None
            self._data = UNPARSED if isinstance(payload, str) else marshal.loads(payload)
            self.attributes = dict(attributes)
        else:
            self._original = self._serialized(), dict(self.attributes)
        self.failure = self._failure = None
        self._awaits_commit = False

    @property
    def _is_last(self) -> bool:
        """Whether the broker has marked this attempt of a named job as its last."""
        return bool(self._job and self._job.get("confirmStart"))

    @property
    def _starts(self) -> int:
        """The attempts that count towards `_attempts_max`. A limit that the broker knows counts all."""
        record = self._job or {}
        return self.attempt - (0 if record.get("maxAttempts") else record.get("unstarted") or 0)

    @property
    def lease_lost(self) -> bool:
        """Whether the handler should give up: its result is ignored, and the message is delivered again."""
        return self._lost.is_set()

    def fail(self, error: BaseException | str) -> None:
        """Fails this message once the handler returns, as if `error` had been raised for it alone.

        The later messages of its lane or FIFO group then come again without using an attempt, so skip them.
        """
        self.failure = self._failure = error if isinstance(error, BaseException) else RuntimeError(error)

    def wait_for_lease_loss(self, seconds: float | timedelta) -> bool:
        """Blocks for `seconds`, or until the lease is lost, and returns `lease_lost`. Not for asyncio."""
        return self._lost.wait(_durations.seconds(seconds))

    def __repr__(self) -> str:
        return f"Message(id={self.id!r}, queue={self.queue!r}, lane={self.lane!r}, attempt={self.attempt})"


_NEVER = Flag()


@with_default_fields
@dataclass(frozen=True, slots=True)
class FailedMessage:
    """A dead letter."""

    id: str
    """What `replay` takes."""
    lane: str | None
    origin: str
    """The consumer group or source queue in which it failed."""
    error: str
    attempts: int
    failed_at: str
    """RFC 3339."""
    body: str
    """The first 64 KiB of the payload."""
    is_truncated: bool
    failures: tuple[Failure, ...] = ()
    """The last five, oldest first. A broker before 0.4 keeps none."""

    @property
    def data(self) -> Any:
        """The JSON value. Raises `ValueError` if the body is truncated or not JSON."""
        if self.is_truncated:
            raise ValueError("the listing has only the first 64 KiB of this payload")
        return json.loads(self.body)
