"""Rates and other limits on deliveries."""

from __future__ import annotations

import functools
import logging
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING

from . import _durations
from ._pickles import with_default_fields

if TYPE_CHECKING:
    from . import _wire as wire

_log = logging.getLogger("laneway")
# For a period this long, a rate is often meant as a quota, which even pacing is not.
_LONG_PERIOD_SECONDS = 3600


@with_default_fields
@dataclass(frozen=True, slots=True, init=False)
class Rate:
    """At most `count` deliveries in any `per` seconds, evenly paced.

    With a `burst` of 1 to `count`, that many can come at once after a lull, on top of the rate.

    A `Rate` is evenly paced unless it has a `burst`, so `Rate(1000, per=86400)` runs one job every 86.4
    seconds. Setting a period of an hour or more without a `burst`, which may be 0, logs one warning.
    """

    count: int
    per: int = 1
    burst: int | None = None

    def __init__(self, count: int, per: int | timedelta = 1, burst: int | None = None) -> None:
        object.__setattr__(self, "count", count)
        object.__setattr__(self, "per", _durations.whole_seconds(per))
        object.__setattr__(self, "burst", burst)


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
    if rate is None:
        return None
    return {"count": rate.count, "per": rate.per, "burst": 0 if rate.burst is None else rate.burst}


def encode_limits(limits: Limits) -> wire.QueueLimits:
    body: wire.QueueLimits = {"rate": encode_rate(limits.rate), "maxInFlight": limits.max_in_flight}
    if key := limits.per_key:
        body["perKey"] = {"rate": encode_rate(key.rate), "maxInFlight": key.max_in_flight}
    return body


def warn_of_pacing(queue: str, limits: Limits) -> None:
    for rate in (each.rate for each in (limits, limits.per_key) if each and each.rate):
        # The broker has accepted `per`, which it also takes as text.
        if rate.burst is None and isinstance(rate.per, (int, float)) and rate.per >= _LONG_PERIOD_SECONDS:
            _warn_of_pacing_once(queue, rate)


@functools.lru_cache(maxsize=1024)
def _warn_of_pacing_once(queue: str, rate: Rate) -> None:
    _log.warning(
        "the rate of %r delivers one message every %g s; pass burst=%s to allow them at once, or burst=0 "
        "to keep this pace",
        queue,
        rate.per / rate.count,
        rate.count,
    )
