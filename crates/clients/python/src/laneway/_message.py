"""What sends, handlers and listings get."""

from __future__ import annotations

import copy
import json
import marshal
import threading
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal, SupportsIndex

from . import _durations, _json
from ._failures import Failure
from ._pickles import with_default_fields

if TYPE_CHECKING:
    from typing_extensions import Self

    from . import _wire as wire
    from ._worker.attempt import Attempt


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


class _DefaultCopy:
    """Copies as `value` would without `__copy__`, and so with a subclass's slots and `__getstate__`."""

    def __init__(self, value: object) -> None:
        self._value = value

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        return self._value.__reduce_ex__(protocol)


class Message:
    """One delivery of a message. To test a handler, make one with `Message(data)`."""

    failure: BaseException | None = None
    """For tests: the error that `fail` was given."""
    # By the broker's clock, and only in a message queue.
    _first_received_at: str | None = None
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
        self._lost = _NEVER

    @cached_property
    def _attempt(self) -> Attempt:
        """A worker sets it. This is for a message that a test has made, or an earlier release has pickled."""
        # The worker's package imports this module.
        from ._worker.attempt import Attempt

        # A test's subclass may skip `__init__`.
        return Attempt(getattr(self, "attempt", 1))

    def __copy__(self) -> Self:
        twin: Self = copy.copy(_DefaultCopy(self))  # type: ignore[assignment]
        vars(twin)["_attempt"] = copy.copy(self._attempt)
        return twin

    @property
    def data(self) -> Any:
        """The JSON value. Raises `ValueError` if the body is not JSON."""
        # A pickle turns `UNPARSED` into another bare object.
        if self._data is UNPARSED or (type(self._data) is object and self._body is not None):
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
        self.failure = self._attempt.failure = None
        self._attempt.awaits_commit = False

    @property
    def lease_lost(self) -> bool:
        """Whether the handler should give up: its result is ignored, and the message is delivered again."""
        return self._lost.is_set()

    def fail(self, error: BaseException | str) -> None:
        """Fails this message once the handler returns, as if `error` had been raised for it alone.

        The later messages of its lane or FIFO group then come again without using an attempt, so skip them.
        """
        self.failure = error if isinstance(error, BaseException) else RuntimeError(error)
        self._attempt.failure = self.failure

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
    """The last five, oldest first."""

    @property
    def data(self) -> Any:
        """The JSON value. Raises `ValueError` if the body is truncated or not JSON."""
        if self.is_truncated:
            raise ValueError("the listing has only the first 64 KiB of this payload")
        return json.loads(self.body)
