"""Creates message queues, with the defaults for jobs or without them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from .._errors import LanewayError, NotFoundError, is_missing_queue
from .._retries import JOB_RETRY
from .._transport import Transport, escape

if TYPE_CHECKING:
    from .. import _wire as wire

T = TypeVar("T")

# The broker's limit.
RETENTION_MAX = 14 * 24 * 3600
JOB_ATTEMPTS = 10


async def with_queues(transport: Transport, queues: Iterable[str], request: Callable[[], Awaitable[T]]) -> T:
    """Creates queues only after a request has missed one, so that the permission to send is enough."""
    try:
        return await request()
    except NotFoundError as error:
        if not is_missing_queue(error):
            raise
    for queue in dict.fromkeys(queues):
        await ensure(transport, queue)
    return await request()


async def ensure(transport: Transport, queue: str, retries: bool = True) -> Mapping[str, Any] | None:
    """Creates the queue with the defaults for jobs, unless it exists. Returns its `info`, if allowed."""
    try:
        return dict(await (transport.call if retries else transport.request)("GET", _path(queue)))
    except LanewayError as error:
        # A key may be allowed to use a queue, and not to read its settings.
        if error.status == 403:
            return None
        if error.status != 404:
            raise
    await create(transport, queue, False, await _create_dead_letter_queue(transport, queue, False))
    return dict(await transport.call("GET", _path(queue)))


async def _create_dead_letter_queue(transport: Transport, queue: str, fifo: bool) -> wire.QueueRequest:
    """Returns the settings with which `queue` retries its jobs and then moves them there."""
    dead = f"{queue}-dead"
    await create_or_match(transport, dead, fifo, {"retention": RETENTION_MAX})
    return {
        "retry": JOB_RETRY,
        "redrive": {"deadLetterQueue": f"name:{dead}", "maxReceiveCount": JOB_ATTEMPTS},
    }


async def create(transport: Transport, queue: str, fifo: bool, given: wire.QueueRequest) -> bool:
    """Fills in the defaults. Returns false if the queue exists with other settings."""
    settings: wire.QueueRequest = {"retention": RETENTION_MAX}
    if "redrive" not in given:
        try:
            settings |= await _create_dead_letter_queue(transport, queue, fifo)
        except LanewayError as error:
            # A long name or the key's scope may allow only the queue itself. Its workers warn.
            if error.status not in (400, 403, 409) and error.code != "queue_exists":
                raise
    settings |= given
    if "redrive" in settings and not given.keys() & {"deadLetterOnExpiry", "deadLetterOnRetention"}:
        settings["deadLetterOnRetention"] = True
    return await create_or_match(transport, queue, fifo, settings)


async def matches(transport: Transport, queue: str, fifo: bool, given: wire.QueueRequest) -> bool:
    """Whether the queue has these settings, apart from those that `create` may have filled in."""
    info = await transport.call("GET", _path(queue))
    names = "retention", "retry", "redrive", "deadLetterOnRetention"
    filled: Any = {name: info[name] for name in names if info.get(name)}
    return await create_or_match(transport, queue, fifo, filled | given)


async def create_or_match(transport: Transport, queue: str, fifo: bool, settings: wire.QueueRequest) -> bool:
    """Returns false if a queue of this type exists with other settings."""
    new: wire.QueueRequest = {"name": queue, "type": "fifo" if fifo else "standard"}
    try:
        await transport.call("POST", "/v1/queues", new | settings)
        return True
    except LanewayError as error:
        if error.code != "queue_exists":
            raise
    check_fifo(await transport.call("GET", _path(queue)), fifo)
    return False


def check_fifo(info: Mapping[str, Any], fifo: bool) -> None:
    if (info["type"] == "fifo") != fifo:
        text = f"the queue {info['name']!r} exists with fifo={not fifo}, which cannot change"
        raise LanewayError(text, "queue_exists")


def _path(queue: str) -> str:
    return f"/v1/queues/{escape(queue)}"


def limits_in_flight(info: Mapping[str, Any]) -> bool:
    limits = info.get("limits") or {}
    return bool(limits.get("maxInFlight") or (limits.get("perKey") or {}).get("maxInFlight"))
