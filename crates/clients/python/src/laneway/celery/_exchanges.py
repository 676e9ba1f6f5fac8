"""Queues, bindings and publishing. The broker has no exchanges, so bindings are KV entries.

The binding of a temporary queue is removed by the first publisher that finds the queue gone. It also expires
unless a consumer renews it, which ends the sends to a queue that cannot expire.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import logging
import re
import sys
from collections import deque
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec
from xxhash import xxh3_64_hexdigest

from .. import _tracing
from .._errors import LanewayError, NotFoundError, TransactionError, is_disk_full, of_detail
from .._kv import Entry
from .._producer import Buffer, MessageProducer
from .._transport import backoff, escape
from .._transport.sticky import Sticky, send_headers
from ._session import (
    DAY,
    Operation,
    Session,
    lasting,
    operation,
    queue_reference,
    send_attempt,
)

_log = logging.getLogger("laneway")

BINDING_SECONDS = 600
RETENTION_MAX = 14 * DAY
_MESSAGE_BYTES_MAX = 4 << 20
# Events beyond these are dropped, oldest first, while the broker cannot be reached.
_UNSENT_MAX = 10_000
_STICKY_QUEUES_MAX = 256

Item = dict[str, Any]


@dataclass(eq=False)
class Queue:
    """A queue that this process has declared."""

    name: str
    """The broker's name."""
    expires_after: int | None = None
    """Only a temporary queue has it. Every other has a dead-letter queue."""
    retention: int = RETENTION_MAX
    is_exclusive: bool = False
    task_ttl: int | None = None
    bindings: dict[str, dict[str, Any]] = field(default_factory=dict)
    length: int = 0
    """The messages that were waiting at the last `describe`."""

    @property
    def path(self) -> str:
        return f"/v1/queues/name:{self.name}"


