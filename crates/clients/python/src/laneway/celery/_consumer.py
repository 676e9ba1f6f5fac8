"""Receives from one queue within a channel's prefetch limit, renews the leases, and settles in batches."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from time import monotonic

from .._errors import AuthError, LanewayError, NotFoundError
from .._leases import Lease
from .._message import Message
from .._sources import BatchLimit, MessageSource, Rejections, Settlement, Verb
from .._transport import Retries, backoff
from ._exchanges import BINDING_SECONDS, Exchanges, Queue
from ._session import WAIT, Session, operation

_log = logging.getLogger("laneway")

_BATCH_MAX = MessageSource.batch_max
# How long an ack that nobody waits for is kept, so that it can travel with others or with a receive.
_ACK_DELAY = 0.01
# The next receive waits this long, so that it takes the GIL only after Celery has started the last tasks.
_RECEIVE_PAUSE = 0.002
# A receive that is abandoned while its response is under way hides those messages for a whole lease.
_CLOSE_GRACE = 0.2


@dataclass(frozen=True)
class Options:
    lease_seconds: int = 30
    max_restarts: int = 5

    def __post_init__(self) -> None:
        if not isinstance(self.lease_seconds, int) or not 1 <= self.lease_seconds <= 43_200:
            raise ValueError("the transport option lease_seconds must be a whole number from 1 to 43200")
        if not isinstance(self.max_restarts, int) or not 1 <= self.max_restarts <= 900:
            raise ValueError("the transport option max_restarts must be a whole number from 1 to 900")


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


def restarts_key(session: Session, message_id: str) -> str:
    """Counts how often a task was started again and did not end."""
    return session.key(f"restarts/{message_id}")


class Consumer:
    """Only `claim` may be called from another thread than the session's."""

    def __init__(
        self,
        session: Session,
        queue: Queue,
        window: Window,
        options: Options,
        deliver: Callable[[Consumer, Sequence[Message] | LanewayError], None],
    ) -> None:
        self.session, self.queue = session, queue
        self._window, self._options, self._deliver = window, options, deliver
        self._source = MessageSource(session.transport, queue.name)
        self._exchanges = session.part(Exchanges)
        self._leases: dict[Message, Lease] = {}
        self._unclaimed: dict[Message, bool] = {}
        self._unsent: list[Settlement] = []
        self._batch_limit = BatchLimit(_BATCH_MAX)
        self._is_stopped = False
        self._receiver: asyncio.Task[None] | None = None
        self._settler: asyncio.Task[None] | None = None
        self._binder: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._source.identify(self._window.limit)
        self._receiver = self.session.transport.spawn(self._receive_until_stopped())
        if self.queue.expires_after:
            self._binder = self.session.transport.spawn(self._renew_bindings())

    async def get(self) -> Message | None:
        transport = self.session.transport
        retries = Retries(transport.nodes, monotonic() + transport.settings.timeout)
        while True:
            try:
                return next(iter(await self._admit(await self._exchange([], 1), 1)), None)
            except LanewayError as error:
                if not retries.allow(error):
                    raise
            await retries.pause()

    def claim(self, message: Message) -> bool:
        """Takes a delivered message, unless it has since been released or lost."""
        return self._unclaimed.pop(message, False)

    def stop(self) -> None:
        """Releases what is not claimed. Claimed messages stay leased until they are settled."""
        self._is_stopped = True
        if self._binder:
            self._binder.cancel()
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
        self._send_later([Settlement(message, verb, error)], delay)

    def ack_soon(self, message: Message) -> None:
        self.settle(message, "ack", None, _ACK_DELAY)

    async def ack(self, message: Message) -> None:
        """Returns once the broker has the ack, or the lease has ended."""
        self.settle(message, "ack")
        await self._window.until(lambda: message not in self._leases)

    async def _receive_until_stopped(self) -> None:
        failures, has_backlog, is_gone = 0, False, False
        while not self._is_stopped:
            try:
                if is_gone:
                    await self._exchanges.declare(self.queue)
                has_backlog, failures, is_gone = await self._receive(has_backlog), 0, False
                await asyncio.sleep(_RECEIVE_PAUSE)
            except AuthError as error:
                self._deliver(self, error)
                return
            except LanewayError as error:
                failures, is_gone = failures + 1, is_gone or isinstance(error, NotFoundError)
                if failures == 1:
                    _log.warning("cannot receive from %r, and will keep trying: %s", self.queue.name, error)
                await asyncio.sleep(backoff(failures, error))

    async def _receive(self, has_backlog: bool) -> bool:
        """Returns whether more messages are likely to wait."""
        async with self._window.turn:
            await self._window.until(lambda: self._window.room or self._is_stopped)
            if self._is_stopped:
                return False
            count, lease = self._window.room, self._options.lease_seconds
            if has_backlog:
                messages = await self._exchange(self._take("ack"), count)
                self._deliver(self, await self._admit(messages, self._window.room))
                return bool(messages)
        # A long poll reserves no room, because an idle queue would keep it from the others.
        _, messages = await self._source.exchange([], count, lease, WAIT, False)
        if self.queue.is_exclusive:
            # Ids are in the order of sending, which control commands and events should keep.
            messages.sort(key=lambda message: message.id)
        self._deliver(self, await self._admit(messages, self._window.room))
        return len(messages) == count

    async def _admit(self, messages: list[Message], room: int) -> list[Message]:
        """Leases the messages, and returns those that Celery is to get."""
        if not messages:
            return []
        timeout = self.session.transport.settings.timeout
        lease = Lease(self._source, messages, self._options.lease_seconds, timeout, self._lose, self._warn)
        self._leases.update(dict.fromkeys(messages, lease))
        self._window.held.update(messages)
        for message in messages[room:]:
            self.settle(message, "release")
        await self._dead_letter_crashed(messages[:room])
        admitted = [message for message in messages[:room] if message in self._window.held]
        self._unclaimed.update(dict.fromkeys(admitted, True))
        if self._is_stopped:
            self.stop()
        return admitted

    async def _dead_letter_crashed(self, messages: list[Message]) -> None:
        limit = self._options.max_restarts
        suspects = {restarts_key(self.session, one.id): one for one in messages if one.attempt > limit + 1}
        # Without the counts the tasks run, and their next delivery checks again.
        with contextlib.suppress(LanewayError):
            counts = await self.session.kv.get_many(suspects)
            for key, message in suspects.items():
                if (counts[key].value if key in counts else 0) >= limit:
                    reason = explain(message, "its worker was lost each time that it ran")
                    _log.error("moving a task to the dead-letter queue: %s", reason)
                    self.settle(message, "dead-letter", reason)
                    # A replay keeps the id, and starts afresh.
                    await self.session.apply([operation("delete", key)])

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
                failures = failures + 1 if any(each.message in self._leases for each in batch) else 0

    async def _exchange(self, settlements: list[Settlement], count: int) -> list[Message]:
        """Settles and receives in one request. A settlement is repeated for as long as its lease lasts."""
        rejections: Rejections = [LanewayError("no response", retryable=True)] * len(settlements)
        lease = self._options.lease_seconds
        try:
            rejections, messages = await self._source.exchange(settlements, count, lease, 0, False)
            self._batch_limit.on_success()
            return messages
        except LanewayError as error:
            if error.status == 413 and len(settlements) > 1:
                self._batch_limit.on_too_large(len(settlements))
            else:
                rejections = [error] * len(settlements)
            raise
        finally:
            for settlement, rejection in zip(settlements, rejections, strict=True):
                if rejection and rejection.retryable and settlement.message in self._leases:
                    self._send_later([settlement], backoff(1))
                elif held := self._leases.pop(settlement.message, None):
                    held.remove(settlement.message)
            self._window.notify()

    def _lose(self, message: Message) -> None:
        del self._leases[message]
        if self.claim(message):
            self._window.held.discard(message)
        elif message in self._window.held:
            _log.warning("%s", explain(message, "its lease has ended, so it may run twice"))
        self._window.notify()

    def _warn(self, error: LanewayError) -> None:
        _log.warning("cannot renew leases in %r: %s", self.queue.name, error)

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
