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
rate = laneway.Rate(10, per=86_400)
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


def forward(
    client: laneway.Client | laneway.AsyncClient,
    transaction: laneway.Transaction | laneway.AsyncTransaction,
    message: laneway.Message,
) -> None:
    output = f"{message.queue}-out"
    transaction.ack(message)
    transaction.send(output, message.data["n"])
    transaction.send(client.message_queue(output), message.data["n"], delay=3600)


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


def set_up(client: laneway.Client | laneway.AsyncClient) -> Any:
    name = job["queue"]
    if job["role"] == "schedule":
        return client.schedule(name).put(1, queue=name, cron="@daily")
    if job["role"] == "park":
        return client.lane_queue(name).create(lease_expiry_limit=1, on_exhausted="park")
    if is_lane_queue:
        return client.lane_queue(name).set_rate(job["group"], rate)
    return client.message_queue(name).create(limits=laneway.Limits(rate))


def workflow_of(client: Any, plan: Any, total: Any) -> Any:
    flow = client.workflow()
    flow.step("plan", [plan.call()])
    flow.step("double", after=["plan"])
    flow.step("total", [total.call()], after=["double"])
    return flow


async def run_jobs_async(client: laneway.AsyncClient) -> None:
    queue = client.message_queue(job["queue"])

    @queue.job
    async def double(_: laneway.AsyncJob, n: int) -> int:
        return 2 * n

    @queue.job
    async def plan(running: laneway.AsyncJob) -> None:
        await running.add("double", {str(n): double.call(n=n) for n in range(10)})

    @queue.job
    async def total(running: laneway.AsyncJob) -> int:
        return sum([int(result) async for result in running.results("double")])

    @queue.job
    async def hang(running: laneway.AsyncJob) -> None:
        try:
            while True:
                running.progress(time.time())
                await asyncio.sleep(0.1)
        finally:
            report("cancelled")

    if job["role"] == "workJobs":
        await queue.work_jobs()
        return
    doubled = await double.send(n=21)
    report("sent")
    report("done", n=await doubled.result())
    flow = await workflow_of(client, plan, total).start()
    await flow.wait()
    async for result in flow.results("total"):
        report("done", n=result)
    hanging = await hang.send()
    while (await hanging.status())["progress"] is None:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    await hanging.cancel()


def run_jobs_sync(client: laneway.Client) -> None:
    queue = client.message_queue(job["queue"])

    @queue.job
    def double(_: laneway.Job, n: int) -> int:
        return 2 * n

    @queue.job
    def plan(running: laneway.Job) -> None:
        running.add("double", {str(n): double.call(n=n) for n in range(10)})

    @queue.job
    def total(running: laneway.Job) -> int:
        return sum(map(int, running.results("double")))

    @queue.job
    def hang(running: laneway.Job) -> None:
        try:
            while True:
                running.progress(time.time())
                time.sleep(0.1)
        finally:
            report("cancelled")

    if job["role"] == "workJobs":
        queue.work_jobs()
        return
    doubled = double.send(n=21)
    report("sent")
    report("done", n=doubled.result())
    flow = workflow_of(client, plan, total).start()
    flow.wait()
    for result in flow.results("total"):
        report("done", n=result)
    hanging = hang.send()
    while hanging.status()["progress"] is None:
        time.sleep(0.1)
    hanging.cancel()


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
        if message.data.get("do") == "forward":
            async with client.transaction() as transaction:
                forward(client, transaction, message)
        finish(message)

    async with laneway.AsyncClient(timeout=job["timeoutMs"] / 1000) as client:
        queue = client.lane_queue(job["queue"]) if is_lane_queue else client.message_queue(job["queue"])
        if job["role"] == "work":
            await queue.work(handle, **work_options())
        elif job["role"] == "produce":
            await asyncio.gather(*map(produce, lanes()))
        elif job["role"] in ("workJobs", "callJobs"):
            await run_jobs_async(client)
        elif job["role"] == "lock":
            async with client.lock(queue.name, ttl=900):
                report("start")
                await asyncio.sleep(1)
                report("done")
        else:
            await set_up(client)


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
            return
        if message.data.get("do") == "forward":
            with client.transaction() as transaction:
                forward(client, transaction, message)
        finish(message)

    with laneway.Client(timeout=job["timeoutMs"] / 1000) as client:
        queue = client.lane_queue(job["queue"]) if is_lane_queue else client.message_queue(job["queue"])
        if job["role"] == "work":
            queue.work(handle, **work_options())
        elif job["role"] == "produce":
            with ThreadPoolExecutor(job["lanes"]) as threads:
                list(threads.map(produce, lanes()))
        elif job["role"] in ("workJobs", "callJobs"):
            run_jobs_sync(client)
        elif job["role"] == "lock":
            with client.lock(queue.name, ttl=900):
                report("start")
                time.sleep(1)
                report("done")
        else:
            set_up(client)


try:
    if "--sync" in sys.argv:
        run_sync()
    else:
        asyncio.run(run_async())
except laneway.LanewayError as error:
    report("error", code=error.code, retryable=error.retryable)
    sys.exit(1)
