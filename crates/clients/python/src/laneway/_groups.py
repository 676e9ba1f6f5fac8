"""Pausing, limiting and purging one tenant of a standard queue."""

from __future__ import annotations

from datetime import timedelta

from . import _durations, _json, _limits
from ._limits import Limits, Rate
from ._transport import Transport, new_id


class AsyncGroup:
    """One group, or tenant, of a standard queue."""

    def __init__(self, transport: Transport, queue: str, queue_path: str, name: str) -> None:
        self._transport, self._queue, self._name = transport, queue, name
        self._path = f"{queue_path}/groups"

    async def pause(self, seconds: int | timedelta | None = None) -> None:
        """Stops this group's deliveries for `seconds`, or until `resume`.

        Sends go on, and so do the messages that workers already hold.
        """
        body = _json.given(groupId=self._name, seconds=_durations.whole_seconds(seconds))
        await self._transport.call("POST", f"{self._path}/pause", body)

    async def resume(self) -> None:
        """Ends a pause."""
        await self._transport.call("POST", f"{self._path}/resume", {"groupId": self._name})

    async def limit(self, *, max_in_flight: int | None = None, rate: Rate | None = None) -> None:
        """Gives this group a limit in place of the queue's `per_key`. With neither, that applies again."""
        body = _json.given(groupId=self._name, maxInFlight=max_in_flight, rate=_limits.encode_rate(rate))
        await self._transport.call("POST", f"{self._path}/limit", body)
        _limits.warn_of_pacing(self._queue, Limits(rate))

    async def purge_waiting(self) -> int:
        """Deletes this group's messages that wait for a worker, and returns how many.

        Those in flight go on, and those that wait for a time, a retry, a wake or a step stay.
        """
        body, headers = {"groupId": self._name}, {"Idempotency-Key": new_id()}
        return int(
            (await self._transport.call("POST", f"{self._path}/purge", body, headers=headers))["purged"]
        )
