"""The asyncio client and its queues. The blocking client runs these in a thread."""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, TypedDict, TypeVar, cast

from . import _dead_letters, _durations, _jobs, _json, _tracing
from ._dispatcher import StartHandler
from ._errors import LanewayError, NotFoundError
from ._jobs import Limits, Rate
from ._kv import AsyncKv
from ._locks import AsyncLock
from ._message import FailedMessage, Sent
from ._producer import Buffer, LaneProducer, MessageProducer, Producer
from ._request import Request
from ._schedules import AsyncSchedule
from ._signals import stop_on_signals
from ._sources import LaneSource, MessageSource, Source
from ._timers import AsyncTimers
from ._topics import AsyncTopic
from ._transaction import LANE_DEFAULT, AsyncTransaction
from ._transport import Settings, Transport, escape, new_id
from ._worker import AsyncHandler, AsyncWorker, WorkerOptions, start_as_task

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from . import _wire as wire

T = TypeVar("T")

Start = Literal["oldest", "new"]

# The broker's limit.
_RETENTION_MAX = 14 * 24 * 3600


class LaneSendOptions(TypedDict, total=False):
    lane: str | None
    """Messages of one lane are handled in order. Default `Default`."""
    dedup_id: str | None
    """The lane stores one message with this id within the queue's dedup window."""


class MessageSendOptions(TypedDict, total=False):
    group: str | None
    """Required in a FIFO queue. Messages of one group are handled in order. Also the key of `Limits`."""
    dedup_id: str | None
    """One message with this id is stored within five minutes."""
    delay: float | timedelta | None
    """Seconds until it is delivered, up to 366 days."""
    deliver_at: datetime | None
    """When it is delivered, instead of `delay`. It must have a time zone."""
    priority: int | None
    """0, the default, to 9, which is delivered first. Not in a FIFO queue."""
    unique_key: str | None
    """While a message with this key is in the queue, the send is a duplicate. Not in a FIFO queue."""
    on_duplicate: Literal["ignore", "replace"] | None
    """`replace` gives the waiting message with this `unique_key` the new data and due time."""
    ttl: float | timedelta | None
    """Seconds from when it is due until it expires."""
    attributes: Mapping[str, str] | None
    """Up to 10."""


class LaneQueueSettings(TypedDict, total=False):
    retry_limit: int
    """Failures allowed before the next makes a dead letter."""
    retry_delay: float | timedelta
    """Seconds after the first failure. It doubles with each further one."""
    lease_expiry_limit: int
    """How often a message's lease may expire, as when it kills its worker. 0 allows any number."""
    on_exhausted: Literal["deadLetter", "park"]
    """With `park`, a message that has spent its attempts stops its lane until that is resumed."""
    dedup_window: int | timedelta
    """Seconds."""
    completed_retention: int | timedelta
    """The age in seconds at which messages that every group has settled are deleted."""


class MessageQueueSettings(TypedDict, total=False):
    fifo: bool
    dead_letter_queue: str
    """Its name. It is created if it does not exist."""
    max_receives: int
    """Attempts until a message moves to the dead-letter queue. A queue without such a limit gets 5."""
    retry_delay: int | timedelta
    """Seconds after the first failure. It doubles with each further one."""
    retention: int | timedelta
    """Seconds that a message is kept."""
    content_based_deduplication: bool
    limits: Limits | None
    """Replaces all limits. `None` removes them."""
    on_exhausted: Literal["deadLetter", "park"]
    """With `park`, a message that has spent its attempts stops its FIFO group until that is resumed."""
    dead_letter_on_expiry: bool
    """Moves expired messages to `dead_letter_queue`."""
    encryption_enabled: bool
    """Encrypts the bodies that are sent from now on. The nodes need an encryption key."""


