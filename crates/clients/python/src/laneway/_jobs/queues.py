"""The defaults of a queue for jobs, and what a worker needs to know of an existing one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from .._errors import LanewayError
from .._retries import JOB_RETRY

if TYPE_CHECKING:
    from .. import _wire as wire
    from .._async import AsyncMessageQueue

# The broker's limit.
RETENTION_MAX = 14 * 24 * 3600
JOB_ATTEMPTS = 10


async def create_dead_letter_queue(queue: AsyncMessageQueue, fifo: bool) -> wire.QueueRequest:
    """Returns the settings with which `queue` retries its jobs and then moves them there."""
    dead = f"{queue.name}-dead"
    await queue._client.message_queue(dead)._create_or_match(fifo, {"retention": RETENTION_MAX})
    return {
        "retry": JOB_RETRY,
        "redrive": {"deadLetterQueue": f"name:{dead}", "maxReceiveCount": JOB_ATTEMPTS},
    }


async def create(queue: AsyncMessageQueue, fifo: bool, given: wire.QueueRequest) -> bool:
    """Fills in the defaults. Returns false if the queue exists with other settings."""
    settings: wire.QueueRequest = {"retention": RETENTION_MAX}
    if "redrive" not in given:
        try:
            settings |= await create_dead_letter_queue(queue, fifo)
        except LanewayError as error:
            # A long name or the key's scope may allow only the queue itself. Its workers warn.
            if error.status not in (400, 403, 409) and error.code != "queue_exists":
                raise
    settings |= given
    if "redrive" in settings and not given.keys() & {"deadLetterOnExpiry", "deadLetterOnRetention"}:
        settings["deadLetterOnRetention"] = True
    return await queue._create_or_match(fifo, settings)


async def matches(queue: AsyncMessageQueue, fifo: bool, given: wire.QueueRequest) -> bool:
    """Whether the queue has these settings, apart from those that `create` may have filled in."""
    info: Mapping[str, Any] = await queue.info()
    names = "retention", "retry", "redrive", "deadLetterOnRetention"
    filled: Any = {name: info[name] for name in names if info.get(name)}
    return await queue._create_or_match(fifo, filled | given)


def limits_in_flight(info: Mapping[str, Any]) -> bool:
    limits = info.get("limits") or {}
    return bool(limits.get("maxInFlight") or (limits.get("perKey") or {}).get("maxInFlight"))
