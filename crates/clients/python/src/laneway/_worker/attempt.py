"""What a worker knows of one delivery."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .. import _wire as wire
    from .._jobs.log import DeliveryLog
    from .._message import Message, OnTimeout


class Attempt:
    """The defaults are on the class, so that a delivery pays only for the fields that it sets."""

    # The job's limits: the one that the worker enforces, and the attempt after which the job is a dead
    # letter, if that is known.
    attempts_max: int | None = None
    last_attempt: int | None = None
    can_dead_letter = True
    # Whether the broker has said that a limit ends it.
    has_broker_limit = False
    # An older broker would refuse the request that takes output back.
    may_reset_output = True
    backoff: wire.RetryPolicy | None = None
    timeout: float | None = None
    on_timeout: OnTimeout | None = None

    # Only a named job has a time at which it `started`.
    started = ended = 0.0
    # Its timeout starts again after a confirmation or a stall, and this is infinite meanwhile.
    timeout_from = 0.0
    # Set while the broker awaits the confirmation of its start. For an async job, it returns an awaitable.
    confirm_start: Callable[[], Any] | None = None
    # Hears the method and path of each call that a named job makes, in any event loop, before it is sent.
    before_call: Callable[[str, str], Awaitable[None]] | None = None
    # It is finished, or no other worker can get it. So it is renewed until the broker says that it is lost.
    outlasts_outage = False
    # Why the worker has interrupted its handler while the broker may still have the lease.
    interruption: str | None = None

    # A transaction that acknowledges it is still open.
    awaits_commit = False
    # Such a transaction is being committed, or was.
    is_in_transaction = False
    # What `Message.fail` was given. A handler may keep a `failure` of its own on the message.
    failure: BaseException | None = None
    # Its job does not retry the error of this attempt.
    gives_up = False
    # As JSON.
    result = b""
    # What its outcome carries: the waits that it sleeps on, what it has used, and a pause of its tenant.
    waits: Sequence[object] = ()
    charge: int | None = None
    pauses = False
    log: DeliveryLog | None = None
    sentry_scopes: tuple[Any, Any] | None = None

    def __init__(self, number: int, record: Mapping[str, Any] | None = None) -> None:
        self.number = number
        # What the broker says of the job. It is empty for a plain message.
        self.record = record or {}

    @property
    def is_last(self) -> bool:
        """Whether the broker has marked this attempt of a named job as its last."""
        return bool(self.record.get("confirmStart"))

    @property
    def starts(self) -> int:
        """The attempts that count towards `attempts_max`. A limit that the broker knows counts all."""
        return self.number - (0 if self.record.get("maxAttempts") else self.record.get("unstarted") or 0)

    def apply_queue_limit(self, limit: int | None) -> None:
        """`limit` is 0 without a dead-letter queue, and `None` if it is unknown."""
        if self.record.get("keepsRetrying"):
            self.can_dead_letter, self.last_attempt = False, None
            return
        self.has_broker_limit = bool(self.record)
        self.can_dead_letter = limit != 0 or self.has_broker_limit
        self.last_attempt = self.record.get("maxAttempts") or limit or None

    def apply_declared_limit(self, limit: int | None) -> None:
        """What the sender has given the broker comes first."""
        self.attempts_max = self.record.get("maxAttempts") or limit
        if limit and not self.record.get("maxAttempts") and self.can_dead_letter:
            last = limit + (self.record.get("unstarted") or 0)
            self.last_attempt = min(last, self.last_attempt or last)


attempt_of: Callable[[Message], Attempt] = attrgetter("_attempt")
