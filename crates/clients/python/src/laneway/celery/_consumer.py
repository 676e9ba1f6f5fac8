"""Receives from one queue within a channel's prefetch limit, renews the leases, and settles in batches."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import weakref
from collections.abc import Callable, Sequence
from time import monotonic
from typing import Literal

from .. import _tracing
from .._errors import AuthError, LanewayError, NotFoundError
from .._message import Message
from .._transport import Retries, backoff
from .._worker.leases import Lease
from .._worker.message_source import MessageSource
from .._worker.source import BatchLimit, Rejections, Settlement, Verb
from ._exchanges import BINDING_SECONDS, Exchanges, Queue
from ._options import Options
from ._session import WAIT, Session, queue_reference

_log = logging.getLogger("laneway")

AckOutcome = Literal["confirmed", "unconfirmed", "released"]

_BATCH_MAX = MessageSource.batch_max
# How long an ack that nobody waits for is kept, so that it can travel with others or with a receive.
_ACK_DELAY = 0.01
# The next receive waits this long, so that it takes the GIL only after Celery has started the last tasks.
_RECEIVE_PAUSE = 0.002
# While tasks arrive faster than receives, a longer pause lets them and the last acks share one commit.
_STREAM_PAUSE = 0.007
# A receive that is abandoned while its response is under way hides those messages for a whole lease.
_CLOSE_GRACE = 0.2
# A task starts without a renewal of its lease only if the broker has responded this recently.
_CONTACT_SECONDS = 0.1
# A settlement is retried for this long after its lease seems to have ended. A cluster that was down may
# still hold the lease.
_LATE_SETTLE_SECONDS = 300
_CONFIRM_PAUSE_MAX = 0.25
_UNCONFIRMED_MAX = 10_000
_STRANDED_CHECK_SECONDS = 60


class Window:
    """The prefetch limit, which a channel's consumers share. 0 means no limit."""

    def __init__(self, limit: int = 0) -> None:
        self.limit = limit
        self.held: set[Message] = set()
        # It is fair, so queues with a backlog take turns.
        self.turn = asyncio.Lock()
        self._changed = asyncio.Event()

    @property
    def room(self) -> int:
        return max(0, min(self.limit - len(self.held), _BATCH_MAX)) if self.limit else _BATCH_MAX

    def resize(self, limit: int) -> None:
        self.limit = limit
        self.notify()

    def notify(self) -> None:
        self._changed.set()
        self._changed.clear()

    async def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            await self._changed.wait()


