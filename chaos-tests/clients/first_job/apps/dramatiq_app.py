# mypy: disable-error-code="import"
import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from handler import work

url = os.environ["REDIS_URL"]
broker = RedisBroker(url=url)
broker.add_middleware(Results(backend=RedisBackend(url=url)))
dramatiq.set_broker(broker)
send = dramatiq.actor(work, store_results=True).send


def bulk(count: int, ms: int) -> None:
    for _ in range(count):
        send(ms)


def call() -> None:
    send(0).get_result(block=True)
