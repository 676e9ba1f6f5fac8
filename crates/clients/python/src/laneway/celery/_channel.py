"""The kombu transport. Consumers run on the session's thread, and hand their messages to the connection's."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import math
import queue as queues
import socket
import weakref
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextvars import ContextVar
from time import monotonic, time
from typing import Any

import kombu
from amqp.protocol import queue_declare_ok_t
from celery.exceptions import ImproperlyConfigured
from kombu import serialization
from kombu.exceptions import ChannelError, KombuError
from kombu.transport import base, virtual

from .._errors import LanewayError, NotFoundError, OutcomeUnknownError, UnavailableError
from .._levels import check_level
from .._message import Message
from .._transport import new_id
from .._worker.source import Verb
from . import _envelope, _origins, _urls
from ._consumer import AckOutcome, Consumer, Window, explain
from ._exchanges import RETENTION_MAX, Exchanges, Queue, is_full
from ._options import Options, warn_of_options, warn_of_queue_arguments, with_numbers
from ._revocations import SENT_AT, STORED, Revocations, revoked_by
from ._session import EXPIRES_AFTER_MIN, Address, Session, send_attempt

_log = logging.getLogger("laneway")

# The property with the id of a redelivered message.
REDELIVERED = "laneway_redelivered"

_once: ContextVar[Iterator[str] | None] = ContextVar("once", default=None)

_EXCHANGE_TYPES = frozenset(["direct", "topic", "fanout"])
_TRANSIENT = 1
_RETENTION_MIN = 60
# The messages that wait in the process for a consumer that does not acknowledge.
_NO_ACK_PREFETCH = 100


@contextlib.contextmanager
def sending_once(name: str) -> Iterator[None]:
    """If the block runs again under this name within a day, the tasks that it has sent are not sent again."""
    token = _once.set(f"{name}/{number}" for number in itertools.count())
    try:
        with _origins.named(name):
            yield
    finally:
        _once.reset(token)


class Delivery(kombu.Message):  # type: ignore[misc]
    consumer: Consumer
    stored: Message


def _no_ack_consumers(_: Session) -> weakref.WeakValueDictionary[str, Consumer]:
    """The session's newest consumer without acks for each queue."""
    return weakref.WeakValueDictionary()


