"""The application of the scenarios. It does not import Laneway, and takes its URLs from variables."""

import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from celery import Celery
from kombu import Exchange, Queue


def note(task: Any, value: Any, gate: str = ".") -> Any:
    """Notes its start in a file, and then waits until the file `gate` exists."""
    with Path("started").open("a") as file:
        file.write(json.dumps({"value": value, "worker": task.request.hostname.partition("@")[0]}) + "\n")
    while not Path(gate).exists():
        time.sleep(0.1)
    return value


def total(_task: Any, numbers: list[int]) -> int:
    return sum(numbers)


def fail(_task: Any) -> None:
    raise KeyError("no such key")


def retry_twice(task: Any) -> Any:
    return task.request.retries if task.request.retries == 2 else task.retry(countdown=0.1)


def crash(task: Any) -> None:
    note(task, "crash")
    os.kill(os.getpid(), signal.SIGKILL)


def make_app(queues: dict[str, Any] | None = None, **settings: Any) -> Any:
    """`queues` has the options of each queue by its name."""
    app = Celery("scenarios")
    app.conf.update(settings)
    if queues:
        app.conf.task_queues = [Queue(name, Exchange(name), name, **queues[name]) for name in queues]
    for function in (note, total, fail, retry_twice, crash):
        app.task(name=function.__name__, bind=True, shared=False)(function)
    return app


if "SCENARIO_SETTINGS" in os.environ:
    app = make_app(**json.loads(os.environ["SCENARIO_SETTINGS"]))
