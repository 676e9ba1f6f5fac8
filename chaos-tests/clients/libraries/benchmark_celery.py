"""The Celery application of benchmark.py."""

import os

from celery import Celery


def handle(payload: str) -> None:
    pass


app = Celery(broker=os.environ["LANEWAY_URL"].replace("http://", "sqs://dummy:dummy@"))
app.conf.update(
    broker_transport_options={"region": "us-east-1", "polling_interval": 0, "wait_time_seconds": 1},
    task_default_queue=os.environ["BENCHMARK_QUEUE"],
    # Like the other workers, it acknowledges a message after its handler.
    task_acks_late=True,
    task_ignore_result=True,
    worker_disable_rate_limits=True,
    worker_enable_remote_control=False,
    # Large enough that every receive asks for the 10 messages that SQS allows.
    worker_prefetch_multiplier=10,
)
task = app.task(name="handle")(handle)
