"""Coalesces sends into requests, and retries those without storing anything twice.

A lane is in at most one request at a time, retries included, so its order survives any failover. A retry
repeats the same bytes under the same request id, which the broker recognizes.

A job whose sender awaits its result can make its first attempt at the route that also waits for its end. The
broker makes the same message of it there, so every later attempt is that of an ordinary send.
"""

from __future__ import annotations

import asyncio
import contextvars
import threading
from abc import ABC, abstractmethod
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from time import monotonic
from typing import TYPE_CHECKING, Any

from . import _errors
from ._errors import InvalidRequestError, LanewayError, UnavailableError
from ._message import Sent
from ._transport import Retries, Transport, closed, escape
from ._transport.blocking import BlockingTransport
from ._transport.nodes import Node
from ._transport.routing import Router
from ._transport.sticky import Sticky, send_headers

if TYPE_CHECKING:
    from . import _views as views
    from . import _wire as wire

BUFFER_MESSAGES_MAX = 10_000
BUFFER_BYTES_MAX = 32 << 20
# A larger message travels alone. With its framing, a request stays below nginx's default limit of 1 MiB.
_REQUEST_BYTES_MAX = 1_000_000

# Per queue and node. Few first attempts make sends coalesce. Requests that are being retried count only
# towards the second limit, so that a partition that is down does not stop the others.
_FIRST_ATTEMPTS_MAX = 2
_REQUESTS_MAX = 32
# While first attempts are slow and hold few messages, more of them start, at this interval.
_LIGHT_ATTEMPTS_MAX = 8
_LIGHT_MESSAGES = 32
_LIGHT_INTERVAL = 0.005

# A proxy may refuse a larger message before it has read all of it, which only aiohttp notices.
_DIRECT_BYTES_MAX = 64 << 10
# The loop waits no longer for a caller's own attempt: a signal handler there may be waiting for the loop.
_DIRECT_SECONDS_MAX = 1.0

# Until a send's response, the job's id is unknown and `close` must wait. So a longer wait is left to polls.
SEND_WAIT_SECONDS = 1
# Each has a request to itself. Further ones share requests, like any send.
_WAITING_SENDS_MAX = 8

_Results = Sequence[Sent | LanewayError]


@dataclass(frozen=True, slots=True)
class Awaited(Sent):
    """A job whose send has also waited for it. `status` is its record, if the broker could read that."""

    status: views.Job | None = None


class Buffer:
    """Bounds the sends of one client that have no result yet."""

    def __init__(self) -> None:
        self._messages = self._bytes = 0
        self._is_closed = False
        self.allows_direct = True
        # The lock is fair, so sends that wait for room keep their order.
        self._turn = asyncio.Lock()
        self._freed = asyncio.Event()

    async def reserve(self, size: int) -> None:
        async with self._turn:
            if self._is_closed:
                raise closed()
            while self._messages >= BUFFER_MESSAGES_MAX or (
                self._messages and self._bytes + size > BUFFER_BYTES_MAX
            ):
                await self._wait()
            self.add(size)

    def add(self, size: int) -> None:
        self._messages += 1
        self._bytes += size

    def free(self, size: int) -> None:
        self._messages -= 1
        self._bytes -= size
        self._freed.set()

    async def close(self) -> None:
        """Waits for the results of all earlier sends, and rejects later ones."""
        async with self._turn:
            self._is_closed = True
            while self._messages:
                await self._wait()

    async def _wait(self) -> None:
        self._freed.clear()
        await self._freed.wait()


@dataclass(slots=True, eq=False)
class _Send:
    item: bytes
    lane: str | None
    traceparent: str | None
    deadline: float
    future: asyncio.Future[Sent] | Future[Sent]
    is_finished: bool = False
    may_be_stored: bool = False


@dataclass(slots=True)
class _Request:
    sends: list[_Send]
    retries: Retries
    # The first attempt chooses it.
    id: str = ""
    direct: _Direct | None = None
    may_create_queue: bool = True
    # The body of a first attempt that also waits for its job.
    waiting: bytes | None = None