class Exchanges:
    def __init__(self, session: Session) -> None:
        self._session, self._buffer = session, Buffer()
        # By the broker's name.
        self.queues: dict[str, Queue] = {}
        # The queues whose declaration a full node has refused.
        self._deferred: set[Queue] = set()
        self._unsent: deque[tuple[str, str, Item]] = deque(maxlen=_UNSENT_MAX)
        self._is_dev: bool | None = None
        self._publisher: asyncio.Task[None] | None = None
        self._sticky = functools.lru_cache(_STICKY_QUEUES_MAX)(lambda _name: Sticky(session.transport.nodes))
        session.closers.append(self._flush)

    async def declare(self, queue: Queue) -> None:
        """Creates the queue unless it exists, and restores its bindings."""
        settings = {"retention": queue.retention, "maxMessageBytes": _MESSAGE_BYTES_MAX}
        if queue.expires_after:
            await self._session.create_queue(
                {"name": queue.name, **settings, "expiresAfter": queue.expires_after}
            )
        elif not (info := await self.describe(queue)) or not info["redrive"]:
            dead = f"{queue.name}-dead"
            await self._session.create_queue({"name": dead, **settings, "retention": RETENTION_MAX})
            # A receive does not show that a task has started, so consumers count the crashes themselves.
            redrive = {"deadLetterQueue": f"name:{dead}", "maxReceiveCount": 1000}
            policy = {"redrive": redrive, "deadLetterOnExpiry": True}
            if info:
                await self._session.transport.call("PATCH", queue.path, policy)
            else:
                await self._session.create_queue({"name": queue.name, **settings, **policy})
        await self.write_bindings(queue)
        self.queues[queue.name] = queue

    async def defer_if_full(self, queue: Queue, declaration: Awaitable[None]) -> None:
        """Lets a worker start on a full node, which it may be needed to drain."""
        try:
            await declaration
        except LanewayError as error:
            if not is_full(error):
                raise
            self.queues[queue.name] = queue
            if queue not in self._deferred:
                _log.warning("cannot declare %r, and will keep trying: %s", queue.name, error)
                self._deferred.add(queue)
                self._session.transport.spawn(self._declare_later(queue))

    async def _declare_later(self, queue: Queue) -> None:
        failures = 1
        while self.queues.get(queue.name) is queue:
            with contextlib.suppress(LanewayError):
                await self.declare(queue)
                break
            await asyncio.sleep(backoff(failures))
            failures += 1
        self._deferred.remove(queue)

    async def describe(self, queue: Queue) -> Any:
        try:
            info = await self._session.transport.call("GET", queue.path)
        except NotFoundError:
            info = None
        queue.length = (info["approximate"] or {}).get("visible", 0) if info else 0
        return info

    async def delete(self, queue: Queue) -> None:
        await self.unbind(queue, list(queue.bindings))
        self.queues.pop(queue.name, None)
        with contextlib.suppress(NotFoundError):
            await self._session.transport.call("DELETE", queue.path)

    def binding_key(self, queue: Queue, exchange: str, routing_key: str) -> str:
        return f"{self._prefix(exchange)}{queue.name}/{xxh3_64_hexdigest(routing_key.encode())}"

    async def bind(self, queue: Queue, exchange: str, kind: str, routing_key: str) -> None:
        binding = {"queue": queue.name, "type": kind, "routingKey": routing_key, "ttl": queue.task_ttl}
        queue.bindings[self.binding_key(queue, exchange, routing_key)] = binding
        await self.write_bindings(queue)

    async def write_bindings(self, queue: Queue) -> None:
        expiry = lasting(queue.expires_after and max(queue.expires_after, BINDING_SECONDS))
        is_broadcast = any(binding["type"] != "direct" for binding in queue.bindings.values())
        if queue.expires_after and is_broadcast and await self._can_skip_time():
            # `ctl dev advance` would expire them long before their renewal.
            expiry = lasting(None)
        await self._session.apply(
            [operation("put", key, value=binding, **expiry) for key, binding in queue.bindings.items()]
        )

    async def _can_skip_time(self) -> bool:
        """Whether the broker is `laneway dev`. No other has this route."""
        if self._is_dev is None:
            try:
                await self._session.transport.request("GET", "/admin/v1/dev/faults")
                self._is_dev = True
            except LanewayError as error:
                self._is_dev = None if error.retryable else False
        return bool(self._is_dev)

    async def unbind(self, queue: Queue, keys: Sequence[str]) -> None:
        for key in keys:
            queue.bindings.pop(key, None)
        await self._session.apply([operation("delete", key) for key in keys])

    def send(self, queue: str, item: Item) -> None:
        """Blocks until a queue has the message. It is a faster `publish` without an exchange."""
        name = self._session.queue_name(queue)
        headers = send_headers(self._sticky(name).new_key(self._session.transport.nodes.pick()))
        body = {"messages": [self._with_own_ttl(name, item)]}
        try:
            response = self._session.post(_messages_path(name), body, headers)
        except NotFoundError:
            self._session.run(self.publish("", queue, item, None))
        else:
            self._on_sent(name, response)

    def _on_sent(self, name: str, response: Any) -> None:
        self._sticky(name).on_response(self._session.transport.nodes.pick(), response.get("keyPrefix"), 1)
        if error := response["messages"][0].get("error"):
            raise of_detail(error)

    async def publish(self, exchange: str, routing_key: str, item: Item, once: str | None) -> bool:
        """Returns when every queue has the message, and false if no binding matches.

        With `once`, a repeat under that name sends nothing.
        """
        if not exchange:
            name = self._session.queue_name(routing_key)
            if name not in self.queues and "attributes" in item:
                # A task must not be lost because its queue has `no_declare`.
                await self.declare(Queue(name))
            await self._send(name, [self._with_own_ttl(name, item)], once)
            return True
        if "attributes" in item:
            # Without its binding, the task would be dropped.
            for queue in list(self._deferred):
                if any(key.startswith(self._prefix(exchange)) for key in queue.bindings):
                    await self.declare(queue)
        bindings = await self._bindings(exchange)
        routes = _routes(bindings, routing_key)
        await asyncio.gather(*(self._send_bound(binding, [item], once) for binding in routes))
        return bool(routes)

    def publish_soon(self, exchange: str, routing_key: str, item: Item) -> None:
        """For transient messages, such as events. Those of one moment share a look-up and a request."""
        self._unsent.append((exchange, routing_key, item))
        if not self._publisher or self._publisher.done():
            # An idle worker sends heartbeats for ever. The task inherits this context.
            with _tracing.suppressed():
                self._publisher = self._session.transport.spawn(self._publish_unsent())

    async def _publish_unsent(self) -> None:
        while self._unsent:
            unsent = [self._unsent.popleft() for _ in range(len(self._unsent))]
            try:
                bindings = {name: await self._bindings(name) for name in {each[0] for each in unsent}}
                batches: dict[str, tuple[Entry, list[Item]]] = {}
                for exchange, routing_key, item in unsent:
                    for binding in _routes(bindings[exchange], routing_key):
                        batches.setdefault(binding.key, (binding, []))[1].append(item)
                await asyncio.gather(*(self._send_bound(*batch, None) for batch in batches.values()))
            except LanewayError as error:
                _log.warning("dropped up to %d events and replies: %s", len(unsent), error)

    async def _flush(self) -> None:
        if self._publisher:
            await self._publisher

    def _with_own_ttl(self, name: str, item: Item) -> Item:
        return _with_ttl(item, queue.task_ttl) if (queue := self.queues.get(name)) else item

    def _prefix(self, exchange: str) -> str:
        return self._session.key(f"binding/{escape(exchange)}/")

    async def _bindings(self, exchange: str) -> list[Entry]:
        return await self._session.kv.list(self._prefix(exchange), limit=sys.maxsize)

    async def _send_bound(self, binding: Entry, items: list[Item], once: str | None) -> None:
        items = [_with_ttl(item, binding.value.get("ttl")) for item in items]
        if not await self._send(binding.value["queue"], items, once):
            # A consumer that has created the queue again has also given the binding a new version.
            await self._session.apply([operation("delete", binding.key, expect=binding.version)])

    async def _send(self, name: str, items: list[Item], once: str | None) -> bool:
        """Returns false if the queue is gone, and is not one of this process's."""
        try:
            await self._store(name, items, once)
        except NotFoundError:
            if name not in self.queues:
                return False
            await self.declare(self.queues[name])
            await self._store(name, items, once)
        return True

    async def _store(self, name: str, items: list[Item], once: str | None) -> None:
        if once:
            key = self._session.key(f"sent/{once}/{name}")
            guard = operation("putIfAbsent", key, value=True, required=True, **lasting(DAY))
            sends: list[Operation] = [{"queue": queue_reference(name), "message": item} for item in items]
            response = await self._session.transport.call(
                "POST", *self._session.commit_request([guard], sends)
            )
            if (reason := response.get("reason")) not in (None, "kv_precondition"):
                kind = NotFoundError if reason == "queue_not_found" else TransactionError
                raise kind(response["error"], reason)
            return
        transport, sticky = self._session.transport, self._sticky(name)
        if attempt := send_attempt.get():
            # A producer would go on retrying after the attempt has failed.
            headers = send_headers(attempt.keys.setdefault(name, sticky.new_key(transport.nodes.pick())))
            body = {"messages": items}
            self._on_sent(name, await transport.call("POST", _messages_path(name), body, headers=headers))
            return
        producer = MessageProducer(transport, self._buffer, queue_reference(name), sticky)
        producer.context = contextvars.copy_context()
        await asyncio.gather(
            *[await producer.submit(msgspec.json.encode(item), None, None) for item in items]
        )


