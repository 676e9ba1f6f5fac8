"""The Python library's agent for `cargo xtask libraries`. README.md has the protocol."""

import asyncio
import json
import os
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import laneway

BURST = 4

job = json.loads(sys.argv[-1])
is_lane_queue = job["kind"] == "lane"
retried: set[tuple[str, int]] = set()


def report(event: str, **fields: object) -> None:
    os.write(1, (json.dumps({"event": event, **fields}) + "\n").encode())


def report_on(event: str, message: laneway.Message, **fields: object) -> None:
    report(event, lane=message.data["lane"], n=message.data["n"], **fields)


def finish(message: laneway.Message) -> None:
    action, key = message.data.get("do"), (message.data["lane"], message.data["n"])
    if action == "crash":
        os._exit(3)
    if action == "fail":
        raise RuntimeError("poison")
    if action == "deadLetter":
        raise laneway.DeadLetter("rejected")
    if action == "retryOnce" and key not in retried:
        retried.add(key)
        raise laneway.RetryAfter(1)
    if action == "postponeOnce" and key not in retried:
        retried.add(key)
        raise laneway.Postpone(1)
    report_on("done", message)


def lanes() -> list[str]:
    return [f"l{number}" for number in range(job["lanes"])]


def bursts() -> list[range]:
    return [range(n, min(n + BURST, job["count"])) for n in range(0, job["count"], BURST)]


def send_options(lane: str) -> dict[str, Any]:
    return {"lane": lane} if is_lane_queue else {"group": lane} if job["kind"] == "fifo" else {}


def work_options() -> dict[str, Any]:
    options = {"concurrency": job["concurrency"], "lease_seconds": job["leaseSeconds"]}
    options["prefetch"] = job.get("prefetch")
    options["timeout"] = job.get("handlerSeconds")
    return {**options, "group": job["group"]} if is_lane_queue else options


async def run_async() -> None:
    async def send(lane: str, n: int) -> None:
        await queue.send({"lane": lane, "n": n}, **send_options(lane))
        report("sent", lane=lane, n=n)

    async def produce(lane: str) -> None:
        for burst in bursts():
            await asyncio.gather(*(send(lane, n) for n in burst))
            await asyncio.sleep(job["pauseMs"] / 1000)

    async def handle(message: laneway.Message) -> None:
        report_on("start", message, attempt=message.attempt)
        try:
            await asyncio.sleep(message.data.get("sleepMs", 0) / 1000)
        except asyncio.CancelledError:
            report_on("cancelled", message)
            raise
        finish(message)

    async with laneway.AsyncClient(timeout=job["timeoutMs"] / 1000) as client:
        queue = client.lane_queue(job["queue"]) if is_lane_queue else client.message_queue(job["queue"])
        if job["role"] == "work":
            await queue.work(handle, **work_options())
        else:
            await asyncio.gather(*map(produce, lanes()))


def run_sync() -> None:
    def produce(lane: str) -> None:
        for burst in bursts():
            sends: list[Future[laneway.Sent]] = [
                queue.submit({"lane": lane, "n": n}, **send_options(lane)) for n in burst
            ]
            for n, send in zip(burst, sends, strict=True):
                send.result()
                report("sent", lane=lane, n=n)
            time.sleep(job["pauseMs"] / 1000)

    def handle(message: laneway.Message) -> None:
        report_on("start", message, attempt=message.attempt)
        if message.wait_for_lease_loss(message.data.get("sleepMs", 0) / 1000):
            report_on("cancelled", message)
        else:
            finish(message)

    with laneway.Client(timeout=job["timeoutMs"] / 1000) as client:
        queue = client.lane_queue(job["queue"]) if is_lane_queue else client.message_queue(job["queue"])
        if job["role"] == "work":
            queue.work(handle, **work_options())
        else:
            with ThreadPoolExecutor(job["lanes"]) as threads:
                list(threads.map(produce, lanes()))


try:
    if "--sync" in sys.argv:
        run_sync()
    else:
        asyncio.run(run_async())
except laneway.LanewayError as error:
    report("error", code=error.code, retryable=error.retryable)
    sys.exit(1)
