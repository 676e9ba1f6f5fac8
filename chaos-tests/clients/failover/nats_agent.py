"""A sender or worker of a JetStream work queue, tuned for failover.

With its defaults, nats-py takes minutes to leave a frozen server, and never repeats a publish.
"""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

import nats
from protocol import ROLE, URLS, report

T = TypeVar("T")
TIMEOUT = 0.5
# Laneway's libraries retry a send for as long.
RETRY_SECONDS = 60


async def retry(call: Callable[[], Awaitable[T]]) -> T:
    deadline = time.monotonic() + RETRY_SECONDS
    while True:
        try:
            return await call()
        except (nats.errors.Error, asyncio.TimeoutError):
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.1)


async def main() -> None:
    connection = await nats.connect(
        URLS,
        user="dummy",
        password="dummy",
        ping_interval=0.25,
        connect_timeout=TIMEOUT,
        reconnect_time_wait=0.1,
        max_reconnect_attempts=-1,
    )
    stream = connection.jetstream()
    await retry(lambda: stream.add_stream(name="jobs", retention="workqueue", num_replicas=3))

    async def send(n: int) -> None:
        try:
            await retry(lambda: stream.publish("jobs", b"%d" % n, TIMEOUT, headers={"Nats-Msg-Id": str(n)}))
            report("sent", n)
        except Exception as error:
            report("error", n, repr(error))

    if ROLE == "work":
        # The default would hold a lost delivery for 30 seconds.
        config = nats.js.api.ConsumerConfig(ack_wait=2)
        consumer = await retry(lambda: stream.pull_subscribe("jobs", "worker", "jobs", config))
        while True:
            try:
                for message in await consumer.fetch(10, TIMEOUT):
                    report("start", int(message.data))
                    await message.ack()
            except (nats.errors.Error, asyncio.TimeoutError):
                await asyncio.sleep(0.01)
    sends = []
    while line := await asyncio.to_thread(sys.stdin.readline):
        sends.append(asyncio.create_task(send(int(line))))


asyncio.run(main())
