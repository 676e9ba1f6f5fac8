"""Retries the settlements whose leases have ended by the worker's clock.

Lease time stops while a cluster has no quorum, so the broker may still accept them. They travel apart from
the worker's other requests, which a partition that stays down must not hold up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from .._errors import LanewayError
from .._transport import backoff, in_halves
from .source import Rejections, Settlement


class OverdueSettlements:
    def __init__(
        self,
        send: Callable[[Sequence[Settlement]], Awaitable[Rejections]],
        batch_max: int,
        on_decided: Callable[[Settlement, LanewayError | None], None],
    ) -> None:
        self._send, self._batch_max, self._on_decided = send, batch_max, on_decided
        self._pending: list[Settlement] = []
        self.sender: asyncio.Task[None] | None = None

    def add(self, settlement: Settlement) -> None:
        self._pending.append(settlement)
        if not self.sender or self.sender.done():
            self.sender = asyncio.create_task(self._send_all())

    async def _send_all(self) -> None:
        failures = 0
        while self._pending:
            settlements, self._pending = self._pending, []
            for verb in ("ack", "dead-letter", "nack", "release"):
                alike = [each for each in settlements if each.verb == verb]
                for start in range(0, len(alike), self._batch_max):
                    await self._attempt(alike[start : start + self._batch_max])
            if self._pending:
                failures += 1
                await asyncio.sleep(backoff(failures))

    async def _attempt(self, settlements: list[Settlement]) -> None:
        try:
            rejections = await in_halves(settlements, self._send)
        except LanewayError as error:
            rejections = [error] * len(settlements)
        for settlement, rejection in zip(settlements, rejections, strict=True):
            if rejection and (rejection.retryable or rejection.code == "storage_full"):
                self._pending.append(settlement)
            else:
                self._on_decided(settlement, rejection)
