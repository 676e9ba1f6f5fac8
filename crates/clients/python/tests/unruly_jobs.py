"""The jobs of slow_workers.py. unruly_jobs.cjs has the same ones."""

import asyncio
import json
import os
import signal
import time
from contextlib import suppress

import laneway

queue = laneway.AsyncClient().message_queue("jobs")


def note(event, job, n):
    line = {"event": event, "n": n, "attempt": job.attempt, "sleeps": job.sleeps, "pid": os.getpid()}
    with open("events", "a") as file:
        file.write(json.dumps(line) + "\n")


async def begin(job, n, hold):
    """Waits while the file `hold` exists, even if the job is cancelled."""
    note("start", job, n)
    await asyncio.sleep(0.01)
    while os.access(hold, os.F_OK):
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0.1)
    note("resume", job, n)


@queue.job
async def plain(job, n, hold):
    await begin(job, n, hold)
    return 2 * n


@queue.job
async def block(job, n, hold):
    await begin(job, n, hold)
    time.sleep(4)  # noqa: ASYNC251
    return 2 * n


@queue.job
async def sleep(job, n, hold):
    await begin(job, n, hold)
    if not job.sleeps:
        raise laneway.Sleep(10)
    return 2 * n


@queue.job
async def crash(job, n, hold):
    await begin(job, n, hold)
    os.kill(os.getpid(), signal.SIGKILL)