class AsyncClient:
    """Connections to a cluster, for one event loop. Make one and share it.

    `urls`, `token` and `ca_file` default to `LANEWAY_URL`, `LANEWAY_TOKEN` and `LANEWAY_CA_FILE`. `timeout`
    is the seconds that one request may take, and `delivery_timeout` how long an operation is retried.
    """

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        timeout: float | timedelta = 10,
        delivery_timeout: float | timedelta = 60,
    ) -> None:
        self._set_up(Settings(urls, token, ca_file, timeout, delivery_timeout))

    @classmethod
    def _of(cls, settings: Settings) -> AsyncClient:
        client = cls.__new__(cls)
        client._set_up(settings)
        return client

    def _set_up(self, settings: Settings) -> None:
        self._transport = Transport(settings)
        self._buffer = Buffer()
        self._producers: dict[tuple[type[Producer], str], Producer] = {}
        self._workers: set[AsyncWorker] = set()

    def lane_queue(self, name: str) -> AsyncLaneQueue:
        return AsyncLaneQueue(self, name)

    def message_queue(self, name: str) -> AsyncMessageQueue:
        return AsyncMessageQueue(self, name)

    def topic(self, name: str) -> AsyncTopic:
        return AsyncTopic(self, name)

    async def topics(self) -> list[dict[str, Any]]:
        """The `info` of every topic."""
        return await self._transport.list_all("/v1/topics", "topics")

    def schedule(self, name: str) -> AsyncSchedule:
        return AsyncSchedule(self._transport, name)

    async def schedules(self) -> list[dict[str, Any]]:
        """The `info` of every schedule."""
        return await self._transport.list_all("/v1/schedules", "schedules")

    def kv(self, namespace: str) -> AsyncKv:
        return AsyncKv(self._transport, namespace)

    def lock(
        self,
        name: str,
        *,
        limit: int = 1,
        ttl: int | timedelta = 30,
        timeout: float | timedelta | None = None,
    ) -> AsyncLock:
        """`ttl` and `timeout`, the longest wait, apply to `async with`."""
        return AsyncLock(self._transport, name, limit, ttl, timeout)

    def timers(self, queue: str) -> AsyncTimers:
        return AsyncTimers(self._transport, queue)

    def transaction(self) -> AsyncTransaction:
        return AsyncTransaction(self._transport)

    async def call(
        self,
        request: Request[T],
        *,
        headers: Mapping[str, str] | None = None,
        timeout: float | timedelta | None = None,
    ) -> T:
        """Calls any route, such as `api.get_v1_queues(limit=10)`. `timeout` is the seconds for one attempt.

        Any method but GET is retried only while nothing was applied.
        """
        response = await self._transport.call(
            request.method,
            request._target(),
            request.body,
            is_idempotent=request.method == "GET",
            headers=headers,
            seconds=None if timeout is None else _durations.seconds(timeout),
            is_text=request.is_text,
        )
        return cast(T, response)

    async def close(self) -> None:
        """Stops the workers, waits for every send's result, and closes the connections."""
        workers = list(self._workers)
        for worker in workers:
            worker.stop()
        try:
            for worker in workers:
                await worker._stopped.wait()
            await self._buffer.close()
        finally:
            for producer in list(self._producers.values()):
                await producer.router.close()
            await self._transport.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    def _producer(self, kind: type[Producer], queue: str) -> Producer:
        if (kind, queue) not in self._producers:
            self._producers[kind, queue] = kind(self._transport, self._buffer, queue)
        return self._producers[kind, queue]

    def _worker(self, source: Source, start: StartHandler, options: WorkerOptions) -> AsyncWorker:
        return AsyncWorker(source, start, self._transport.settings.timeout, self._workers, **options)


class AsyncLaneQueue:
    """Ordered lanes that several consumer groups can read. The first send creates the queue."""

    def __init__(self, client: AsyncClient, name: str) -> None:
        self.name, self._client, self._transport = name, client, client._transport

    async def send(self, data: object, **options: Unpack[LaneSendOptions]) -> Sent:
        """Stores a JSON value, and returns when it is durable. Concurrent sends share requests."""
        return await (await self.submit(data, **options))

    async def submit(self, data: object, **options: Unpack[LaneSendOptions]) -> asyncio.Future[Sent]:
        """Starts a send, and returns its future. It waits only while the client's buffer is full."""
        _check_names(options, LaneSendOptions)
        lane = _text("lane", options.get("lane")) or LANE_DEFAULT
        item: wire.PushItem = {
            "queue": self.name,
            "partition": lane,
            "transactionId": options.get("dedup_id") or new_id(),
            "payload": data,
        }
        producer = self._client._producer(LaneProducer, self.name)
        return await producer.submit(_json.encode(item), lane, _tracing.traceparent())

    async def work(
        self, handler: AsyncHandler, *, group: str, start: Start = "oldest", **options: Unpack[WorkerOptions]
    ) -> None:
        """Runs a worker until SIGTERM or SIGINT."""
        await _work(self.worker(handler, group=group, start=start, **options))

    def worker(
        self, handler: AsyncHandler, *, group: str, start: Start = "oldest", **options: Unpack[WorkerOptions]
    ) -> AsyncWorker:
        """A worker in the consumer group `group`. `start` applies only if that group is new."""
        source = LaneSource(self._transport, self.name, group, start)
        return self._client._worker(source, start_as_task(handler), options)

    async def create(self, **settings: Unpack[LaneQueueSettings]) -> None:
        """Creates the queue, or changes the given settings of an existing one."""
        _check_names(settings, LaneQueueSettings)
        options = {
            "retryLimit": settings.get("retry_limit"),
            "dedupWindowSeconds": _durations.whole_seconds(settings.get("dedup_window")),
            "completedRetentionSeconds": _durations.whole_seconds(settings.get("completed_retention")),
            "retentionEnabled": True if "completed_retention" in settings else None,
        }
        given = {name: value for name, value in options.items() if value is not None}
        body = {"queue": self.name, "mode": "merge", "options": given}
        await self._transport.call("POST", "/api/v1/configure", body)
        controls = _json.given(
            leaseExpiryLimit=settings.get("lease_expiry_limit"), onExhausted=settings.get("on_exhausted")
        )
        if "retry_delay" in settings:
            controls["retryBackoffMs"] = math.ceil(_durations.seconds(settings["retry_delay"]) * 1000)
        if controls:
            await self._transport.call("PATCH", f"{self._path()}/controls", controls)

    async def info(self) -> dict[str, Any]:
        """The broker's description of the queue, with its lanes and counts."""
        return dict(await self._transport.call("GET", self._path()))

    async def dead_letters(self, limit: int = 100) -> list[FailedMessage]:
        """The newest dead letters of all groups."""
        return await _dead_letters.find(self._transport, "lane", self.name, None, limit)

    async def replay(self, id: str | None = None, *, only_failed_group: bool = False) -> int:
        """Appends one dead letter, or all, to its lane again. Returns how many."""
        return await _dead_letters.replay(self._transport, "lane", self.name, id, only_failed_group)

    async def rate(self, group: str) -> Rate | None:
        """The consumer group's rate, in messages."""
        rate = (await self._transport.call("GET", self._rate_path(group)))["rate"]
        return Rate(rate["count"], rate["per"]) if rate else None

    async def set_rate(self, group: str, rate: Rate | None) -> None:
        """Limits all workers of a consumer group together. `None` removes the limit."""
        method = "DELETE" if rate is None else "PUT"
        await self._transport.call(method, self._rate_path(group), _jobs.encode_rate(rate))

    def _rate_path(self, group: str) -> str:
        return f"/api/v1/consumer-groups/{escape(group)}/queues/{escape(self.name)}/rate"

    def _path(self) -> str:
        return f"/api/v1/resources/queues/{escape(self.name)}"