def is_full(error: LanewayError) -> bool:
    return error.code == "limit_reached" or is_disk_full(error)


def _messages_path(name: str) -> str:
    return f"/v1/queues/{queue_reference(name)}/messages"


def _with_ttl(item: Item, seconds: int | None) -> Item:
    """Only a task gets it. Celery asks for 5 s for events, which a failover could use up."""
    return {**item, "ttl": seconds} if seconds and "attributes" in item else item


def _routes(bindings: Sequence[Entry], routing_key: str) -> list[Entry]:
    """One matching binding for each queue."""

    def matches(binding: dict[str, str]) -> bool:
        if binding["type"] == "topic":
            return bool(_pattern(binding["routingKey"]).fullmatch(f".{routing_key}"))
        return binding["type"] == "fanout" or binding["routingKey"] == routing_key

    return list({entry.value["queue"]: entry for entry in bindings if matches(entry.value)}.values())


@functools.lru_cache(1024)
def _pattern(binding_key: str) -> re.Pattern[str]:
    """As in AMQP, `*` stands for one word, and `#` for any number of them."""
    wildcards = {"*": r"\.[^.]+", "#": r"(?:\..*)?"}
    return re.compile("".join(wildcards.get(word, re.escape(f".{word}")) for word in binding_key.split(".")))
