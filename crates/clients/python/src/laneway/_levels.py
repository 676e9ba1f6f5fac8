"""Falls back to an older form of a request while the cluster's feature level is too low for the newer one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

from ._errors import LanewayError
from ._transport import Transport

if TYPE_CHECKING:
    from . import _wire as wire

T = TypeVar("T")


async def at_level(
    transport: Transport, level: int, new: Callable[[], Awaitable[T]], old: Callable[[], Awaitable[T]]
) -> T:
    """Calls `new`, which needs `level`, or else `old`. The level is read only after a refusal."""
    try:
        return await new()
    except LanewayError as error:
        is_refusal = error.status in (400, 409) or error.code == "invalid_request"
        if not is_refusal or await _has_level(transport, level):
            raise
    return await old()


async def _has_level(transport: Transport, level: int) -> bool:
    try:
        features: wire.FeaturesResponse = await transport.call("GET", "/api/v1/cluster/features")
    except LanewayError as error:
        # A key may lack the permission. An invalid request then fails in its old form too.
        if error.status not in (403, 404):
            raise
        return False
    return features["level"] >= level