class Channel(virtual.Channel):  # type: ignore[misc]
    def __init__(self, connection: Transport, **options: object) -> None:
        super().__init__(connection, **options)
        self._transport, self._window = connection, Window()
        # Includes cancelled consumers, whose messages may not be settled yet.
        self._open: list[Consumer] = []
        self._by_tag: dict[str, Consumer] = {}
        # The callback of each active consumer, and whether its messages need no ack.
        self._callbacks: dict[Consumer, tuple[Callable[[Any], object], bool]] = {}
        self._unacked: dict[int, tuple[Consumer, Message]] = {}
        # Cancelled consumers without acks, by the broker's name of their queue.
        self._paused: dict[str, Consumer] = {}
        self._getters: dict[str, Consumer] = {}

    @property
    def _session(self) -> Session:
        return self._transport.session

    @property
    def _exchanges(self) -> Exchanges:
        return self._session.part(Exchanges)

    def _queue(self, name: str) -> Queue:
        # A worker must not get the commands that were meant for an earlier one of its name.
        name = f"{name}.{self._session.id}" if name.endswith(".pidbox") else name
        name = self._session.queue_name(name)
        return self._exchanges.queues.get(name) or Queue(name)

    def prepare_queue_arguments(self, arguments: Mapping[str, Any], **options: object) -> Any:
        return base.to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        queue = queue or f"amq.gen-{new_id()}"
        declared, arguments = self._queue(queue), options.get("arguments") or {}
        if passive:
            if not self._session.run(self._exchanges.describe(declared)):
                raise ChannelError(
                    f"NOT_FOUND - no queue {queue!r}", (50, 10), "Channel.queue_declare", "404"
                )
            return queue_declare_ok_t(queue, declared.length, 0)
        warn_of_queue_arguments(arguments)
        if (ttl := arguments.get("x-message-ttl")) is not None:
            declared.task_ttl = _seconds(float(ttl), 1)
        declared.is_exclusive = bool(options.get("exclusive")) or queue.endswith(".pidbox")
        is_temporary = declared.is_exclusive or options.get("auto_delete") or "x-expires" in arguments
        if is_temporary:
            declared.expires_after = _seconds(arguments.get("x-expires", 0), EXPIRES_AFTER_MIN)
            declared.retention = _seconds(arguments.get("x-message-ttl", math.inf), _RETENTION_MIN)
        # A queue of this process alone may have expired since it was last used.
        if declared.is_exclusive or declared.name not in self._exchanges.queues:
            self._declare(declared, self._exchanges.declare(declared))
        elif not is_temporary:
            self._session.run(self._exchanges.describe(declared))
        # kombu declares a temporary queue again for each send, which must not cost another request.
        return queue_declare_ok_t(queue, 0 if is_temporary else declared.length, 0)

    def _declare(self, queue: Queue, declaration: Coroutine[Any, Any, None]) -> None:
        if self._transport.is_in_worker:
            declaration = self._exchanges.defer_if_full(queue, declaration)
        self._session.run(declaration)

    def queue_bind(self, queue: str, exchange: str, routing_key: str = "", **_: object) -> None:
        kind = self.state.exchanges.get(exchange, {}).get("type", "direct")
        if kind not in _EXCHANGE_TYPES:
            raise ImproperlyConfigured(f"the exchange {exchange!r} must be direct, topic or fanout")
        bound = self._queue(queue)
        self._declare(bound, self._exchanges.bind(bound, exchange, kind, routing_key or ""))

    def queue_unbind(self, queue: str, exchange: str, routing_key: str = "", **_: object) -> None:
        bound = self._queue(queue)
        key = self._exchanges.binding_key(bound, exchange, routing_key or "")
        self._session.run(self._exchanges.unbind(bound, [key]))

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: object) -> None:
        if not (if_empty and self.queue_declare(queue, passive=True).message_count):
            self._session.run(self._exchanges.delete(self._queue(queue)))

    def queue_purge(self, queue: str, **_: object) -> int:
        path, headers = f"{self._queue(queue).path}/purge", {"Idempotency-Key": new_id()}
        try:
            return int(
                self._session.run(self._session.transport.call("POST", path, headers=headers))["purged"]
            )
        except LanewayError as error:
            if error.status != 404:
                raise
            return 0

    def after_reply_message_received(self, queue: str) -> None:
        """The next command uses the queue again, or it expires."""

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **_: object) -> None:
        exchange, routing_key, properties = exchange or "", routing_key or "", message["properties"]
        properties.pop("delivery_info", None)
        if message["headers"].get("eta"):
            properties[SENT_AT] = time()
        # kombu passes the same properties to each attempt at a send.
        is_new_task = message["headers"].get("task") and _origins.ORIGIN not in properties
        if is_new_task and (origin := _origins.derive(str(message["headers"].get("id")))):
            properties[_origins.ORIGIN] = origin
        command = _command(message) if _is_control(exchange) else {}
        if revoked := revoked_by(command):
            self._session.run(self._session.part(Revocations).store(revoked))
            properties[STORED] = True
        try:
            self._publish(message, exchange, routing_key)
        except LanewayError as error:
            # A new worker can do without greeting the others.
            if command.get("method") != "hello" or not is_full(error):
                raise
            _log.warning("cannot ask the other workers which tasks are revoked: %s", error)

    def _publish(self, message: dict[str, Any], exchange: str, routing_key: str) -> None:
        route = {"exchange": exchange, "routing_key": routing_key}
        item, session = _envelope.encode({**message, "delivery_info": route}), self._session
        exchanges, is_task = session.part(Exchanges), "attributes" in item
        once = next(names) if is_task and (names := _once.get()) else None
        if due := item.get("deliverAt"):
            session.part(Revocations).extend_horizon(due)
        if not exchange and not once and not send_attempt.get():
            exchanges.send(routing_key, item)
        elif not is_task and message["properties"].get("delivery_mode") == _TRANSIENT:
            session.soon(exchanges.publish_soon, exchange, routing_key, item)
        else:
            is_routed = session.run(exchanges.publish(exchange, routing_key, item, once))
            # A broadcast is meant only for the workers that are running.
            if is_task and not is_routed and self.state.exchanges.get(exchange, {}).get("type") != "fanout":
                problem = f"no queue is bound to the exchange {exchange!r} with the key {routing_key!r}"
                raise NotFoundError(f"the task was not sent: {problem}", "queue_not_found")

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, *_: object, **__: object) -> None:
        self._session.soon(self._window.resize, prefetch_count)

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **_: object
    ) -> None:
        paused = self._paused.pop(self._queue(queue).name, None) if no_ack else None
        consumer = self._by_tag[consumer_tag] = paused or self._consumer(queue, no_ack)
        if no_ack:
            consumer.session.part(_no_ack_consumers)[queue] = consumer
        self._callbacks[consumer] = callback, no_ack
        consumer.session.soon(consumer.start, self._transport.unprefixed.queue_name(queue))

    def _consumer(self, name: str, no_ack: bool) -> Consumer:
        def deliver(consumer: Consumer, messages: Sequence[Message] | LanewayError) -> None:
            self._transport.enqueue(self, consumer, messages)

        window = Window(_NO_ACK_PREFETCH) if no_ack else self._window
        self._open.append(
            Consumer(self._session, self._queue(name), window, self._transport.options, deliver)
        )
        return self._open[-1]

    def basic_cancel(self, consumer_tag: str, **_: object) -> None:
        if consumer := self._by_tag.pop(consumer_tag, None):
            no_ack = self._callbacks.pop(consumer)[1]
            if no_ack and consumer.queue.is_exclusive:
                self._close([consumer])
                return
            consumer.session.soon(consumer.stop)
            if no_ack:
                # `rpc://` cancels after each result. Closing would wait for the long poll each time.
                self._paused[consumer.queue.name] = consumer

    def basic_get(self, queue: str, no_ack: bool = False, **_: object) -> Any:
        # `rpc://` polls a queue on one connection while its idle consumer on another prefetches from it.
        idle = self._session.part(_no_ack_consumers).get(queue)
        if idle and (prefetched := idle.first_unclaimed()):
            return self._accept(idle, prefetched, no_ack)
        if queue not in self._getters:
            self._getters[queue] = self._consumer(queue, no_ack=False)
        consumer = self._getters[queue]
        message = consumer.session.run(consumer.get())
        return message and self._accept(consumer, message, no_ack)

    def dispatch(self, consumer: Consumer, message: Message) -> bool:
        """Calls the consumer's callback, unless the consumer is cancelled or the message is gone."""
        callback, no_ack = self._callbacks.get(consumer, (None, False))
        if not callback or not (accepted := self._accept(consumer, message, no_ack)):
            return False
        callback(accepted)
        return True

    def _accept(self, consumer: Consumer, message: Message, no_ack: bool) -> Any:
        if not consumer.claim(message):
            return None
        try:
            fields = _envelope.decode(message.body)
        except ValueError:
            _log.error("%r has a message that Celery did not send: %s", message.queue, message.id)
            consumer.session.soon(consumer.settle, message, "dead-letter", "it was not sent by Celery")
            return None
        _envelope.correct_eta(fields["headers"], message._first_received_at)
        fields["delivery_info"]["redelivered"] = message.attempt > 1
        if fields["headers"].get("task"):
            fields["properties"].setdefault(_origins.ORIGIN, message.id)
        if message.attempt > 1:
            fields["properties"][REDELIVERED] = message.id
        tag = next(self._delivery_tags)
        if no_ack:
            consumer.session.soon(consumer.ack_soon, message)
        else:
            self._unacked[tag] = consumer, message
        delivery = Delivery(channel=self, delivery_tag=tag, **fields)
        delivery.consumer, delivery.stored = consumer, message
        return delivery

    def message_to_python(self, message: Any) -> Any:
        return message

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        for tag in (
            [tag for tag in list(self._unacked) if tag <= delivery_tag] if multiple else [delivery_tag]
        ):
            if (held := self._unacked.pop(tag, None)) and held[0].session.is_usable:
                consumer, message = held
                if self._transport.has_hub:
                    consumer.session.soon(consumer.ack_soon, message)
                else:
                    # The task may run next. Without `acks_late`, a crash must not repeat it.
                    consumer.session.run(consumer.ack(message))

    def ack_before_start(self, delivery_tag: int) -> AckOutcome:
        if not (held := self._unacked.pop(delivery_tag, None)):
            return "released"
        consumer, message = held
        return consumer.session.run(consumer.ack_before_start(message))

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        self.settle(delivery_tag, "nack" if requeue else "dead-letter", "it was rejected")

    def settle(self, delivery_tag: int, verb: Verb, reason: str | None = None) -> None:
        if held := self._unacked.pop(delivery_tag, None):
            consumer, message = held
            consumer.session.soon(consumer.settle, message, verb, reason and explain(message, reason))

    def basic_recover(self, requeue: bool = False) -> None:
        while self._unacked:
            consumer, message = self._unacked.popitem()[1]
            consumer.session.soon(consumer.settle, message, "release")

    def close(self) -> None:
        self._callbacks.clear()
        self._by_tag.clear()
        self._paused.clear()
        self._close(list(self._open))
        # `basic_get` may have taken messages from another channel's consumer.
        self.basic_recover()
        super().close()

    def _close(self, consumers: list[Consumer]) -> None:
        async def close(consumer: Consumer) -> None:
            await consumer.close()
            if (queue := consumer.queue).is_exclusive:
                unbind = consumer.session.part(Exchanges).unbind(queue, list(queue.bindings))
                with contextlib.suppress(LanewayError, asyncio.TimeoutError):
                    await asyncio.wait_for(unbind, consumer.session.transport.settings.timeout)

        async def close_all() -> None:
            await asyncio.gather(*map(close, consumers))

        self._open = [consumer for consumer in self._open if consumer not in consumers]
        # After a fork, the consumers are the parent's.
        if consumers := [consumer for consumer in consumers if consumer.session.is_usable]:
            consumers[0].session.run(close_all())


