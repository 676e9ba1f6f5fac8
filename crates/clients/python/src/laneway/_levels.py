"""Learns from the broker which forms of a request the cluster's feature level allows."""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Awaitable, Callable, Mapping
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeVar

from ._errors import LanewayError
from ._transport import Transport, escape

if TYPE_CHECKING:
    from . import _wire as wire

T = TypeVar("T")

# How soon a client notices that an upgrade was finalized, or that a queue has got a dead-letter queue.
_MEMORY_SECONDS = 30.0


class JobSupport:
    """What the broker can do for the jobs of one queue."""

    def __init__(self, transport: Transport, queue: str) -> None:
        self._transport, self._queue = transport, queue
        self.has_level_5 = self._can_dead_letter = False
        self._read_at = self._failed_at = -math.inf
        self._error = LanewayError("")
        # The lock is fair, so sends keep their order.
        self._turn = asyncio.Lock()

    async def accepted(self, retries: Mapping[str, Any]) -> dict[str, Any]:
        """Those of a job's declared retries that its sends carry. Workers apply the others."""
        if self._transport.stand_in and self._transport.stand_in.is_in_memory:
            return dict(retries)
        started = monotonic()
        async with self._turn:
            if self._must_read(retries, started):
                # Otherwise each waiting send would add a delivery timeout.
                if self._failed_at >= started:
                    raise self._error
                await self.read()
        return self._supported(retries)

    def known(self, retries: Mapping[str, Any]) -> dict[str, Any] | None:
        """Like `accepted`, for any thread. `None` if that would wait."""
        must_wait = self._turn.locked() or self._must_read(retries, monotonic())
        return None if must_wait else self._supported(retries)

    def _must_read(self, retries: Mapping[str, Any], now: float) -> bool:
        return bool(retries) and not self._can_dead_letter and now - self._read_at > _MEMORY_SECONDS

    def _supported(self, retries: Mapping[str, Any]) -> dict[str, Any]:
        if not self.has_level_5:
            return {}
        # Below level 9, a job keeps retrying without a dead-letter queue, so no attempt is its last.
        return {
            name: value for name, value in retries.items() if name != "maxAttempts" or self._can_dead_letter
        }

    async def read(self) -> None:
        try:
            level = await self._level()
            self.has_level_5 |= level >= 5
            self._can_dead_letter = level >= 9 or (self.has_level_5 and await self._has_dead_letter_queue())
        except LanewayError as error:
            self._error, self._failed_at = error, monotonic()
            raise
        self._read_at = monotonic()

    async def _level(self) -> int:
        """0 for a broker before 0.5, which does not say."""
        # A node with a partition down responds with 503, and may still serve this queue.
        level = (await self._get("/health", also_ok=503)).get("featureLevel")
        return level if isinstance(level, int) else 0

    async def _has_dead_letter_queue(self) -> bool:
        # A missing queue is about to be created with one.
        return bool((await self._get(f"/v1/queues/{escape(self._queue)}")).get("redrive", True))

    async def _get(self, path: str, also_ok: int | None = None) -> Mapping[str, Any]:
        """Empty if the key may only send, or if a proxy hides the route or answers it in its own way."""
        try:
            text = await self._transport.call("GET", path, is_text=True, also_ok=also_ok, is_optional=True)
            return dict(json.loads(text))
        except LanewayError as error:
            if error.retryable or not error.status:
                raise
        except (TypeError, ValueError):
            pass
        return {}


async def at_level(
    transport: Transport, level: int, new: Callable[[], Awaitable[T]], old: Callable[[], Awaitable[T]]
) -> T:
    """Calls `new`, which needs `level`, or else `old`. The level is read only after a refusal."""
    try:
        return await new()
    except LanewayError as error:
        is_refusal = error.status in (400, 409) or error.code == "invalid_request"
        if not is_refusal or await has_level(transport, level):
            raise
    return await old()


async def has_level(transport: Transport, level: int) -> bool:
    try:
        features: wire.FeaturesResponse = await transport.call(
            "GET", "/api/v1/cluster/features", is_optional=True
        )
    except LanewayError as error:
        # A key may lack the permission. An invalid request then fails in its old form too.
        if error.status not in (403, 404):
            raise
        return False
    return features["level"] >= level
