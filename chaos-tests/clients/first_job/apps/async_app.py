# mypy: allow-untyped-decorators
import asyncio

from handler import work

import laneway

run = asyncio.new_event_loop().run_until_complete


@laneway.AsyncClient().message_queue("jobs").job
async def task(job: laneway.AsyncJob, ms: int) -> int:
    if ms:
        await asyncio.sleep(ms / 1000)
    return work(0)


def send(ms: int) -> None:
    run(task.send(ms))


def bulk(count: int, ms: int) -> None:
    async def send_all() -> None:
        await asyncio.gather(*(task.send(ms) for _ in range(count)))

    run(send_all())


def call() -> None:
    # A baseline before 0.10 lacks it.
    run(task.send_and_wait(0) if hasattr(task, "send_and_wait") else run(task.send(0)).result())
