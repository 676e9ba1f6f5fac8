"""Messages that the broker pushes to a lane queue later."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from . import _durations, _json
from ._send import lane_text
from ._transport import PAGE_MAX, Transport, escape, new_id

if TYPE_CHECKING:
    from . import _wire as wire


@dataclass(frozen=True, slots=True)
class Timer:
    key: str
    lane: str
    deliver_at: str
    """RFC 3339."""
    message_id: str
    data: Any
    """`None` in a listing."""


class AsyncTimers:
    """The pending timers of one lane queue, each under its own key."""

    def __init__(self, transport: Transport, queue: str) -> None:
        self.queue, self._transport = queue, transport
        self._path = f"/api/v1/timers/{escape(queue)}"

    async def schedule(
        self, key: str, data: object, *, delay: float | timedelta, lane: str | None = None
    ) -> str:
        """Pushes `data` after `delay` seconds, replacing the key's timer. Returns the message's id."""
        return str((await self._change(schedule(self.queue, key, data, delay, lane)))["messageId"])

    async def cancel(self, key: str) -> bool:
        """False if no timer was pending, as after it has fired."""
        return bool((await self._change(cancel(self.queue, key)))["ok"])

    async def peek(self, key: str) -> Timer | None:
        if not key:
            raise ValueError("a timer's key must not be empty")
        row = await self._transport.call("GET", f"{self._path}/{escape(key)}")
        return _timer(row) if row["found"] else None

    async def list(self, *, after: str | None = None, limit: int = 100) -> list[Timer]:
        """The first timers in key order. To go on, pass the last key as `after`."""
        found: list[Timer] = []
        while (room := min(limit - len(found), PAGE_MAX)) > 0:
            page = await self._transport.call("GET", f"{self._path}?limit={room}&after={escape(after or '')}")
            found += map(_timer, page["rows"])
            if not (after := page["nextAfter"]):
                break
        return found

    async def _change(self, operation: object) -> Any:
        # The timer may fire between two attempts.
        return await self._transport.operate("/api/v1/timers", operation, is_idempotent=False)


def schedule(
    queue: str, key: str, data: object, delay: float | timedelta, lane: str | None
) -> dict[str, object]:
    payload = b64encode(_json.encode(data)).decode()
    message = {"txn": new_id(), "partition": lane_text(lane) or None, "payload": payload}
    delay_ms = float(_durations.seconds(delay)) * 1000
    return {"op": "schedule", "queue": queue, "timerKey": key, "delayMs": delay_ms, **message}


def cancel(queue: str, key: str) -> dict[str, object]:
    return {"op": "cancel", "queue": queue, "timerKey": key}


def _timer(row: wire.TimerRow) -> Timer:
    data = json.loads(b64decode(payload)) if (payload := row.get("payload")) else None
    return Timer(row["timerKey"], row["partition"], row["deliverAt"], row["messageId"], data)
