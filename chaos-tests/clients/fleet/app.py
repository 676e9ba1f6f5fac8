"""The workers in Python. Each line of input is a function's name and arguments, and gets its result."""

import asyncio
import json
import sys
import time

import laneway

# Each job's worker, and the milliseconds until it started.
done: list[tuple[int, float]] = []
workers: list[asyncio.Task[None]] = []


def start(number: int) -> None:
    async def task(job: laneway.AsyncJob, sent: float) -> int:
        done.append((number, 1000 * time.time() - sent))
        return len(done)

    queue = laneway.AsyncClient().message_queue("jobs")
    queue.job(task)
    workers.append(asyncio.create_task(queue.job_worker(concurrency=8).run()))


async def work(count: int) -> None:
    for number in range(count):
        start(number)
        # The first one creates the queue.
        await asyncio.sleep(0.005 if number else 1)


async def runs() -> list[tuple[int, float]]:
    return [done.pop() for _ in done[:]]


async def main() -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, arguments = json.loads(line)
        print(json.dumps(await globals()[name](*arguments)), flush=True)


asyncio.run(main())
