# mypy: allow-untyped-decorators
from handler import work

import laneway


@laneway.Client().message_queue("jobs").job
def task(job: laneway.Job, ms: int) -> int:
    return work(ms)


send = task.send


def bulk(count: int, ms: int) -> None:
    # A baseline before 0.8 lacks it.
    if hasattr(task, "send_many"):
        task.send_many([{"ms": ms}] * count)
    else:
        for _ in range(count):
            send(ms)


def call() -> None:
    # A baseline before 0.10 lacks it.
    if hasattr(task, "send_and_wait"):
        task.send_and_wait(0)
    else:
        send(0).result()
