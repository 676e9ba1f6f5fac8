"""A send's options and its form in a request, which queues and transactions share."""

from __future__ import annotations

import math
from collections.abc import Mapping
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING, Any, Literal, TypedDict, cast
from uuid import UUID

from . import _durations, _json, _retries, _tracing
from ._retries import Backoff
from ._transport import new_id

if TYPE_CHECKING:
    from . import _wire as wire

_LANE_DEFAULT = "Default"

# What a producer takes: the item, its lane and its `traceparent`.
Encoded = tuple[bytes, str | None, str | None]


class BaseLaneQueue:
    """The lane queue of either client."""

    name: str


class BaseMessageQueue:
    """The message queue of either client."""

    name: str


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
    keep: float | timedelta | None
    """Makes it a job, whose state and result are kept for these seconds after its end: 60 to 30 days."""
    job_id: str | UUID | None
    """The job's id, instead of a random one. While its record lasts, another send is a duplicate."""
    max_attempts: int | None
    """The job's attempt limit, instead of its queue's."""
    backoff: float | timedelta | Backoff | None
    """Seconds after the job's first failure, which then double, instead of its queue's backoff."""
    cost: int | None
    """What each run of the job counts in the rates of its queue and tenant: 1, the default, to 1,000,000."""
    max_wait: float | timedelta | None
    """With `on_duplicate="replace"`, it is due at most this long after the first send that it replaces."""


def push_item(queue: str, data: object, options: LaneSendOptions) -> wire.PushItem:
    check_names(options, LaneSendOptions)
    return {
        "queue": queue,
        "partition": _text("lane", options.get("lane")) or _LANE_DEFAULT,
        "transactionId": options.get("dedup_id") or new_id(),
        "payload": data,
    }


def message_item(data: object, options: MessageSendOptions) -> wire.SendMessage:
    check_names(options, MessageSendOptions)
    due = encode_due(options.get("delay"), options.get("deliver_at"))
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
    if (keep := options.get("keep")) is not None:
        item["keep"] = math.ceil(_durations.seconds(keep))
    if (cost := options.get("cost")) is not None:
        item["cost"] = cost
    if (max_wait := options.get("max_wait")) is not None:
        item["maxWait"] = math.ceil(_durations.seconds(max_wait))
    if attributes := _tracing.add_to(options.get("attributes")):
        item["attributes"] = attributes
    if (job_id := options.get("job_id")) is not None:
        if "dedupId" in item or "uniqueKey" in item:
            raise ValueError("job_id cannot be combined with unique_key or dedup_id")
        item["jobId"] = _uuid_text(job_id)
    return cast("wire.SendMessage", {**item, **due, **_retries.encode(options)})


def encode_push(
    queue: str, data: object, options: LaneSendOptions, attributes: Mapping[str, str] | None
) -> Encoded:
    item = push_item(queue, data, options)
    if attributes:
        item["headers"] = dict(attributes)
    return _json.encode(item), item["partition"], _tracing.traceparent()


def encode_message(item: Mapping[str, Any]) -> Encoded:
    # Sends with one unique key stay in order, so that the last one replaces the others.
    return _json.encode(item), item.get("uniqueKey") or item.get("groupId"), None


def _uuid_text(id: str | UUID) -> str:
    try:
        return str(id if isinstance(id, UUID) else UUID(id))
    except (AttributeError, TypeError, ValueError):
        raise ValueError("job_id must be a UUID") from None


def check_names(given: Mapping[str, object], known: type) -> None:
    for name in given:
        if name not in known.__annotations__:
            raise TypeError(f"unexpected keyword argument {name!r}")


def lane_text(lane: object) -> object:
    """Transactions and timers also take an integer, which the broker would read as its digits."""
    return str(int(lane)) if isinstance(lane, int) and not isinstance(lane, bool) else lane


def _text(name: str, value: str | None) -> str | None:
    # The broker takes 42 and "42" for one lane, whose order the producer would then not keep.
    if value is not None and not isinstance(value, str):
        raise TypeError(f"{name} must be a string")
    return value


def encode_due(delay: float | timedelta | None, deliver_at: datetime | None) -> wire.RescheduleRequest:
    body: wire.RescheduleRequest = {}
    if delay is not None:
        body["delay"] = math.ceil(_durations.seconds(delay))
    if deliver_at is not None:
        if not isinstance(deliver_at, datetime):
            raise TypeError("deliver_at must be a datetime")
        if deliver_at.utcoffset() is None:
            raise ValueError("deliver_at must have a time zone")
        body["deliverAt"] = deliver_at.astimezone(timezone.utc).isoformat()
    return body
