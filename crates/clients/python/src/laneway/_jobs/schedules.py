"""The schedules that a worker keeps for its jobs, each named `QUEUE.JOB`."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Mapping

from .._errors import LanewayError, NotFoundError
from .._schedules import AsyncSchedule
from .._transport import Transport
from .calls import KEEP_DEFAULT
from .functions import Declared

_log = logging.getLogger("laneway.jobs")


async def put(transport: Transport, job: Declared[...]) -> None:
    declared = job._declared
    schedule = AsyncSchedule(transport, f"{job.queue}.{job.name}")
    try:
        await schedule.put(
            {},
            queue=job.queue,
            cron=declared.get("cron"),
            every=declared.get("every"),
            time_zone=declared.get("time_zone"),
            attributes={"job": job.name},
            unique_key=declared["unique_key"] if "unique_key" in declared else await _stored_key(schedule),
            keep=KEEP_DEFAULT,
            max_attempts=job._retries.get("maxAttempts"),
            backoff=declared.get("backoff"),
        )
    except LanewayError as error:
        error.args = (f"cannot put the schedule of the job {job.name!r}: {error}",)
        raise


async def _stored_key(schedule: AsyncSchedule) -> str | None:
    try:
        return (await schedule.info())["message"].get("uniqueKey")
    except LanewayError as error:
        # A key may have the permission to manage schedules, and not the one to read them.
        if error.status not in (403, 404):
            raise
        return None


async def review(transport: Transport, queue: str, jobs: Mapping[str, Declared[...]], prunes: bool) -> None:
    """Names or deletes the schedules that a removed or renamed job has left behind."""
    known = {name for name, job in jobs.items() if job._is_scheduled}
    known |= {name for job in jobs.values() for of, name in job._client._foreign_jobs if of == queue}
    try:
        schedules = await transport.list_all("/v1/schedules", "schedules")
    except LanewayError as error:
        if prunes:
            error.args = (f"cannot list the schedules to prune: {error}",)
            raise
        # A key may be allowed to work, and not to read schedules.
        return
    for schedule in schedules:
        name = schedule["name"].removeprefix(f"{queue}.")
        is_of_job = (
            schedule.get("messageHidden") or schedule["message"].get("attributes", {}).get("job") == name
        )
        if schedule["queue"] != queue or name == schedule["name"] or name in known or not is_of_job:
            continue
        # Without its message, it may be a schedule that someone made by hand.
        if prunes and not schedule.get("messageHidden"):
            # Another worker may be doing the same.
            with contextlib.suppress(NotFoundError):
                await AsyncSchedule(transport, schedule["name"]).delete()
            _log.warning("deleted the schedule %r, which no job declares", schedule["name"])
        else:
            remedy = "--prune-schedules deletes it" + (
                " if the key may peek" if schedule.get("messageHidden") else ""
            )
            _log.warning("no job declares the schedule %r; %s", schedule["name"], remedy)
