"""Acks and pushes on lane queues that apply together or not at all."""

from __future__ import annotations

import asyncio
from time import monotonic
from types import TracebackType

from . import _errors, _json, _tracing
from . import _wire as wire
from ._errors import LanewayError, TransactionError
from ._message import Message
from ._sources import popped
from ._transport import Transport, backoff, new_id

LANE_DEFAULT = "Default"


class Operations:
    """What the blocking and the asyncio transaction share."""

    def __init__(self) -> None:
        self._operations: list[bytes] = []
        self._acked: list[Message] = []
        self._has_own_dedup_ids = False
        self._is_over = False

    def ack(self, message: Message) -> None:
        """Acknowledges the message of a running handler. Its worker then does not settle it again."""
        item = popped(message)
        self._add(
            {
                "type": "ack",
                "transactionId": item["transactionId"],
                "partitionId": item["partitionId"],
                "leaseId": item["leaseId"],
                "consumerGroup": item["consumerGroup"],
            }
        )
        self._acked.append(message)
        message._awaits_commit = True

    def send(self, queue: str, data: object, *, lane: str | None = None, dedup_id: str | None = None) -> None:
        """Pushes to the lane queue of this name."""
        self._add(
            {
                "type": "push",
                "queue": queue,
                "partition": lane or LANE_DEFAULT,
                "transactionId": dedup_id or new_id(),
                "payload": data,
            }
        )
        self._has_own_dedup_ids |= bool(dedup_id)

    def _add(self, operation: wire.TransactionOperation) -> None:
        self._check_open()
        self._operations.append(_json.encode(operation))

    def _check_open(self) -> None:
        if self._is_over:
            raise RuntimeError("the transaction is over")

    def _end(self) -> None:
        self._is_over = True
        for message in self._acked:
            message._awaits_commit = False

    async def _commit(self, transport: Transport) -> None:
        self._check_open()
        self._end()
        if not self._operations:
            return
        # Marked first: the commit can end the lease, which the worker must not take for a loss.
        marked = [message for message in self._acked if not message._is_in_transaction]
        for message in marked:
            message._is_in_transaction = True
        try:
            await self._post(transport)
        except BaseException:
            for message in marked:
                message._is_in_transaction = False
            raise

    async def _post(self, transport: Transport) -> None:
        body = b'{"operations":[%b]}' % b",".join(self._operations)
        headers = {"traceparent": traceparent} if (traceparent := _tracing.traceparent()) else None
        deadline = monotonic() + transport.settings.delivery_timeout
        failures, may_have_committed = 0, False
        while True:
            try:
                response: wire.TransactionResponse = await transport.request(
                    "POST",
                    "/api/v1/transaction",
                    body,
                    headers=headers,
                    seconds=transport.settings.attempt_timeout,
                )
                if response["success"]:
                    return
                code = response.get("reason") or "unknown"
                if code == "duplicate" and may_have_committed and not self._has_own_dedup_ids:
                    # Only an earlier attempt can have stored these ids.
                    return
                raise TransactionError(response.get("error") or "rolled back", code)
            except LanewayError as error:
                may_have_committed |= _errors.may_have_applied(error)
                if not error.retryable or monotonic() >= deadline:
                    if may_have_committed:
                        raise _errors.outcome_unknown("the transaction may have committed", error) from None
                    raise
            failures += 1
            await asyncio.sleep(backoff(failures))


class AsyncTransaction(Operations):
    """Commits at the end of an `async with` block, unless that raises."""

    def __init__(self, transport: Transport) -> None:
        super().__init__()
        self._transport = transport

    async def commit(self) -> None:
        """Raises `TransactionError` if nothing was applied, or `OutcomeUnknownError`."""
        await self._commit(self._transport)

    async def __aenter__(self) -> AsyncTransaction:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if kind is not None:
            self._end()
        elif not self._is_over:
            await self.commit()
