"""The Celery part of `chaos ageing`. At each SIGUSR1, the sender runs a chord and prints its result."""

import os
import signal
import sys

import laneway.celery  # noqa: F401
from celery import Celery, chord


def double(n: int) -> int:
    return 2 * n


def total(parts: list[int]) -> int:
    return sum(parts)


nodes = os.environ["LANEWAY_URL"].replace(",", ";").replace("http://", "laneway://")
app = Celery("shop", broker=nodes, backend=nodes)
double_task = app.task(double, name="double")
total_task = app.task(total, name="total")

if sys.argv[1] == "work":
    app.worker_main(["--quiet", "worker", "--pool=threads", "--concurrency=4"])
else:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    print("ready", flush=True)
    while signal.sigwait([signal.SIGUSR1]):
        result = chord(double_task.s(n) for n in range(10))(total_task.s())
        print(result.get(timeout=60, interval=0.05), flush=True)
