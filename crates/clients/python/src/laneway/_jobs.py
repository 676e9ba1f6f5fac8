"""Due times and limits."""

from __future__ import annotations

import math
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING

from . import _durations

if TYPE_CHECKING:
    from . import _wire as wire


@dataclass(frozen=True, slots=True, init=False)
class Rate:
    """On average `count` deliveries in `per` seconds. After a lull, `count` more can come at once."""

    count: int
    per: int = 1

    def __init__(self, count: int, per: int | timedelta = 1) -> None:
        object.__setattr__(self, "count", count)
        object.__setattr__(self, "per", _durations.whole_seconds(per))


@dataclass(frozen=True, slots=True)
class KeyLimits:
    """Limits on the deliveries of each `group`."""

    rate: Rate | None = None
    max_in_flight: int | None = None


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits on a queue's deliveries, for the whole cluster."""

    rate: Rate | None = None
    max_in_flight: int | None = None
    per_key: KeyLimits | None = None


def encode_rate(rate: Rate | None) -> wire.Rate | None:
    return None if rate is None else {"count": rate.count, "per": rate.per}


def encode_limits(limits: Limits) -> wire.QueueLimits:
    body: wire.QueueLimits = {"rate": encode_rate(limits.rate), "maxInFlight": limits.max_in_flight}
    if key := limits.per_key:
        body["perKey"] = {"rate": encode_rate(key.rate), "maxInFlight": key.max_in_flight}
    return body


def due(delay: float | timedelta | None, deliver_at: datetime | None) -> wire.RescheduleRequest:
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
