"""Acks, sends, KV writes and timers that apply together or not at all."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta
from time import monotonic
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast, overload

from . import _errors, _json, _kv, _middleware, _timers, _tracing
from ._errors import ConditionError, LanewayError, TransactionError
from ._jobs import queues as job_queues
from ._jobs.calls import JobCall
from ._jobs.handles import AsyncJobHandle
from ._kv import Expiry, IncrOptions, PutOptions
from ._locks import BasePermit
from ._message import Message
from ._send import (
    BaseLaneQueue,
    BaseMessageQueue,
    LaneSendOptions,
    MessageSendOptions,
    lane_text,
    message_item,
    push_item,
)
from ._transport import Retries, Transport, new_id

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from . import _wire as wire
    from ._async import AsyncClient

H = TypeVar("H")

_ONLY_FOR_MESSAGE_QUEUES = MessageSendOptions.__annotations__.keys() - LaneSendOptions.__annotations__
# How often a commit is sent again because a renewal has overtaken its guard.
_GUARD_RETRIES_MAX = 3
_NO_DATA: Any = object()


class Operations(Generic[H]):
    """What the blocking and the asyncio transaction share. `H` is a job's handle."""

    def __init__(self) -> None:
        self._operations: list[bytes] = []
        self._guards: list[BasePermit] = []
        self._writes: list[bytes] = []
        self._timers: list[bytes] = []
        self._acked: list[Message] = []
        self._job_queues: set[str] = set()
        self._has_own_dedup_ids = self._has_unique_keys = False
        self._is_over = False

    def ack(self, message: Message) -> None:
        """Acknowledges the message of a running handler. Its worker then does not settle it again."""
        if message._receipt:
            self._add({"type": "ackMessage", "queue": message.queue, "receipt": message._receipt})
        elif item := message._popped:
            self._add(
                {
                    "type": "ack",
                    "transactionId": item["transactionId"],
                    "partitionId": item["partitionId"],
                    "leaseId": item["leaseId"],
                    "consumerGroup": item["consumerGroup"],
                }
            )
        else:
            raise ValueError("a transaction can acknowledge only a message that a worker has delivered")
        self._acked.append(message)
        message._attempt.awaits_commit = True

    @overload
    def send(self, call: JobCall, /) -> H: ...

    @overload
    def send(self, queue: str | BaseLaneQueue, data: object, **options: Unpack[LaneSendOptions]) -> None: ...

    @overload
    def send(self, queue: BaseMessageQueue, data: object, **options: Unpack[MessageSendOptions]) -> None: ...

    def send(
        self, queue: str | BaseLaneQueue | BaseMessageQueue | JobCall, data: object = _NO_DATA, **options: Any
    ) -> H | None:
        """Sends to a queue, with the options of its own `send`.

        For a job's `call` it returns the handle, or `None` if the call has a `unique_key` or `dedup_id`.
        A name takes `lane` and `dedup_id`. If only a message queue has it, `lane` is the message's group.
        """
        if isinstance(queue, JobCall):
            if data is not _NO_DATA or options:
                raise TypeError("a call takes its options from the job's options(...)")
            return self._send_job(queue)
        if data is _NO_DATA:
            raise TypeError("data is missing")
        if isinstance(queue, BaseMessageQueue):
            self._send_message(queue.name, message_item(data, cast(MessageSendOptions, options)))
        elif isinstance(name := queue.name if isinstance(queue, BaseLaneQueue) else queue, str):
            if extra := sorted(options.keys() & _ONLY_FOR_MESSAGE_QUEUES):
                raise TypeError(f"{extra[0]!r} needs a message queue: pass client.message_queue({name!r})")
            lane = lane_text(options.get("lane"))
            item = push_item(name, data, cast(LaneSendOptions, {**options, "lane": lane}))
            self._add_to(self._operations, {"type": "push", **item})
        else:
            raise TypeError("a transaction can send only to a lane queue, a message queue or a name")
        self._has_own_dedup_ids |= bool(options.get("dedup_id"))
        return None

    def _send_message(self, queue: str, message: wire.SendMessage) -> None:
        if "uniqueKey" not in message and "jobId" not in message:
            message.setdefault("dedupId", new_id())
        self._add({"type": "sendMessage", "queue": queue, "message": message})
        self._has_unique_keys |= "uniqueKey" in message

    def _send_job(self, call: JobCall) -> H | None:
        item = call._item_with_id()
        self._send_message(call.queue, cast("wire.SendMessage", item))
        self._job_queues.add(call.queue)
        self._has_own_dedup_ids |= bool(call.options.get("dedup_id"))
        if "jobId" not in item:
            return None
        return self._job_handle(item["jobId"], call._job._signature.result if call._job else None)

    def _job_handle(self, id: str, convert: Callable[[Any], Any] | None) -> H:
        raise NotImplementedError

    def _sends(self) -> Iterator[dict[str, Any]]:
        """Each send in its wire form, for middleware to change."""
        self._check_open()
        for index, text in enumerate(self._operations):
            if (operation := _json.decode(text))["type"] in ("push", "sendMessage"):
                yield operation
                self._operations[index] = _json.encode(operation)

    def kv_put(self, namespace: str, key: str, value: object, **options: Unpack[PutOptions]) -> None:
        """If the condition of this or another write fails, the commit raises `ConditionError`."""
        self._add_to(self._writes, _kv.write("put", namespace, key, options, value=value, required=True))

    def kv_put_if_absent(self, namespace: str, key: str, value: object, **options: Unpack[Expiry]) -> None:
        self.kv_put(namespace, key, value, expect=0, **options)

    def kv_delete(self, namespace: str, key: str, *, expect: int | None = None) -> None:
        """Without `expect`, the key may be missing."""
        delete = _kv.write("delete", namespace, key, {}, expect=expect, required=expect is not None)
        self._add_to(self._writes, delete)

    def kv_incr(self, namespace: str, key: str, delta: float = 1, **options: Unpack[IncrOptions]) -> None:
        self._add_to(self._writes, _kv.write("incr", namespace, key, options, delta=delta, required=True))

    def guard(self, permit: BasePermit) -> None:
        """The commit raises `LockLostError` unless the permit is still held then."""
        self._check_open()
        self._guards.append(permit)

    def schedule(
        self, queue: str, key: str, data: object, *, delay: float | timedelta, lane: str | None = None
    ) -> None:
        self._add_to(self._timers, _timers.schedule(queue, key, data, delay, lane))

    def cancel_timer(self, queue: str, key: str) -> None:
        self._add_to(self._timers, _timers.cancel(queue, key))

    def _add(self, operation: wire.TransactionOperation) -> None:
        self._add_to(self._operations, operation)

    def _add_to(self, section: list[bytes], operation: object) -> None:
        self._check_open()
        section.append(_json.encode(operation))

    def _check_open(self) -> None:
        if self._is_over:
            raise RuntimeError("the transaction is over")

    def _end(self) -> None:
        self._is_over = True
        for message in self._acked:
            message._attempt.awaits_commit = False

    async def _commit(self, client: AsyncClient) -> None:
        self._check_open()
        self._end()
        if not (self._operations or self._guards or self._writes or self._timers):
            return
        # Marked first: the commit can end the lease, which the worker must not take for a loss.
        marked = [message for message in self._acked if not message._attempt.is_in_transaction]
        for message in marked:
            message._attempt.is_in_transaction = True
        try:
            await self._create_job_queues(client)
            await self._post(client._transport)
        except BaseException:
            for message in marked:
                message._attempt.is_in_transaction = False
            raise

    async def _create_job_queues(self, client: AsyncClient) -> None:
        """A transaction that misses a queue is only rolled back, so each is checked once before."""
        stand_in = client._transport.stand_in
        if stand_in and stand_in.is_in_memory:
            return
        # Each test may have another broker.
        known = set() if stand_in else client._job_queues
        for queue in self._job_queues - known:
            await job_queues.ensure(client._transport, queue)
            known.add(queue)

    async def _post(self, transport: Transport) -> None:
        headers = {"traceparent": traceparent} if (traceparent := _tracing.traceparent()) else None
        retries = Retries(transport.nodes, monotonic() + transport.settings.delivery_timeout)
        overtaken, may_have_committed = 0, False
        # The broker could apply KV writes, timers and sends without a dedup id twice.
        is_idempotent = not (self._writes or self._timers or self._has_unique_keys)
        while True:
            try:
                response: wire.TransactionResponse = await transport.request(
                    "POST",
                    "/api/v1/transaction",
                    self._body(),
                    headers=headers,
                    seconds=transport.settings.attempt_timeout,
                    is_idempotent=is_idempotent,
                )
                if response["success"]:
                    return
                code = response.get("reason") or "unknown"
                if code == "kv_precondition":
                    overtaken += 1
                    self._refresh_guard_or_raise(response, overtaken <= _GUARD_RETRIES_MAX)
                    continue
                if code == "duplicate" and may_have_committed and not self._has_own_dedup_ids:
                    # Only an earlier attempt can have stored these ids.
                    return
                raise TransactionError(response.get("error") or "rolled back", code)
            except LanewayError as error:
                may_have_committed |= _errors.may_have_applied(error)
                if (may_have_committed and not is_idempotent) or not retries.allow(error):
                    if may_have_committed:
                        raise _errors.outcome_unknown("the transaction may have committed", error) from None
                    raise
            await retries.pause()

    def _body(self) -> bytes:
        guards = [_json.encode(permit._guard | {"expect": permit.token}) for permit in self._guards]
        sections = {b"operations": self._operations, b"kv": guards + self._writes, b"timers": self._timers}
        members = (b'"%b":[%b]' % (name, b",".join(items)) for name, items in sections.items() if items)
        return b"{%b}" % b",".join(members)

    def _refresh_guard_or_raise(self, failed: wire.TransactionResponse, may_retry: bool) -> None:
        """Returns only if a guard has lost to a renewal of its own permit."""
        index, value = failed["failedIndex"] - len(self._operations), failed["value"]
        if index < len(self._guards):
            permit = self._guards[index]
            if permit._is_over or not isinstance(value, dict) or value.get("owner") != permit.owner:
                raise permit._lose()
            permit.token = max(permit.token, failed["version"])
            if may_retry:
                return
            raise TransactionError("renewals kept overtaking the transaction's guard", "kv_precondition")
        write = _json.decode(self._writes[index - len(self._guards)])
        text = f"the condition on key {write['key']!r} in {write['ns']!r} failed: {failed['kvReason']}"
        error = ConditionError(text, "kv_precondition")
        error.namespace, error.key, error.reason = write["ns"], write["key"], failed["kvReason"]
        error.value, error.version = value, failed["version"]
        raise error


class AsyncTransaction(Operations[AsyncJobHandle[Any]]):
    """Commits at the end of an `async with` block, unless that raises."""

    def __init__(self, client: AsyncClient) -> None:
        super().__init__()
        self._client = client

    def _job_handle(self, id: str, convert: Callable[[Any], Any] | None) -> AsyncJobHandle[Any]:
        return AsyncJobHandle(self._client._transport, id, False, convert)

    async def commit(self) -> None:
        """Raises `TransactionError` or `LockLostError` if nothing was applied, or `OutcomeUnknownError`."""
        await _middleware.prepare_async(self._client._middleware, self._sends())
        await self._commit(self._client)
        await self._client._transport.run_test_jobs()

    async def __aenter__(self) -> AsyncTransaction:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if kind is not None:
            self._end()
        elif not self._is_over:
            await self.commit()
