"""The application of `benchmark.py`, with Celery's default settings. Run as a script, it is the client."""

import json
import os
import statistics
import sys
import time

import laneway.celery  # noqa: F401
from celery import Celery

BATCH = 500
WAIT_SECONDS = 60

app = Celery("benchmark", broker=os.environ["BENCHMARK_URL"], backend=os.environ["BENCHMARK_URL"])


def echo(value: str) -> str:
    return value


task = app.task(echo, name="echo")


def run(count: int) -> float:
    """Sends the tasks, then reads their results, and returns the seconds that it took."""
    started, value = time.perf_counter(), "x" * 100
    for result in [task.delay(value) for _ in range(count)]:
        if result.get(WAIT_SECONDS) != value:
            raise RuntimeError("a result is wrong")
    return time.perf_counter() - started


def repeat(count: int, seconds: float) -> list[float]:
    times = [run(count), run(count)]
    while sum(times) < seconds:
        times.append(run(count))
    return times


if __name__ == "__main__":
    seconds = float(sys.argv[1])
    # The first waits for the worker.
    run(1)
    run(100)
    singles, batches = repeat(1, seconds / 2), repeat(BATCH, seconds)
    figures = {
        "rate": BATCH * len(batches) / sum(batches),
        "median": statistics.median(singles) * 1000,
        "p99": statistics.quantiles(singles, n=100, method="inclusive")[98] * 1000,
    }
    print(json.dumps(figures))
