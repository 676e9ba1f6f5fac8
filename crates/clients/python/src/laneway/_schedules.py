"""Messages that the broker sends again and again."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Literal, cast

from . import _durations, _json, _retries
from ._message import Sent
from ._retries import Backoff
from ._transport import Transport, escape, new_id

if TYPE_CHECKING:
    from . import _views as views


class AsyncSchedule:
    """Sends one message to a queue at each of its times."""

    def __init__(self, transport: Transport, name: str) -> None:
        self.name, self._transport = name, transport
        self._path = f"/v1/schedules/{escape(name)}"

    async def put(
        self,
        data: object,
        *,
        queue: str,
        cron: str | None = None,
        every: int | timedelta | None = None,
        time_zone: str | None = None,
        lane: str | None = None,
        missed: Literal["latest", "all", "none"] = "latest",
        paused: bool | None = None,
        attributes: Mapping[str, str] | None = None,
        group: str | None = None,
        priority: int | None = None,
        ttl: int | timedelta | None = None,
        unique_key: str | None = None,
        keep: int | timedelta | None = None,
        max_attempts: int | None = None,
        backoff: float | timedelta | Backoff | None = None,
        cost: int | None = None,
    ) -> views.Schedule:
        """Creates or replaces it, and returns its `info`. With a `lane`, `queue` is a lane queue.

        Without `paused`, a paused schedule stays paused. With `keep`, each run is a job with a record.
        """
        message = _json.given(
            body=_json.dumps(data),
            attributes=dict(attributes or {}),
            groupId=group,
            priority=priority,
            ttl=_durations.whole_seconds(ttl),
            uniqueKey=unique_key,
            keep=_durations.whole_seconds(keep),
            cost=cost,
            **_retries.encode({"max_attempts": max_attempts, "backoff": backoff}),
        )
        every = _durations.whole_seconds(every)
        times = _json.given(cron=cron, every=every, timeZone=time_zone, missed=missed, paused=paused)
        body = times | _json.given(queue=queue, lane=lane, message=message)
        path = f"{self._path}?keepPaused=true" if paused is None else self._path
        return cast("views.Schedule", await self._transport.call("PUT", path, body))

    async def info(self) -> views.Schedule:
        """The broker's description of it, with `nextRuns`, `lastRunAt` and `lastError`."""
        return cast("views.Schedule", await self._transport.call("GET", self._path))

    async def run(self) -> Sent:
        """Sends the message once more, now."""
        run = await self._transport.call("POST", f"{self._path}/run", headers={"Idempotency-Key": new_id()})
        return Sent(run["messageId"], run["duplicate"], run.get("jobId"))

    async def delete(self) -> None:
        await self._transport.call("DELETE", self._path, is_idempotent=False)