class AsyncMessageQueue:
    """Jobs that one pool of workers shares. The queue must be created first."""

    def __init__(self, client: AsyncClient, name: str) -> None:
        self.name, self._client, self._transport = name, client, client._transport
        self._path = f"/v1/queues/{escape(name)}"

    async def send(self, data: object, **options: Unpack[MessageSendOptions]) -> Sent:
        """Stores a JSON value, and returns when it is durable. Concurrent sends share requests."""
        return await (await self.submit(data, **options))

    async def submit(self, data: object, **options: Unpack[MessageSendOptions]) -> asyncio.Future[Sent]:
        """Starts a send, and returns its future. It waits only while the client's buffer is full."""
        _check_names(options, MessageSendOptions)
        due = _jobs.due(options.get("delay"), options.get("deliver_at"))
        item: wire.SendMessage = {"body": _json.dumps(data)}
        if (group := _text("group", options.get("group"))) is not None:
            item["groupId"] = group
        if (dedup_id := options.get("dedup_id")) is not None:
            item["dedupId"] = dedup_id
        if (priority := options.get("priority")) is not None:
            item["priority"] = priority
        if (unique_key := _text("unique_key", options.get("unique_key"))) is not None:
            item["uniqueKey"] = unique_key
        if (on_duplicate := options.get("on_duplicate")) is not None:
            item["onDuplicate"] = on_duplicate
        if (ttl := options.get("ttl")) is not None:
            item["ttl"] = math.ceil(_durations.seconds(ttl))
        if attributes := _tracing.add_to(options.get("attributes")):
            item["attributes"] = attributes
        # Sends with one unique key stay in order, so that the last one replaces the others.
        lane = unique_key or group
        return await self._client._producer(MessageProducer, self.name).submit(
            _json.encode({**item, **due}), lane, None
        )

    async def cancel(self, id: str) -> bool:
        """Deletes a waiting message. False if it is gone. One that a worker holds fails with `in_flight`."""
        try:
            await self._transport.call("DELETE", f"{self._path}/messages/{escape(id)}", is_idempotent=False)
        except NotFoundError as error:
            if error.code != "message_not_found":
                raise
            return False
        return True

    async def reschedule(
        self, id: str, *, delay: float | timedelta | None = None, deliver_at: datetime | None = None
    ) -> str:
        """Moves a waiting message to another time, and returns that in RFC 3339."""
        # The message may be delivered between two attempts.
        path, body = f"{self._path}/messages/{escape(id)}", _jobs.due(delay, deliver_at)
        return str((await self._transport.call("PATCH", path, body, is_idempotent=False))["deliverAt"])

    async def work(self, handler: AsyncHandler, **options: Unpack[WorkerOptions]) -> None:
        """Runs a worker until SIGTERM or SIGINT."""
        await _work(self.worker(handler, **options))

    def worker(self, handler: AsyncHandler, **options: Unpack[WorkerOptions]) -> AsyncWorker:
        """A worker that the caller runs and stops."""
        return self._client._worker(
            MessageSource(self._transport, self.name), start_as_task(handler), options
        )

    async def create(self, **settings: Unpack[MessageQueueSettings]) -> None:
        """Creates the queue, or changes the given settings of an existing one."""
        _check_names(settings, MessageQueueSettings)
        body: wire.QueueRequest = {}
        if "retention" in settings:
            body["retention"] = _durations.whole_seconds(settings["retention"])
        if "content_based_deduplication" in settings:
            body["contentBasedDeduplication"] = settings["content_based_deduplication"]
        if "retry_delay" in settings:
            body["retry"] = {
                "delay": _durations.whole_seconds(settings["retry_delay"]),
                "backoff": "exponential",
            }
        if "limits" in settings:
            body["limits"] = None if (limits := settings["limits"]) is None else _jobs.encode_limits(limits)
        if "on_exhausted" in settings:
            body["onExhausted"] = settings["on_exhausted"]
        if "dead_letter_on_expiry" in settings:
            body["deadLetterOnExpiry"] = settings["dead_letter_on_expiry"]
        if "encryption_enabled" in settings:
            body["encryptionEnabled"] = settings["encryption_enabled"]
        if "max_receives" in settings and "dead_letter_queue" not in settings:
            raise ValueError("max_receives needs dead_letter_queue")
        if settings.get("dead_letter_on_expiry") and "dead_letter_queue" not in settings:
            raise ValueError("dead_letter_on_expiry needs dead_letter_queue")
        try:
            existing = await self.info()
        except NotFoundError:
            existing = {}
        fifo = bool(settings.get("fifo", existing.get("type") == "fifo"))
        if existing:
            _check_fifo(existing, fifo)
        if "dead_letter_queue" in settings:
            dead = settings["dead_letter_queue"]
            # A dead letter keeps its age, so its queue gets the longest retention.
            await self._client.message_queue(dead)._create_or_match(fifo, {"retention": _RETENTION_MAX})
            receives = redrive["maxReceiveCount"] if (redrive := existing.get("redrive")) else 5
            receives = settings.get("max_receives", receives)
            body["redrive"] = {"deadLetterQueue": f"name:{dead}", "maxReceiveCount": receives}
        if not await self._create_or_match(fifo, body) and body:
            await self._transport.call("PATCH", self._path, body)

    async def _create_or_match(self, fifo: bool, settings: wire.QueueRequest) -> bool:
        """Returns false if a queue of this type exists with other settings."""
        new: wire.QueueRequest = {"name": self.name, "type": "fifo" if fifo else "standard"}
        try:
            await self._transport.call("POST", "/v1/queues", new | settings)
            return True
        except LanewayError as error:
            if error.code != "queue_exists":
                raise
        _check_fifo(await self.info(), fifo)
        return False

    async def info(self) -> dict[str, Any]:
        """The broker's description of the queue, with its settings and `approximate` counts."""
        return dict(await self._transport.call("GET", self._path))

    async def dead_letters(self, limit: int = 100) -> list[FailedMessage]:
        """This queue's newest messages in its dead-letter queue, or if it has none, those in itself."""
        if not (redrive := (await self.info())["redrive"]):
            return await _dead_letters.find(self._transport, "message", self.name, None, limit)
        dead = await self._client.message_queue(redrive["deadLetterQueue"]).info()
        return await _dead_letters.find(self._transport, "message", dead["name"], self.name, limit)

    async def replay(self, id: str | None = None) -> int:
        """Returns one dead letter, or all, to the queue that it failed in. Returns how many."""
        return await _dead_letters.replay(self._transport, "message", self.name, id, False)


async def _work(worker: AsyncWorker) -> None:
    loop = asyncio.get_running_loop()
    with stop_on_signals(lambda: loop.call_soon_threadsafe(worker.stop)):
        await worker.run()


def _check_fifo(info: Mapping[str, Any], fifo: bool) -> None:
    if (info["type"] == "fifo") != fifo:
        text = f"the queue {info['name']!r} exists with fifo={not fifo}, which cannot change"
        raise LanewayError(text, "queue_exists")


def _check_names(given: Mapping[str, object], known: type) -> None:
    for name in given:
        if name not in known.__annotations__:
            raise TypeError(f"unexpected keyword argument {name!r}")


def _text(name: str, value: str | None) -> str | None:
    # The broker takes 42 and "42" for one lane, whose order the producer would then not keep.
    if value is not None and not isinstance(value, str):
        raise TypeError(f"{name} must be a string")
    return value
