"""A worker's requests, for each kind of queue. Every method makes one attempt."""

from __future__ import annotations

import math
import os
import secrets
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, Protocol, cast
from urllib.parse import urlencode

from . import _errors, _json
from ._errors import LanewayError
from ._failures import ErrorDetails
from ._message import UNPARSED, Message
from ._receives import Receives
from ._transport import Transport, escape, in_halves, new_id

if TYPE_CHECKING:
    from . import _wire as wire

Verb = Literal["ack", "release", "nack", "dead-letter", "sleep"]
# For each item of a request, why it was rejected.
Rejections = Sequence[LanewayError | None]

# The broker's limit.
_LANES_PER_POP_MAX = 64

_WANT_HINTS = {"x-laneway-want-hints": "1"}
# For a broker before 0.4, which sends none. These are safe for every queue.
_NO_HINTS: wire.WorkerHints = {"mayPrefetch": False, "needsBackoff": False}

# An ack's error has no code. Any other text is from a partition that was unavailable while others were not.
_UNKNOWN_ID = "transaction is unresolvable"
_FINAL_ACK_ERRORS = (
    _UNKNOWN_ID,
    "partition not found",
    "partitionId is not",
    "dlq rejected",
)

_ACK_STATUS = {"ack": "completed", "release": "retry", "nack": "failed", "dead-letter": "dlq"}


@dataclass(slots=True, eq=False)
class Settlement:
    message: Message
    verb: Verb
    error: str | None = None
    delay: float | None = None
    details: ErrorDetails | None = None

    @property
    def has_result(self) -> bool:
        return self.verb == "ack" and bool(self.message._result)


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
    # The most messages or settlements in one request.
    batch_max: int
    # Whether one request can have several verbs.
    mixes_verbs: bool
    # Whether the broker can delay a retry.
    delays_retries: bool
    # From the last response with messages.
    hints: wire.WorkerHints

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
    ) -> tuple[Rejections, list[Message]]:
        """Settles, then receives up to `count` messages. Only without settlements can it `wait`.

        A long poll goes to the node at `offset` from the current one.
        """

    async def renew(self, messages: Sequence[Message], lease: int, seconds: float) -> Rejections:
        """Extends the lease of messages of one receive, in a request of at most `seconds`."""


def _identity(id: str, concurrency: int, **lanes: str) -> dict[str, str]:
    fields = {"id": id, "host": socket.gethostname(), "pid": os.getpid()}
    value = urlencode({**fields, "concurrency": concurrency, **lanes}, errors="replace")
    return {"x-laneway-worker": value}


