"""A worker's requests to a message queue."""

from __future__ import annotations

import contextlib
import math
import secrets
from collections.abc import Awaitable, Callable, Sequence
from time import monotonic
from typing import TYPE_CHECKING, Any

import msgspec

from .. import _errors, _retries
from .._errors import LanewayError
from .._message import Message
from .._receives import Receives
from .._transport import Transport, escape, in_halves
from .attempt import Attempt
from .outcomes import UNKNOWN_JOB
from .source import NO_HINTS, WANT_HINTS, Rejections, Settlement, identity

if TYPE_CHECKING:
    from .. import _wire as wire

# How soon a worker notices a change of its queue's retry policy.
_RETRY_READ_SECONDS = 60
# A request may get these for its logs alone.
_LOG_REFUSALS = (400, 413, 429, 507)
_WATCH_SECONDS = 10


class MessageSource:
    batch_max = 100
    mixes_verbs = False
    delays_retries = True
    hints = NO_HINTS
    isolates_suspects = prefetches_jobs = has_retry_delay = overrides_retry = limits_in_flight = False
    _retry_read_at = -math.inf

    def __init__(self, transport: Transport, queue: str) -> None:
        self.queue, self._transport = queue, transport
        self._path = f"/v1/queues/{escape(queue)}"
        self._headers = WANT_HINTS
        # Only for receives and renewals.
        self._job_names: dict[str, str] = {}
        self.receives = Receives()
        self._id = secrets.token_hex(8)

    def identify(self, concurrency: int) -> None:
        self._headers = WANT_HINTS | identity(self._id, concurrency)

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
        prefetch: int = 0,
    ) -> tuple[Rejections, list[Message]]:
        if settlements and (not count or settlements[0].verb != "ack"):
            return await self._settle(settlements[0].verb, [_entry(each) for each in settlements]), []
        body: dict[str, object] = {"maxMessages": count, "visibilityTimeout": lease}
        if one_per_group:
            body["onePerGroup"] = True
        if prefetch:
            body["prefetch"] = prefetch
        if not settlements and not prefetch:
            body["waitTime"] = wait

        async def receive(acks: Sequence[object]) -> Any:
            field = "results" if dict in map(type, acks) else "ack"
            with self.receives.attempt(wait > 0) as ids:
                return await self._transport.request(
                    "POST",
                    f"{self._path}/receive",
                    msgspec.json.encode(body | {field: acks} if acks else body),
                    headers=self._headers | self._job_names | ids,
                    seconds=wait + self._transport.settings.timeout,
                    wait=wait,
                    node=self._transport.nodes.after_current(offset),
                )

        response: wire.ReceiveResponse = await _send(receive, [_entry(each) for each in settlements])
        if response["messages"]:
            hints = response.get("hints") or NO_HINTS
            if self.has_retry_delay and not hints["needsBackoff"]:
                await self._read_retry(lease)
            # Only now, because the caller takes them for those of this response.
            self.hints = hints
        return _rejections(response.get("acks") or []), [self._message(item) for item in response["messages"]]

    async def _read_retry(self, lease: int) -> None:
        if monotonic() - self._retry_read_at >= _RETRY_READ_SECONDS:
            self._retry_read_at = monotonic()
            # A key may be allowed to use a queue, and not to read its settings.
            with contextlib.suppress(LanewayError):
                seconds = min(self._transport.settings.timeout, lease / 3)
                info = await self._transport.request("GET", self._path, seconds=seconds, is_optional=True)
                self.overrides_retry = info.get("retry") == _retries.JOB_RETRY

    async def renew(self, messages: Sequence[Message], lease: int, seconds: float) -> Rejections:
        changes: list[wire.VisibilityChange] = [
            {"receipt": message._receipt, "visibilityTimeout": lease} for message in messages
        ]
        return await in_halves(changes, lambda part: self._settle("visibility", part, seconds))

    async def watch(self, messages: Sequence[Message]) -> list[Message]:
        """Waits for some of their deliveries to end, and returns those that seem to have."""
        body: wire.WatchRequest = {
            "receipts": [each._receipt for each in messages],
            "waitTime": _WATCH_SECONDS,
        }
        response: wire.WatchResponse = await self._transport.request(
            "POST",
            f"{self._path}/watch",
            msgspec.json.encode(body),
            seconds=_WATCH_SECONDS + self._transport.settings.timeout,
            is_hint=True,
        )
        # A proxy may have responded.
        ended = response.get("ended") if isinstance(response, dict) else None
        return [each for each in messages if isinstance(ended, list) and each._receipt in ended]

    async def _settle(self, verb: str, entries: Sequence[object], seconds: float | None = None) -> Rejections:
        def post(receipts: Sequence[object]) -> Awaitable[Any]:
            body = msgspec.json.encode({"receipts": receipts})
            headers = self._headers | self._job_names if verb == "visibility" else self._headers
            return self._transport.request(
                "POST", f"{self._path}/{verb}", body, headers=headers, seconds=seconds
            )

        response: wire.SettleResponse = await _send(post, entries)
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
        message._receipt, message._attempt = item["receipt"], Attempt(message.attempt, item.get("job"))
        message._first_received_at = item.get("firstReceivedAt")
        return message


