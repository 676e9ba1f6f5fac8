"""A Celery worker completes 1,000 tasks while a partition leader is killed.

Printing `kill N` asks the runner to kill node N; it responds with `ready N` once the node is back.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from celery import Celery

TASKS = 1000
URLS = os.environ["LANEWAY_URLS"].split(",")


def broker_url(url: str) -> str:
    return url.replace("http://", f"sqs://{os.environ['AWS_ACCESS_KEY_ID']}:{os.environ['AWS_SECRET_ACCESS_KEY']}@")


def record(path: str, number: int) -> None:
    with open(path, "a") as file:
        file.write(f"{number}\n")


app = Celery(broker=broker_url(URLS[0]))
app.conf.update(
    broker_transport_options={"region": "us-east-1", "visibility_timeout": 30, "polling_interval": 0, "wait_time_seconds": 1},
    task_acks_late=True,
    # Prefetched tasks must finish within the visibility timeout, or their handles are superseded.
    worker_prefetch_multiplier=10,
)
task = app.task(name="record")(record)


def wait_for(done: Path, count: int) -> None:
    deadline = time.monotonic() + 300
    while (completed := len(set(done.read_text().split()))) < count:
        assert time.monotonic() < deadline, f"only {completed} of {count} tasks completed"
        time.sleep(0.05)


def main(done: Path) -> None:
    groups = json.load(urllib.request.urlopen(f"{URLS[0]}/admin/v1/cluster"))["groups"]
    leader = next(group["leader"] for group in groups if group["partition"] != "catalog" and group["leader"])
    # Celery takes one endpoint, so it uses a node that survives.
    app.conf.broker_url = broker_url(URLS[leader % len(URLS)])
    options = ["--app", Path(__file__).stem, "--broker", app.conf.broker_url, "--quiet", "worker", "--concurrency", "2"]
    with subprocess.Popen([sys.executable, "-m", "celery", *options], cwd=Path(__file__).parent, stdin=subprocess.DEVNULL, stdout=sys.stderr) as worker:
        try:
            for number in range(TASKS):
                if number == TASKS // 2:
                    wait_for(done, TASKS // 10)
                    print(f"kill {leader}", flush=True)
                task.delay(str(done), number)
            assert input() == f"ready {leader}"
            wait_for(done, TASKS)
        finally:
            worker.terminate()
            # A warm shutdown can wait long for a broker that is gone.
            with contextlib.suppress(subprocess.TimeoutExpired):
                worker.wait(30)
            worker.kill()
    print(f"Celery: {TASKS} tasks completed in {len(done.read_text().split())} runs")


if __name__ == "__main__":
    with tempfile.NamedTemporaryFile() as results:
        main(Path(results.name))