class LaneSource:
    batch_max = 500
    mixes_verbs = True
    delays_retries = False
    hints = _NO_HINTS

    def __init__(self, transport: Transport, queue: str, group: str, start: str) -> None:
        if start not in ("oldest", "new"):
            raise ValueError('start must be "oldest" or "new"')
        if not group:
            raise ValueError("group must not be empty")
        self.queue, self._transport, self._group = queue, transport, group
        mode = "all" if start == "oldest" else "new"
        self._pop = f"/api/v1/pop/queue/{escape(queue)}?consumerGroup={escape(group)}&subscriptionMode={mode}"
        self._headers = _WANT_HINTS
        self._receives = Receives()
        self._id = secrets.token_hex(8)

    def identify(self, concurrency: int) -> None:
        # A renewal names only a lease.
        self._headers = _WANT_HINTS | _identity(self._id, concurrency, queue=self.queue, group=self._group)

    def is_retried_at_once(self) -> bool:
        return self.queue in self._transport.settings.retried_at_once

    async def exchange(
        self,
        settlements: Sequence[Settlement],
        count: int,
        lease: int,
        wait: int,
        one_per_group: bool,
        offset: int = 0,
    ) -> tuple[Rejections, list[Message]]:
        path = f"{self._pop}&batch={count}&partitions={min(count, _LANES_PER_POP_MAX)}&leaseSeconds={lease}"
        results: list[wire.AckResult] = []
        if settlements:
            acks: wire.AckBatchRequest = {
                "acknowledgments": [_ack(settlement) for settlement in settlements],
                "consumerGroup": self._group,
            }
            body = _json.encode(acks)
            if not count:
                path = "/api/v1/ack/batch"
                results = await self._transport.request("POST", path, body, headers=self._headers)
                return [_rejection(result) for result in results], []
            with self._receives.attempt() as ids:
                response = await self._transport.request("POST", path, body, headers=self._headers | ids)
            results, popped = response["acks"], response["messages"]
        else:
            seconds = wait + self._transport.settings.timeout
            path += f"&wait=true&timeout={wait * 1000}"
            with self._receives.attempt() as ids:
                response = await self._transport.request(
                    "GET",
                    path,
                    headers=self._headers | ids,
                    seconds=seconds,
                    is_poll=wait > 0,
                    node=self._transport.nodes.after_current(offset),
                )
            popped = response["messages"] if response else []
        if popped:
            self.hints = response.get("hints") or _NO_HINTS
        return [_rejection(result) for result in results], [self._message(item) for item in popped]

    async def renew(self, messages: Sequence[Message], lease: int, seconds: float) -> Rejections:
        body: wire.ExtendRequest = {"seconds": lease}
        path = f"/api/v1/lease/{escape(popped(messages[0])['leaseId'])}/extend"
        response: wire.ExtendResponse = await self._transport.request(
            "POST", path, _json.encode(body), headers=self._headers, seconds=seconds
        )
        if not response["renewed"]:
            return [LanewayError("the lease has ended", "lease_lost")] * len(messages)
        # The lanes of one pop share a lease id, and the response only counts those that still have it.
        lanes = {message.lane: message for message in messages}
        if response["renewed"] >= len(lanes):
            return [None] * len(messages)
        rejections = await in_halves(list(lanes.values()), lambda part: self._find_lost(part, seconds))
        lost = dict(zip(lanes, rejections, strict=True))
        return [lost[message.lane] for message in messages]

    async def _find_lost(self, messages: Sequence[Message], seconds: float) -> Rejections:
        """An ack for an unknown id changes nothing, and its error shows whether the lane is still leased."""
        acks: wire.AckBatchRequest = {
            "acknowledgments": [_ack(Settlement(message, "ack")) for message in messages],
            "consumerGroup": self._group,
        }
        for ack in acks["acknowledgments"]:
            ack["transactionId"] = new_id()
        results: list[wire.AckResult] = await self._transport.request(
            "POST", "/api/v1/ack/batch", _json.encode(acks), seconds=seconds
        )
        return [
            None if (each["error"] or "").startswith(_UNKNOWN_ID) else _rejection(each) for each in results
        ]

    def _message(self, item: wire.Message) -> Message:
        # `body` comes from `_json.decode`, and `traceparent` only from a broker that traces.
        extras = cast(Mapping[str, Any], item)
        message = Message(
            item.get("data", UNPARSED),
            body=extras.get("body"),
            id=item["id"],
            queue=self.queue,
            lane=item["partition"],
            attempt=item["deliveryAttempt"],
            attributes={"traceparent": extras["traceparent"]} if extras.get("traceparent") else None,
        )
        message._popped = item
        return message


def popped(message: Message) -> wire.Message:
    if message._popped is None:
        raise ValueError("the message was not delivered from a lane queue")
    return message._popped


def _ack(settlement: Settlement) -> wire.AckRequest:
    item = popped(settlement.message)
    ack: wire.AckRequest = {
        "transactionId": item["transactionId"],
        "partitionId": item["partitionId"],
        "leaseId": item["leaseId"],
        "status": _ACK_STATUS[settlement.verb],
    }
    if settlement.error is not None:
        ack["error"] = settlement.error
    if details := settlement.details:
        ack["errorClass"], ack["stack"] = details.error_class, details.stack
    return ack


def _rejection(result: wire.AckResult) -> LanewayError | None:
    if result["success"]:
        return None
    text = result["error"] or "rejected"
    if text.startswith("invalid or expired lease"):
        return LanewayError(text, "lease_lost")
    return LanewayError(text, "ack_rejected", retryable=not text.startswith(_FINAL_ACK_ERRORS))