class Transport(virtual.Transport):  # type: ignore[misc]
    driver_type = driver_name = "laneway"
    implements = virtual.Transport.implements.extend(asynchronous=True, exchange_type=_EXCHANGE_TYPES)
    connection_errors = (*virtual.Transport.connection_errors, UnavailableError, OutcomeUnknownError)
    is_in_worker = False

    def __init__(self, client: Any, **options: object) -> None:
        super().__init__(client, **options)
        self.Channel = Channel
        given = with_numbers(client.transport_options)
        self.unprefixed = Address.parse(_urls.of_connection(client), given, client.ssl, client.password)
        self.address = self.unprefixed.with_key_prefix(given.get("global_keyprefix") or "")
        self.options = Options(**{name: given[name] for name in Options.__annotations__ if name in given})
        self._inbox: queues.SimpleQueue[tuple[Channel, Consumer, Message] | LanewayError]
        self._inbox = queues.SimpleQueue()
        # Celery's event loop, and a pair of sockets that wakes it.
        self._hub: tuple[Any, socket.socket, socket.socket] | None = None

    @property
    def default_connection_params(self) -> dict[str, object]:
        return {}

    @property
    def session(self) -> Session:
        return Session.of(self.address)

    @property
    def has_hub(self) -> bool:
        return self._hub is not None

    def establish_connection(self) -> Any:
        warn_of_options(self.client.transport_options, self.client.ssl)
        if len(self.client.alt) > 1:
            _urls.warn_of_list()
        self.session.run(self.session.check())
        if self.is_in_worker:
            self.session.run(check_level(self.session.transport))
        return super().establish_connection()

    def close_connection(self, connection: object) -> None:
        super().close_connection(connection)
        if self._hub:
            (hub, reader, writer), self._hub = self._hub, None
            hub.remove(reader)
            reader.close()
            writer.close()

    def register_with_event_loop(self, connection: object, hub: Any) -> None:
        if not self._hub:
            self._hub = hub, *socket.socketpair()
            self._hub[2].setblocking(False)
        hub.add_reader(self._hub[1], self._on_readable, self._hub[1])
        self._wake()

    def enqueue(
        self, channel: Channel, consumer: Consumer, messages: Sequence[Message] | LanewayError
    ) -> None:
        if isinstance(messages, LanewayError):
            self._inbox.put(messages)
        else:
            for message in messages:
                self._inbox.put((channel, consumer, message))
        if messages:
            self._wake()

    def _wake(self) -> None:
        if hub := self._hub:
            # The socket is closed, or already full of such bytes.
            with contextlib.suppress(OSError):
                hub[2].send(b"\0")

    def _on_readable(self, reader: socket.socket) -> None:
        # One message at a time: the pool `solo` runs it here, and its ack waits for the hub's next turn.
        if self._inbox.qsize() <= 1:
            reader.recv(4096)
            if self._inbox.qsize() > 1:
                self._wake()
        with contextlib.suppress(queues.Empty):
            self._dispatch(0)

    def drain_events(self, connection: object, timeout: float | None = None) -> None:
        deadline = None if timeout is None else monotonic() + timeout
        try:
            while not self._dispatch(deadline and max(0, deadline - monotonic())):
                pass
        except queues.Empty:
            raise TimeoutError from None

    def _dispatch(self, seconds: float | None) -> bool:
        entry = self._inbox.get(timeout=seconds)
        if isinstance(entry, LanewayError):
            raise entry
        return entry[0].dispatch(entry[1], entry[2])


def _seconds(milliseconds: float, least: int) -> int:
    return math.ceil(min(max(milliseconds / 1000, least), RETENTION_MAX))


def _is_control(exchange: object) -> bool:
    return isinstance(exchange, str) and exchange.endswith(".pidbox") and not exchange.startswith("reply.")


def _command(message: Mapping[str, Any]) -> Mapping[str, Any]:
    """Decodes a control command that this process has just encoded."""
    kind = message["content-type"]
    with contextlib.suppress(KombuError):
        command = serialization.loads(message["body"], kind, message["content-encoding"], accept=[kind])
        if isinstance(command, dict):
            return command
    return {}
