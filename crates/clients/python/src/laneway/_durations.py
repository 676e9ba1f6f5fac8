"""Every duration is a number of seconds or a `timedelta`."""

from __future__ import annotations

import math
from datetime import timedelta
from typing import TypeVar

T = TypeVar("T", bound="float | None")


def seconds(duration: float | timedelta) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def whole_seconds(duration: T | timedelta) -> T | int:
    """Rounds a `timedelta` up. A number is left for its user to check."""
    return math.ceil(duration.total_seconds()) if isinstance(duration, timedelta) else duration
