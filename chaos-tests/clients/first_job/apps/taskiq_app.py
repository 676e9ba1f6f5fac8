# mypy: disable-error-code="import"
import asyncio
import os

from handler import work
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

url = os.environ["REDIS_URL"]
# By default, the first worker would skip the jobs that were sent before it started.
broker = RedisStreamBroker(url, consumer_id="0").with_result_backend(RedisAsyncResultBackend(url))
task = broker.task(work)
run = asyncio.new_event_loop().run_until_complete


def send(ms: int) -> None:
    run(task.kiq(ms))


def bulk(count: int, ms: int) -> None:
    for _ in range(count):
        send(ms)


def call() -> None:
    run(run(task.kiq(0)).wait_result(check_interval=0.001))