@dataclass
class _Direct:
    """A send whose caller makes the first attempt in its own thread. It needs futures only if adopted."""

    item: bytes
    lane: str | None
    traceparent: str | None
    deadline: float
    node: Node
    request_id: str
    send: _Send = field(init=False)
    # Its result is `None` if nothing was applied.
    outcome: Future[_Results | LanewayError | None] = field(init=False)
    is_shared: bool = False

    def share(self) -> None:
        """Called under the producer's lock."""
        if not self.is_shared:
            self.send = _Send(self.item, self.lane, self.traceparent, self.deadline, Future())
            self.outcome = Future()
            self.is_shared = True


@dataclass(slots=True)
class _Destination:
    # Lanes that have sends and are in no request. `None` stands for the messages without an order.
    ready: deque[str | None] = field(default_factory=deque)
    first_attempts: int = 0
    # Those of the first attempts.
    messages: int = 0
    requests: int = 0
    started_at: float = 0.0
    timer: asyncio.TimerHandle | None = None


class Producer(ABC):
    """The sends to one queue."""

    # `None` for a topic, which has no leader.
    _kind: str | None
    _messages_max: int

    def __init__(
        self, transport: Transport, buffer: Buffer, queue: str, sticky: Sticky | None = None
    ) -> None:
        self._transport, self._buffer, self._queue = transport, buffer, queue
        self.router = Router(transport, self._kind, queue)
        # Set once the client uses the queue for jobs.
        self.create_queue: Callable[[], Awaitable[object]] | None = None
        # The context of its requests, if it has only one sender.
        self.context: contextvars.Context | None = None
        self._sticky = sticky or Sticky(transport.nodes)
        # Has an entry for each lane that is ready or in a request.
        self._lanes: dict[str | None, deque[_Send]] = {}
        self._destinations: defaultdict[Node | None, _Destination] = defaultdict(_Destination)
        self._tasks: set[asyncio.Task[None]] = set()
        # Requests that wait for their jobs must not use up the first attempts of other sends.
        self._waiting = _Destination()
        self._is_flush_scheduled = False
        self._direct: _Direct | None = None
        # A direct send begins only while there is no other, and later ones of its lane queue up behind it.
        self._lock = threading.RLock()

    async def submit(
        self, item: bytes, lane: str | None, traceparent: str | None, waiting: bytes | None = None
    ) -> asyncio.Future[Sent]:
        """`waiting` is the item as a request that also waits for its job. The result may be `Awaited`."""
        self._transport.check_usable()
        await self._buffer.reserve(len(item))
        deadline = monotonic() + self._transport.settings.delivery_timeout
        future: asyncio.Future[Sent] = asyncio.get_running_loop().create_future()
        send = _Send(item, lane, traceparent, deadline, future)
        if waiting and self._may_wait(item, lane) and self._waiting.requests < _WAITING_SENDS_MAX:
            send.deadline += SEND_WAIT_SECONDS
            request = self._request([send])
            request.waiting = waiting
            contextvars.Context().run(self._start, None, request)
            return future
        with self._lock:
            if lane is not None and self._direct and self._direct.lane == lane:
                self.adopt()
            if lane in self._lanes:
                self._lanes[lane].append(send)
            else:
                self._lanes[lane] = deque([send])
                self._make_ready(lane)
        return future

    def _may_wait(self, item: bytes, lane: str | None) -> bool:
        # The wait would hold up the later sends of a lane, and a test runs the job only after its send.
        return lane is None and len(item) <= _DIRECT_BYTES_MAX and not self._transport.stand_in

    def send_here(
        self, item: bytes, lane: str | None, traceparent: str | None, waiting: bytes | None = None
    ) -> Sent | None:
        """Blocks the caller's thread. `None` if it must `submit` instead, as when it can share a request."""
        transport = self._transport
        if self._is_busy or len(item) > _DIRECT_BYTES_MAX or (lane is not None and self.router.is_due):
            return None
        node = transport.nodes.pick(self.router.leader(lane) or self._sticky.node)
        if not isinstance(transport, BlockingTransport) or not transport.can_skip_loop(node):
            return None
        deadline = monotonic() + transport.settings.delivery_timeout
        direct = _Direct(item, lane, traceparent, deadline, node, self._sticky.new_key(node))
        outcome: _Results | LanewayError | None = None
        response = None
        try:
            with self._lock:
                if self._is_busy:
                    return None
                self._direct = direct
            if waiting and self._may_wait(item, lane):
                direct.deadline += SEND_WAIT_SECONDS
                path, headers = self._waiting_target(direct.request_id)
                with _unless_rejected():
                    response = transport.request_here(path, waiting, headers, SEND_WAIT_SECONDS, node=node)
                outcome = None if response is None else _decode_awaited(response)
            else:
                path, body, headers = self._encode(item, direct.request_id, traceparent)
                response = transport.request_here(path, body, headers, node=node)
                outcome = None if response is None else self._decode(node, response)
            if outcome and isinstance(sent := outcome[0], Sent):
                with self._lock:
                    if self._direct is direct:
                        self._direct = None
                return sent
        except LanewayError as error:
            outcome = error
        except BaseException as error:
            # After an alarm or `KeyboardInterrupt` the send goes on, at another node in case this one hangs.
            outcome = UnavailableError("no valid response", "connection", None, True)
            transport.nodes.demote(node)
            # The retry reports a response of another server.
            if response is None or not isinstance(error, (AttributeError, LookupError, TypeError)):
                raise
        finally:
            with self._lock:
                if self._direct is direct:
                    direct.share()
                    transport.loop.call_soon_threadsafe(self.adopt, context=contextvars.Context())
            if direct.is_shared:
                direct.outcome.set_result(outcome)
        return direct.send.future.result()

    @property
    def _is_busy(self) -> bool:
        return bool(self._direct or self._lanes or self._tasks or not self._buffer.allows_direct)

    def adopt(self) -> None:
        """Makes the direct send an ordinary request, which holds its lane and is retried."""
        with self._lock:
            direct, self._direct = self._direct, None
            if direct:
                direct.share()
                self._buffer.add(len(direct.send.item))
                if direct.send.lane is not None:
                    self._lanes[direct.send.lane] = deque()
                request = self._request([direct.send])
                request.id, request.direct = direct.request_id, direct
                self._start(direct.node, request)

    @abstractmethod
    def _encode(self, items: bytes, id: str, traceparent: str | None) -> tuple[str, bytes, dict[str, str]]:
        """A request's path, body and headers."""

    @abstractmethod
    def _decode(self, node: Node, response: Any) -> _Results:
        """A result for each item."""

    def _waiting_target(self, id: str) -> tuple[str, dict[str, str]]:
        return f"/v1/queues/{escape(self._queue)}/jobs", {"Idempotency-Key": id}

    async def _post(self, node: Node, request: _Request) -> _Results:
        direct, request.direct = request.direct, None
        if direct:
            await asyncio.wait([asyncio.wrap_future(direct.outcome)], timeout=_DIRECT_SECONDS_MAX)
            if not direct.outcome.done():
                direct.send.may_be_stored = True
            elif isinstance(outcome := direct.outcome.result(), LanewayError):
                raise outcome
            elif outcome:
                return outcome
        seconds = self._transport.settings.attempt_timeout
        waiting, request.waiting = request.waiting, None
        if waiting:
            (path, headers), wait = self._waiting_target(request.id), SEND_WAIT_SECONDS
            with _unless_rejected():
                response = await self._transport.request(
                    "POST", path, waiting, node=node, headers=headers, seconds=seconds + wait, wait=wait
                )
                return _decode_awaited(response)
        items = b",".join([send.item for send in request.sends])
        path, body, headers = self._encode(items, request.id, request.sends[0].traceparent)
        response = await self._transport.request(
            "POST", path, body, node=node, headers=headers, seconds=seconds
        )
        return self._decode(node, response)

    def _make_ready(self, lane: str | None) -> None:
        if self._lanes[lane]:
            self._destinations[self.router.leader(lane)].ready.append(lane)
            self._schedule_flush()
        else:
            del self._lanes[lane]

    def _schedule_flush(self) -> None:
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            # In an empty context, an instrumented aiohttp cannot give one sender's trace to a whole request.
            asyncio.get_running_loop().call_soon(self._flush, context=self.context or contextvars.Context())

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        for node, destination in list(self._destinations.items()):
            while destination.ready and destination.requests < _REQUESTS_MAX and self._is_due(destination):
                self._start(node, self._request(self._take(destination.ready)))

    def _start(self, node: Node | None, request: _Request) -> None:
        destination = self._waiting if request.waiting else self._destinations[node]
        destination.first_attempts += 1
        destination.messages += len(request.sends)
        destination.requests += 1
        destination.started_at = monotonic()
        task = asyncio.create_task(self._run(node, destination, request))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _is_due(self, destination: _Destination) -> bool:
        """Whether a request may start. If only the interval prevents that, it schedules a flush."""
        if destination.timer:
            destination.timer.cancel()
        if destination.first_attempts < _FIRST_ATTEMPTS_MAX:
            return True
        if destination.first_attempts >= _LIGHT_ATTEMPTS_MAX or destination.messages >= _LIGHT_MESSAGES:
            return False
        left = destination.started_at + _LIGHT_INTERVAL - monotonic()
        if left > 0:
            destination.timer = asyncio.get_running_loop().call_later(left, self._schedule_flush)
        return left <= 0

    def _take(self, ready: deque[str | None]) -> list[_Send]:
        """Fills a request. It has one `traceparent` header, so sends of different traces cannot share it."""
        sends: list[_Send] = []
        size = 0

        def fits(send: _Send) -> bool:
            return not sends or (
                len(sends) < self._messages_max
                and size + len(send.item) <= _REQUEST_BYTES_MAX
                and send.traceparent == sends[0].traceparent
            )

        while ready and fits(self._lanes[ready[0]][0]):
            lane = ready.popleft()
            waiting = self._lanes[lane]
            while waiting and fits(waiting[0]):
                size += len(waiting[0].item)
                sends.append(waiting.popleft())
            if lane is None:
                self._make_ready(lane)
        return sends

    async def _run(self, node: Node | None, destination: _Destination, request: _Request) -> None:
        sends = request.sends
        lanes = dict.fromkeys(send.lane for send in sends if send.lane is not None)
        if lanes:
            self.router.refresh_if_due()
        try:
            try:
                await self._attempt(node or self._sticky.node, request)
            finally:
                destination.first_attempts -= 1
                destination.messages -= len(sends)
                self._schedule_flush()
            await self._retry(request)
        except Exception as error:
            # Such as a response of another server. No sender may be left waiting.
            for send in sends:
                send.may_be_stored = True
                self._finish(send, LanewayError(f"unexpected response: {error!r}"))
        finally:
            destination.requests -= 1
            for lane in lanes:
                self._make_ready(lane)
            self._schedule_flush()

    def _request(self, sends: list[_Send]) -> _Request:
        return _Request(sends, Retries(self._transport.nodes, max(send.deadline for send in sends)))

    async def _retry(self, request: _Request) -> None:
        while not all(send.is_finished for send in request.sends):
            self.router.refresh_soon()
            await request.retries.pause()
            await self._attempt(None, request)

    async def _attempt(self, preferred: Node | None, request: _Request) -> None:
        sends = request.sends
        node = self._transport.nodes.pick(preferred)
        if (direct := request.direct) and direct.outcome.done() and direct.outcome.result():
            node = direct.node
        request.id = request.id or self._sticky.new_key(node)
        try:
            results = await self._post(node, request)
        except LanewayError as error:
            self._sticky.on_failure()
            if error.status == 400 or error.code == "name_too_long":
                # Every node rejects these bytes, so no earlier attempt has stored them.
                for send in sends:
                    send.may_be_stored = False
            if await self._creates_queue(request, error):
                return await self._attempt(preferred, request)
            can_split = len(sends) > 1 and not any(send.is_finished or send.may_be_stored for send in sends)
            # A full queue rejects every half, which would go on long after the deadline.
            is_at_quota = error.code == "limit_reached" and any(monotonic() < s.deadline for s in sends)
            if can_split and (
                isinstance(error, InvalidRequestError) or error.code == "conflict" or is_at_quota
            ):
                # One message that is invalid, over a quota or above the feature level makes the broker reject
                # all. Halving finds it and keeps the order.
                for half in (sends[: len(sends) // 2], sends[len(sends) // 2 :]):
                    part = self._request(half)
                    await self._attempt(preferred, part)
                    await self._retry(part)
                return
            results = [error] * len(sends)
        errors = [
            result
            for send, result in zip(sends, results, strict=True)
            if isinstance(result, LanewayError) and not send.is_finished
        ]
        if any(map(_errors.is_disk_full, errors)):
            self._transport.nodes.mark_down(node)
        is_repeated = any(map(request.retries.allow, errors))
        for send, result in zip(sends, results, strict=True):
            if isinstance(result, LanewayError) and (result.retryable or _errors.is_disk_full(result)):
                send.may_be_stored |= _errors.may_have_applied(result)
                if is_repeated:
                    continue
            self._finish(send, result)

    async def _creates_queue(self, request: _Request, error: LanewayError) -> bool:
        """An earlier attempt may yet reach the new queue, so the caller cannot send again under a new id."""
        is_needed = _errors.is_missing_queue(error) and any(send.may_be_stored for send in request.sends)
        if not (is_needed and self.create_queue and request.may_create_queue):
            return False
        request.may_create_queue = False
        with suppress(LanewayError):
            await self.create_queue()
        return True

    def _finish(self, send: _Send, result: Sent | LanewayError) -> None:
        if send.is_finished:
            return
        send.is_finished = True
        self._buffer.free(len(send.item))
        if send.future.cancelled():
            return
        if isinstance(result, Sent):
            send.future.set_result(result)
        elif send.may_be_stored:
            what = "the message may have been stored"
            if send.lane is not None:
                what += ", possibly after later messages of its lane"
            send.future.set_exception(_errors.outcome_unknown(what, result))
        else:
            send.future.set_exception(result)


@contextmanager
def _unless_rejected() -> Iterator[None]:
    """Leaves a rejected job to an ordinary attempt, whose errors are those of any send."""
    try:
        yield
    except LanewayError as error:
        if _errors.is_worth_retrying(error):
            raise


def _decode_awaited(response: Any) -> _Results:
    return [Awaited(response["id"], response["duplicate"], response["id"], response.get("job"))]


class LaneProducer(Producer):
    _kind = "lane"
    _messages_max = 1000

    def _encode(self, items: bytes, id: str, traceparent: str | None) -> tuple[str, bytes, dict[str, str]]:
        # The items' transaction ids protect a retry too, but not in a queue whose dedup window is 0.
        headers = {"x-laneway-request-id": id}
        if traceparent:
            headers["traceparent"] = traceparent
        return "/api/v1/push", b'{"items":[%b]}' % items, headers

    def _decode(self, node: Node, response: list[wire.PushResult]) -> _Results:
        return [
            _errors.of_item(result.get("code") or "unknown", result.get("error") or "rejected")
            if result["status"] == "error"
            else Sent(result["message_id"], result["status"] == "duplicate")
            for result in response
        ]


class MessageProducer(Producer):
    _kind: str | None = "message"
    _collection = "queues"
    _messages_max = 100

    def _encode(self, items: bytes, id: str, traceparent: str | None) -> tuple[str, bytes, dict[str, str]]:
        # The key alone protects a retry. A generated `dedupId` would turn off deduplication by content.
        path = f"/v1/{self._collection}/{escape(self._queue)}/messages"
        return path, b'{"messages":[%b]}' % items, send_headers(id)

    def _decode(self, node: Node, response: wire.SendResponse) -> _Results:
        self._sticky.on_response(node, response.get("keyPrefix"), len(response["messages"]))
        return [
            _errors.of_detail(error)
            if (error := result.get("error"))
            else Sent(result["messageId"] or "", bool(result["duplicate"]), result.get("jobId"))
            for result in response["messages"]
        ]


class TopicProducer(MessageProducer):
    _kind = None
    _collection = "topics"