class Consumer:
    """Only `claim`, `first_unclaimed` and `is_leased` may be called from other threads."""

    def __init__(
        self,
        session: Session,
        queue: Queue,
        window: Window,
        options: Options,
        deliver: Callable[[Consumer, Sequence[Message] | LanewayError], None],
    ) -> None:
        self.session, self.queue, self.options = session, queue, options
        self._window, self._deliver = window, deliver
        self._source = MessageSource(session.transport, queue_reference(queue.name))
        self._exchanges = session.part(Exchanges)
        self._leases: dict[Message, Lease] = {}
        self._unclaimed: dict[Message, bool] = {}
        self._unsent: list[Settlement] = []
        # The messages whose lease has ended, and until when their settlement is retried.
        self._lost: dict[Message, float] = {}
        # By message id, the attempt whose ack the broker has not confirmed.
        self._unconfirmed: dict[str, int] = {}
        # For each task that waits for its ack, whether the broker has confirmed that.
        self._starting: dict[Message, bool] = {}
        # The leases of slow receives. They may have ended before the response was read.
        self._doubtful: weakref.WeakSet[Lease] = weakref.WeakSet()
        self._responded_at = -math.inf
        self._batch_limit = BatchLimit(_BATCH_MAX)
        self._is_stopped = False
        self._receiver: asyncio.Task[None] | None = None
        self._settler: asyncio.Task[None] | None = None
        self._upkeep: asyncio.Task[None] | None = None

    def start(self, unprefixed_name: str) -> None:
        """Also resumes after `stop`. `unprefixed_name` is the queue's name without `global_keyprefix`."""
        spawn = self.session.transport.spawn
        self._is_stopped = False
        self._source.identify(self._window.limit)
        if not self._receiver or self._receiver.done():
            self._receiver = spawn(self._receive_until_stopped())
        # An idle worker repeats these for ever. The tasks inherit this context.
        with _tracing.suppressed():
            if self.queue.expires_after:
                self._upkeep = spawn(self._renew_bindings())
            elif unprefixed_name != self.queue.name:
                self._upkeep = spawn(self._warn_of_stranded(Queue(unprefixed_name)))

    async def get(self) -> Message | None:
        transport = self.session.transport
        retries = Retries(transport.nodes, monotonic() + transport.settings.timeout)
        while True:
            started = monotonic()
            try:
                return next(iter(self._admit(await self._exchange([], 1), 1, started)), None)
            except LanewayError as error:
                if not retries.allow(error):
                    raise
            await retries.pause()

    def claim(self, message: Message) -> bool:
        """Takes a delivered message, unless it has since been released or lost."""
        return self._unclaimed.pop(message, False)

    def first_unclaimed(self) -> Message | None:
        return next(iter(self._unclaimed.copy()), None)

    def is_leased(self, message: Message) -> bool:
        """Blocks while the broker is out of reach, because a task that cannot be acked would run twice."""
        is_in_contact = monotonic() - self._responded_at < _CONTACT_SECONDS
        if is_in_contact and self._leases.get(message) not in self._doubtful:
            return message in self._leases
        return self.session.is_usable and self.session.run(self._confirm_lease(message))

    async def _confirm_lease(self, message: Message) -> bool:
        # An ack would not do: after a lost response, the task could be neither run nor dropped safely.
        failures, lease = 0, self.options.lease_seconds
        timeout = min(self.session.transport.settings.timeout, lease / 3)
        while message in self._leases:
            with contextlib.suppress(LanewayError):
                [rejection] = await self._source.renew([message], lease, timeout)
                if not rejection:
                    self._responded_at = monotonic()
                    if held := self._leases.get(message):
                        self._doubtful.discard(held)
                    return bool(held)
                if not rejection.retryable:
                    break
            failures += 1
            await asyncio.sleep(min(backoff(failures), _CONFIRM_PAUSE_MAX))
        return False

    def stop(self) -> None:
        """Releases what is not claimed. Claimed messages stay leased until they are settled."""
        self._is_stopped = True
        if self._upkeep:
            self._upkeep.cancel()
        for message in list(self._unclaimed):
            if self.claim(message):
                self.settle(message, "release")
        self._window.notify()

    async def close(self) -> None:
        """Also releases the claimed messages, and waits until the broker has every settlement."""
        self.stop()
        if self._receiver:
            if not self.queue.is_exclusive:
                await asyncio.wait([self._receiver], timeout=_CLOSE_GRACE)
            self._receiver.cancel()
            await asyncio.wait([self._receiver])
        for message in list(self._leases):
            self.settle(message, "release")
        settled = self._window.until(lambda: not self._leases)
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(settled, self.session.transport.settings.timeout)

    def settle(self, message: Message, verb: Verb, error: str | None = None, delay: float = 0) -> None:
        if message not in self._window.held:
            return
        self._window.held.remove(message)
        self._window.notify()
        if verb == "dead-letter" and self.queue.expires_after:
            verb, error = "ack", None
        if verb == "ack" and message not in self._starting:
            self._unconfirmed[message.id] = message.attempt
            if len(self._unconfirmed) > _UNCONFIRMED_MAX:
                del self._unconfirmed[next(iter(self._unconfirmed))]
        self._send_later([Settlement(message, verb, error)], delay)

    def ack_soon(self, message: Message) -> None:
        self.settle(message, "ack", None, _ACK_DELAY)

    async def ack(self, message: Message) -> None:
        """Returns once the broker has the ack, or the lease has ended."""
        self.settle(message, "ack")
        await self._window.until(lambda: message not in self._leases)

    async def ack_before_start(self, message: Message) -> AckOutcome:
        """Unlike after `ack`, this consumer takes the message again, because its task may not start."""
        if message not in self._window.held:
            return "released"
        self._starting[message] = False
        try:
            await self.ack(message)
            return "confirmed" if self._starting[message] else "unconfirmed"
        finally:
            del self._starting[message]

    async def _receive_until_stopped(self) -> None:
        failures, has_backlog, is_gone = 0, False, False
        has_warned = False
        while not self._is_stopped:
            try:
                if is_gone:
                    await self._exchanges.declare(self.queue)
                # A retry does not wait, so it succeeds even if every long poll is cut off.
                received, asked = await self._receive(has_backlog, 0 if failures else WAIT)
                has_warned = False
                failures, is_gone = 0, False
                is_stream = 1 < received < asked
                has_backlog = received > 0 and (has_backlog or is_stream or received == asked)
                await asyncio.sleep(_STREAM_PAUSE if is_stream else _RECEIVE_PAUSE)
            except AuthError as error:
                self._deliver(self, error)
                return
            except LanewayError as error:
                self._responded_at = -math.inf
                failures, is_gone = failures + 1, is_gone or isinstance(error, NotFoundError)
                if not has_warned and not error._is_cut_poll:
                    has_warned = True
                    _log.warning("cannot receive from %r, and will keep trying: %s", self.queue.name, error)
                await asyncio.sleep(backoff(failures, error))

    async def _receive(self, has_backlog: bool, wait: int) -> tuple[int, int]:
        """Returns how many messages it got, and how many it asked for."""
        async with self._window.turn:
            await self._window.until(lambda: self._window.room or self._is_stopped)
            if self._is_stopped:
                return 0, 0
            count, lease = self._window.room, self.options.lease_seconds
            started = monotonic()
            if has_backlog:
                messages = await self._exchange(self._take("ack"), count)
                self._deliver(self, self._admit(messages, self._window.room, started))
                return len(messages), count
        # A long poll reserves no room, because an idle queue would keep it from the others.
        _, messages = await self._source.exchange([], count, lease, wait, False)
        self._responded_at = monotonic()
        if self.queue.is_exclusive:
            # Ids are in the order of sending, which control commands and events should keep.
            messages.sort(key=lambda message: message.id)
        self._deliver(self, self._admit(messages, self._window.room, started))
        return len(messages), count

    def _admit(self, messages: list[Message], room: int, asked_at: float) -> list[Message]:
        """Leases the messages, and returns those that Celery is to get."""
        if not messages:
            return []
        timeout = self.session.transport.settings.timeout
        lease = Lease(self._source, messages, self.options.lease_seconds, timeout, self._lose, self._warn)
        if monotonic() - asked_at >= self.options.lease_seconds / 2:
            self._doubtful.add(lease)
        self._leases.update(dict.fromkeys(messages, lease))
        self._window.held.update(messages)
        for message in messages:
            # It has run here already. A replayed dead letter begins with attempt 1 again.
            if message.attempt > self._unconfirmed.get(message.id, math.inf):
                self.settle(message, "ack")
        for message in messages[room:]:
            self.settle(message, "release")
        admitted = [message for message in messages[:room] if message in self._window.held]
        self._unclaimed.update(dict.fromkeys(admitted, True))
        if self._is_stopped:
            self.stop()
        return admitted

    def _take(self, verb: Verb) -> list[Settlement]:
        batch = [each for each in self._unsent if each.verb == verb][: self._batch_limit.count]
        taken = set(batch)
        self._unsent = [each for each in self._unsent if each not in taken]
        return batch

    def _send_later(self, settlements: list[Settlement], delay: float) -> None:
        self._unsent += settlements
        if self._unsent and (not self._settler or self._settler.done()):
            self._settler = self.session.transport.spawn(self._send_settlements(delay))

    async def _send_settlements(self, delay: float) -> None:
        failures = 0
        while self._unsent:
            await asyncio.sleep(backoff(failures) if failures else delay)
            if batch := self._unsent and self._take(self._unsent[0].verb):
                with contextlib.suppress(LanewayError):
                    await self._exchange(batch, 0)
                failures = failures + 1 if any(self._may_settle(each.message) for each in batch) else 0

    async def _exchange(self, settlements: list[Settlement], count: int) -> list[Message]:
        """Settles and receives in one request. A settlement that fails is repeated later."""
        rejections: Rejections = [LanewayError("no response", retryable=True)] * len(settlements)
        lease = self.options.lease_seconds
        try:
            rejections, messages = await self._source.exchange(settlements, count, lease, 0, False)
            self._batch_limit.on_success()
            self._responded_at = monotonic()
            return messages
        except LanewayError as error:
            self._responded_at = -math.inf
            if error.status == 413 and len(settlements) > 1:
                self._batch_limit.on_too_large(len(settlements))
            else:
                rejections = [error] * len(settlements)
            raise
        finally:
            for settlement, rejection in zip(settlements, rejections, strict=True):
                self._on_settled(settlement, rejection)
            self._window.notify()

    def _may_settle(self, message: Message) -> bool:
        return message in self._leases or monotonic() < self._lost.get(message, -math.inf)

    def _on_settled(self, settlement: Settlement, rejection: LanewayError | None) -> None:
        message = settlement.message
        if rejection and rejection.retryable and self._may_settle(message):
            self._send_later([settlement], backoff(1))
            return
        self._lost.pop(message, None)
        if lease := self._leases.pop(message, None):
            lease.remove(message)
        if not rejection:
            self._unconfirmed.pop(message.id, None)
            if message in self._starting:
                self._starting[message] = True
        elif settlement.verb == "ack" and message.id in self._unconfirmed:
            _log.warning("%s", explain(message, f"its ack has failed, so it may run twice: {rejection}"))

    def _lose(self, message: Message) -> None:
        del self._leases[message]
        self._lost[message] = monotonic() + _LATE_SETTLE_SECONDS
        if self.claim(message):
            self.settle(message, "release")
        self._window.notify()

    def _warn(self, error: LanewayError) -> None:
        self._responded_at = -math.inf
        _log.warning("cannot renew leases in %r: %s", self.queue.name, error)

    async def _warn_of_stranded(self, unprefixed: Queue) -> None:
        """The tasks are not taken, because they may be another application's."""
        reported = 0
        while True:
            with contextlib.suppress(LanewayError):
                info = await self._exchanges.describe(unprefixed) or {}
                counts = {**(info.get("approximate") or {}), **(info.get("jobs") or {})}
                waiting = sum(counts.get(state, 0) for state in ("visible", "delayed", "scheduled"))
                if waiting > reported:
                    _log.warning(
                        "%d tasks wait in %r, but with global_keyprefix this worker reads %r. Laneway 0.5 "
                        "ignored that option: if they are yours, run a worker without it until they are done",
                        waiting,
                        unprefixed.name,
                        self.queue.name,
                    )
                    reported = waiting
            await asyncio.sleep(_STRANDED_CHECK_SECONDS)

    async def _renew_bindings(self) -> None:
        failures = 0
        while True:
            await asyncio.sleep(backoff(failures) if failures else BINDING_SECONDS / 3)
            try:
                await self._exchanges.write_bindings(self.queue)
                failures = 0
            except LanewayError:
                failures += 1


def explain(message: Message, what: str) -> str:
    """Begins with the task's name, by which the console groups dead letters."""
    return f"{message.attributes.get('task', 'message')}: {what}"
