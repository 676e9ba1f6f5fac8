"""The Python worker of benchmark.py. Its argument is `sync` or `asyncio`."""

import asyncio
import os
import sys

import laneway

QUEUE = os.environ["BENCHMARK_QUEUE"]
CONCURRENCY = int(os.environ["BENCHMARK_CONCURRENCY"])


def handle(message: object) -> None:
    pass


async def handle_async(message: object) -> None:
    pass


async def work_async() -> None:
    async with laneway.AsyncClient() as client:
        await client.message_queue(QUEUE).work(handle_async, concurrency=CONCURRENCY)


if sys.argv[1] == "asyncio":
    asyncio.run(work_async())
else:
    with laneway.Client() as client:
        client.message_queue(QUEUE).work(handle, concurrency=CONCURRENCY)
