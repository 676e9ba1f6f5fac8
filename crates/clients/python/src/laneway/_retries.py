"""A job's own attempt limit and backoff."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from . import _durations, _json
from ._errors import RETRY_DELAY_MAX

if TYPE_CHECKING:
    from . import _wire as wire

# The broker's limit.
ATTEMPTS_MAX = 1000
# The default of a queue for jobs, whose attempts then span about eight minutes.
JOB_RETRY: wire.RetryPolicy = {"delay": 1, "backoff": "exponential", "maxDelay": 3600}


@dataclass(frozen=True, slots=True)
class Backoff:
    """Seconds after a job's first failure. If `exponential`, they double with each further one."""

    delay: float | timedelta
    max_delay: float | timedelta = 3600
    exponential: bool = True


def encode(options: Mapping[str, Any]) -> dict[str, Any]:
    """The wire form of the options `max_attempts` and `backoff`."""
    attempts, backoff = options.get("max_attempts"), options.get("backoff")
    # The outbox would report it only after the commit.
    if attempts is not None and (type(attempts) is not int or not 1 <= attempts <= ATTEMPTS_MAX):
        raise ValueError(f"max_attempts must be a whole number from 1 to {ATTEMPTS_MAX}")
    return _json.given(maxAttempts=attempts, backoff=None if backoff is None else _policy(backoff))


def _policy(backoff: float | timedelta | Backoff) -> wire.RetryPolicy:
    backoff = backoff if isinstance(backoff, Backoff) else Backoff(backoff)
    delay, most = _durations.seconds(backoff.delay), _durations.seconds(backoff.max_delay)
    for each in (delay, most):
        if isinstance(each, bool) or not isinstance(each, (int, float)) or not 0 <= each <= RETRY_DELAY_MAX:
            raise ValueError(f"backoff must be 0 to {RETRY_DELAY_MAX} seconds, or a Backoff of such")
    kind: wire.Backoff = "exponential" if backoff.exponential else "fixed"
    return {"delay": math.ceil(delay), "backoff": kind, "maxDelay": math.ceil(max(delay, most))}


def delay_after(attempt: int, policy: wire.RetryPolicy) -> float:
    factor = 2.0 ** min(attempt - 1, 32) if policy.get("backoff") == "exponential" else 1
    return min((policy.get("delay") or 0) * factor, policy.get("maxDelay") or RETRY_DELAY_MAX)
