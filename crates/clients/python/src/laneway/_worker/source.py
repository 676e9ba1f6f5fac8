"""What a worker needs from either kind of queue. Every method makes one attempt."""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Literal, Protocol
from urllib.parse import urlencode

from .._errors import LanewayError, is_disk_full
from .._failures import ErrorDetails
from .._message import Message
from .._receives import Receives
from .._transport import Transport

if TYPE_CHECKING:
    from .. import _wire as wire

Verb = Literal["ack", "release", "nack", "dead-letter", "sleep"]
# For each item of a request, why it was rejected.
Rejections = Sequence[LanewayError | None]

# A whole request gets one of these for a single job's value that is unreadable or too large.
VALUE_REFUSALS = (400, 413)

WANT_HINTS = {"x-laneway-want-hints": "1"}
# For a worker that has got no hints. These are safe for every queue.
NO_HINTS: wire.WorkerHints = {"mayPrefetch": False, "needsBackoff": False}


@dataclass(slots=True, eq=False)
class Settlement:
    message: Message
    verb: Verb
    error: str | None = None
    delay: float | None = None
    details: ErrorDetails | None = None
    failures: int = 0
    progress_refusals: int = 0
    is_unknown_job: bool = False

    def retried(self) -> Settlement:
        return replace(self, failures=self.failures + 1)

    @property
    def has_result(self) -> bool:
        return self.verb == "ack" and bool(self.message._attempt.result)


def is_undecided(rejection: LanewayError) -> bool:
    return rejection.retryable or is_disk_full(rejection)


def is_transient(error: LanewayError) -> bool:
    return is_undecided(error) or error.code == "queue_deleted"


class BatchLimit:
    """The most settlements in a request. It halves when one was too large, as for a proxy, and grows back."""

    def __init__(self, most: int) -> None:
        self.count = self._most = most

    def on_too_large(self, count: int) -> None:
        self.count = max(1, count // 2)

    def on_success(self) -> None:
        self.count = min(self.count + 1, self._most)


class Source(Protocol):
    queue: str
    _transport: Transport
    receives: Receives
    # The most messages or settlements in one request.
    batch_max: int
    # Whether one request can have several verbs.
    mixes_verbs: bool
    # Whether the broker can delay a retry.
    delays_retries: bool
    # From the last response with messages.
    hints: wire.WorkerHints
    # Whether its messages are named jobs that run in this process.
    isolates_suspects: bool
    # Whether the queue has a `maxInFlight`, as far as the worker knows.
    limits_in_flight: bool
    # Whether it may follow the hint `mayPrefetchJobs`.
    prefetches_jobs: bool
    # Whether the program has given the worker a `retry_delay`.
    has_retry_delay: bool
    # Whether that replaces the queue's retry policy, because the policy is only the libraries' default.
    overrides_retry: bool

    def identify(self, concurrency: int) -> None:
        """Makes receives and renewals name the worker, so that the console and `ctl` can list it."""

    def is_retried_at_once(self) -> bool:
        """Whether the program has set the queue's retry delay to 0, which the hints do not show."""

    async def exchange(
        self,
        settlements: Sequence[Settlement],
        count: int,
        lease: int,
        wait: int,
        one_per_group: bool,
        offset: int = 0,
        prefetch: int = 0,
    ) -> tuple[Rejections, list[Message]]:
        """Settles, then receives up to `count` messages. Only without settlements can it `wait`.

        A long poll goes to the node at `offset` from the current one. No handler is free for `prefetch` jobs.
        """

    async def renew(self, messages: Sequence[Message], lease: int, seconds: float) -> Rejections:
        """Extends the lease of messages of one receive, in a request of at most `seconds`."""


def identity(id: str, concurrency: int, **lanes: str) -> dict[str, str]:
    fields = {"id": id, "host": socket.gethostname(), "pid": os.getpid()}
    value = urlencode({**fields, "concurrency": concurrency, **lanes}, errors="replace")
    return {"x-laneway-worker": value}