class MessageSource:
    batch_max = 100
    mixes_verbs = False
    delays_retries = True
    hints = _NO_HINTS

    def __init__(self, transport: Transport, queue: str) -> None:
        self.queue, self._transport = queue, transport
        self._path = f"/v1/queues/{escape(queue)}"
        self._headers = _WANT_HINTS
        self._receives = Receives()
        self._id = secrets.token_hex(8)

    def identify(self, concurrency: int) -> None:
        self._headers = _WANT_HINTS | _identity(self._id, concurrency)

    def is_retried_at_once(self) -> bool:
        return False

    async def exchange(
        self,
        settlements: Sequence[Settlement],
        count: int,
        lease: int,
        wait: int,
        one_per_group: bool,
        offset: int = 0,
    ) -> tuple[Rejections, list[Message]]:
        if settlements and settlements[0].verb == "sleep":
            return await self._sleep(settlements), []
        if settlements and (not count or settlements[0].verb != "ack"):
            return await self._settle(settlements[0].verb, [_entry(each) for each in settlements]), []
        body: wire.ReceiveRequest = {"maxMessages": count, "visibilityTimeout": lease}
        if one_per_group:
            body["onePerGroup"] = True
        if settlements:
            body["ack"] = [settlement.message._receipt for settlement in settlements]
        else:
            body["waitTime"] = wait
        seconds = wait + self._transport.settings.timeout
        with self._receives.attempt() as ids:
            response: wire.ReceiveResponse = await self._transport.request(
                "POST",
                f"{self._path}/receive",
                _json.encode(body),
                headers=self._headers | ids,
                seconds=seconds,
                is_poll=wait > 0,
                node=self._transport.nodes.after_current(offset),
            )
        if response["messages"]:
            self.hints = response.get("hints") or _NO_HINTS
        return _rejections(response.get("acks") or []), [self._message(item) for item in response["messages"]]

    async def renew(self, messages: Sequence[Message], lease: int, seconds: float) -> Rejections:
        changes: list[wire.VisibilityChange] = [
            {"receipt": message._receipt, "visibilityTimeout": lease} for message in messages
        ]
        return await in_halves(changes, lambda part: self._settle("visibility", part, seconds))

    async def _sleep(self, settlements: Sequence[Settlement]) -> Rejections:
        try:
            return await self._settle("sleep", [_entry(each) for each in settlements])
        except LanewayError as error:
            # A broker before 0.7 lacks the route, which must not end the worker.
            if error.status != 404:
                raise
            return [LanewayError("it needs release 0.7 of the broker", error.code)] * len(settlements)

    async def _settle(self, verb: str, entries: Sequence[object], seconds: float | None = None) -> Rejections:
        return await self._post(verb, _json.encode({"receipts": entries}), seconds)

    async def _post(self, verb: str, body: bytes, seconds: float | None = None) -> Rejections:
        response: wire.SettleResponse = await self._transport.request(
            "POST", f"{self._path}/{verb}", body, headers=self._headers, seconds=seconds
        )
        return _rejections(response["results"])

    def _message(self, item: wire.ReceivedMessage) -> Message:
        message = Message(
            body=item["body"],
            id=item["messageId"],
            queue=self.queue,
            lane=item["groupId"],
            attempt=item["receiveCount"],
            attributes=item["attributes"],
        )
        message._receipt, message._job = item["receipt"], item.get("job")
        message._first_received_at = item.get("firstReceivedAt")
        return message


def _entry(settlement: Settlement) -> str | wire.Nack:
    if settlement.verb == "sleep":
        return {"receipt": settlement.message._receipt, "delay": math.ceil(settlement.delay or 0)}
    if settlement.error is None:
        return settlement.message._receipt
    nack: wire.Nack = {"receipt": settlement.message._receipt, "error": settlement.error}
    if settlement.delay is not None:
        nack["delay"] = math.ceil(settlement.delay)
    if details := settlement.details:
        nack["errorClass"], nack["stack"] = details.error_class, details.stack
    return nack


def _rejections(results: Sequence[wire.SettleResult]) -> Rejections:
    return [_errors.of_detail(error) if (error := result.get("error")) else None for result in results]