async def _send(request: Callable[[Sequence[object]], Awaitable[Any]], entries: Sequence[object]) -> Any:
    """Repeats a refused request without its logs, which must not hold up an outcome."""
    try:
        return await request(entries)
    except LanewayError as error:
        plain = [_without_log(each) for each in entries]
        if error.status not in _LOG_REFUSALS or plain == list(entries):
            raise
    return await request(plain)


def _without_log(entry: object) -> object:
    if not isinstance(entry, dict) or "log" not in entry:
        return entry
    rest = {name: value for name, value in entry.items() if name != "log"}
    return rest if len(rest) > 1 else rest["receipt"]


def _entry(settlement: Settlement) -> object:
    entry, fields = _outcome(settlement), _reasons(settlement)
    attempt = settlement.message._attempt
    if attempt.log:
        fields["log"] = attempt.log.take()
    if attempt.charge is not None:
        fields["charge"] = attempt.charge
    if attempt.pauses and settlement.verb == "nack":
        fields |= {"pause": True, "delay": max(1, math.ceil(settlement.delay or 0))}
    if not fields:
        return entry
    return (entry if isinstance(entry, dict) else {"receipt": entry}) | fields


def _reasons(settlement: Settlement) -> dict[str, object]:
    attempt = settlement.message._attempt
    if settlement.verb == "release" and attempt.record and attempt.interruption and not attempt.confirm_start:
        return {"interrupted": True}
    # Without a reason, the broker goes by the text.
    if settlement.verb == "nack" and (settlement.error or "").startswith(UNKNOWN_JOB):
        return {"reason": "unknownJob" if settlement.is_unknown_job else "error"}
    return {}


def _outcome(settlement: Settlement) -> object:
    receipt, delay = settlement.message._receipt, math.ceil(settlement.delay or 0)
    match settlement.verb:
        case "ack":
            result = settlement.message._attempt.result
            return {"receipt": receipt, "result": msgspec.Raw(result)} if result else receipt
        case "release":
            return {"receipt": receipt, "delay": delay} if delay else receipt
        case "sleep":
            waits = settlement.message._attempt.waits
            return {"receipt": receipt, "delay": delay, **({"waits": waits} if waits else {})}
        case "nack" | "dead-letter":
            return _failure(settlement)


def _failure(settlement: Settlement) -> wire.Nack:
    nack: wire.Nack = {"receipt": settlement.message._receipt, "error": settlement.error}
    if settlement.delay is not None:
        nack["delay"] = math.ceil(settlement.delay)
    if details := settlement.details:
        nack["errorClass"], nack["stack"] = details.error_class, details.stack
    return nack


def _rejections(results: Sequence[wire.SettleResult]) -> Rejections:
    return [_errors.of_detail(error) if (error := result.get("error")) else None for result in results]
