"""Compares the Python and TypeScript workers with Celery and sqs-consumer, which use the SQS API of the same cluster.

Each run starts one worker process with an empty handler on a prefilled standard queue. The rate is taken from the broker's counts, so
only acknowledged messages count, and it starts after a warm-up. Every round runs all workers, in the reverse order of the round before.
"""

import argparse
import base64
import contextlib
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TOOLS = ROOT / "target/library-benchmark"
PYTHON = str(TOOLS / "venv/bin/python")
PYTHON_PACKAGES = ["boto3==1.45.8", "botocore==1.45.8", "celery==5.7.0", "kombu==5.7.0", "pycurl==7.49.1"]
NPM_PACKAGES = ["@aws-sdk/client-sqs@3.1193.0", "sqs-consumer@14.2.8"]
PAYLOAD = json.dumps("x" * 100)
SEND_BATCH = 100
WARM_UP_SECONDS = 1
WAIT_SECONDS_MAX = 120
# A proxy from the environment must not get between the script and the cluster.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@dataclass(frozen=True)
class Contender:
    name: str
    queue: str
    command: list[str]
    # The queues of the contenders that it is compared with. The fastest of each round counts.
    peers: tuple[str, ...] = ()


def contenders(concurrency: int) -> list[Contender]:
    python, node = [PYTHON, str(HERE / "benchmark_python.py")], ["node", str(TOOLS / "benchmark_node.mjs")]
    celery = [PYTHON, "-m", "celery", "--app", "benchmark_celery", "--quiet", "worker", "--concurrency", str(concurrency)]
    celery += ["--without-gossip", "--without-mingle", "--without-heartbeat", "--pool"]
    pools = ("threads", "solo", "prefork")
    celeries = tuple(f"celery-{pool}" for pool in pools)
    return [
        Contender("Laneway, Python sync", "sync", [*python, "sync"], celeries),
        *(Contender(f"Celery, {pool} pool", f"celery-{pool}", [*celery, pool]) for pool in pools),
        Contender("Laneway, Python asyncio", "asyncio", [*python, "asyncio"], celeries),
        Contender("Laneway, TypeScript", "typescript", [*node, "laneway"], ("sqs-consumer",)),
        Contender("sqs-consumer", "sqs-consumer", [*node, "sqs-consumer"]),
    ]


def install() -> None:
    def run(*command: str | Path, cwd: Path = TOOLS) -> None:
        subprocess.run(command, cwd=cwd, check=True, stdout=sys.stderr)

    TOOLS.mkdir(parents=True, exist_ok=True)
    if not Path(PYTHON).exists():
        run(sys.executable, "-m", "venv", "venv")
    run(PYTHON, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *PYTHON_PACKAGES, ROOT / "crates/clients/python")
    npm = ("npm", "--silent", "--no-audit", "--no-fund", "--no-update-notifier")
    package = ROOT / "crates/clients/typescript"
    if not (package / "node_modules").exists():
        run(*npm, "ci", cwd=package)
    with tempfile.TemporaryDirectory() as folder:
        run(*npm, "pack", "--pack-destination", folder, cwd=package)
        shutil.rmtree(TOOLS / "node_modules/laneway", ignore_errors=True)
        run(*npm, "install", "--no-save", "--prefix", TOOLS, *NPM_PACKAGES, *Path(folder).iterdir())
    shutil.copy(HERE / "benchmark_node.mjs", TOOLS)


def call(url: str, body: object = None) -> Any:
    with OPENER.open(url, None if body is None else json.dumps(body).encode(), timeout=WAIT_SECONDS_MAX) as response:
        return json.load(response)


def wait_until(what: str, process: subprocess.Popen[bytes], condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if process.poll() is not None or time.monotonic() > deadline:
            raise RuntimeError(f"gave up waiting for {what}")
        time.sleep(0.05)


@contextlib.contextmanager
def running(command: list[str], log: Path, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("w") as output, subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as process:
        try:
            yield process
        except RuntimeError as error:
            raise RuntimeError(f"{error}; the log of {command[0]} ends with:\n{log.read_text()[-4000:]}") from None
        finally:
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(30)
            process.kill()


def is_ready(url: str) -> bool:
    with contextlib.suppress(OSError), OPENER.open(f"{url}/readyz", timeout=5):
        return True
    return False


@contextlib.contextmanager
def cluster(binary: str, folder: Path) -> Iterator[str]:
    """Yields the URL of node 1. All workers use it, because the SQS clients take only one."""
    log = folder / "nodes.log"

    def urls() -> list[str]:
        return re.findall(r"^node \d: (http://127\.0\.0\.1:\d+),", log.read_text(), re.MULTILINE)

    with running([binary, "dev", "--nodes", "3", "--listen", "127.0.0.1:0", "--data", str(folder / "data")], log) as process:
        wait_until("the cluster", process, lambda: len(urls()) >= 3 and all(map(is_ready, urls())))
        yield urls()[0]


def environment(url: str, queue: str, concurrency: int) -> dict[str, str]:
    """Keeps the SDKs away from Amazon, the instance metadata service, proxies and the developer's own credentials."""
    return {name: os.environ[name] for name in ("PATH", "LD_LIBRARY_PATH") if name in os.environ} | {
        "LANEWAY_URL": url,
        "BENCHMARK_QUEUE": queue,
        "BENCHMARK_CONCURRENCY": str(concurrency),
        "AWS_ENDPOINT_URL": url,
        "AWS_ACCESS_KEY_ID": "dummy",
        "AWS_SECRET_ACCESS_KEY": "dummy",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "PYTHONPATH": str(HERE),
        "PYTHONPYCACHEPREFIX": str(TOOLS / "bytecode"),
    }


def celery_bodies(url: str) -> Callable[[], str]:
    """Celery publishes too slowly to fill a queue, so it publishes one task, which is then copied with new ids."""
    call(f"{url}/v1/queues", {"name": "sample"})
    publish = f"import benchmark_celery; print(benchmark_celery.task.delay({PAYLOAD}).id)"
    task_id = subprocess.check_output([PYTHON, "-c", publish], env=environment(url, "sample", 1)).strip()
    sample = base64.b64decode(call(f"{url}/v1/queues/sample/receive", {"waitTime": 20})["messages"][0]["body"])
    return lambda: base64.b64encode(sample.replace(task_id, str(uuid.uuid4()).encode())).decode()


def backlog(queue_url: str) -> int:
    counts = call(queue_url)["approximate"]
    return int(counts["visible"] + counts["inFlight"])


def fill(queue_url: str, messages: int, body: Callable[[], str]) -> None:
    def send(_: int) -> None:
        call(f"{queue_url}/messages", {"messages": [{"body": body()} for _ in range(SEND_BATCH)]})

    with ThreadPoolExecutor(8) as senders:
        list(senders.map(send, range(0, messages - backlog(queue_url), SEND_BATCH)))


def measure(queue_url: str, worker: subprocess.Popen[bytes], seconds: float) -> float:
    """The warm-up and the measurement end early if the queue runs low, so that the worker never waits for messages."""
    full = backlog(queue_url)

    def drain(seconds: float, floor: float) -> tuple[float, int]:
        end = time.monotonic() + seconds
        wait_until("the end of the run", worker, lambda: time.monotonic() >= end or backlog(queue_url) <= floor)
        left = backlog(queue_url)
        return time.monotonic(), left

    wait_until("the first acknowledgment", worker, lambda: backlog(queue_url) < full)
    started, before = drain(WARM_UP_SECONDS, full * 0.75)
    ended, after = drain(seconds, full * 0.2)
    if after == 0:
        raise RuntimeError("the queue ran empty: raise --messages")
    if after == before:
        raise RuntimeError("the worker acknowledged nothing during the measurement: raise --seconds")
    return (before - after) / (ended - started)


def report(workers: list[Contender], rounds: list[dict[str, float]]) -> None:
    print("| Worker | Messages a second (median) | Lowest to highest | Ratio to the fastest peer (median of rounds) |")
    print("| --- | --- | --- | --- |")
    for worker in workers:
        rates = [rates[worker.queue] for rates in rounds]
        ratios = [rates[worker.queue] / max(rates[peer] for peer in worker.peers) for rates in rounds if worker.peers]
        ratio = f"{statistics.median(ratios):.1f}" if ratios else ""
        print(f"| {worker.name} | {statistics.median(rates):,.0f} | {min(rates):,.0f} to {max(rates):,.0f} | {ratio} |")


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("binary", help="the laneway binary; use a release build")
    parser.add_argument("--rounds", type=positive, default=3, help="runs of each worker")
    parser.add_argument("--seconds", type=positive, default=3, help="the longest measurement of a run")
    parser.add_argument("--messages", type=positive, default=100_000, help="the backlog of a Laneway worker; slower ones get a part of it")
    parser.add_argument("--concurrency", type=positive, default=10, help="handlers at once, in every worker")
    parser.add_argument("--no-install", action="store_true", help="use the packages of the last run")
    options = parser.parse_args()
    if not shutil.which(options.binary):
        parser.error(f"{options.binary} is not an executable file")
    if not options.no_install:
        install()

    workers = contenders(options.concurrency)
    rounds: list[dict[str, float]] = []
    with tempfile.TemporaryDirectory(dir=TOOLS) as folder, cluster(options.binary, Path(folder)) as url:
        celery_body = celery_bodies(url)
        for number in range(options.rounds):
            rounds.append({})
            for worker in reversed(workers) if number % 2 else workers:
                queue_url, is_celery = f"{url}/v1/queues/{worker.queue}", worker.queue.startswith("celery")
                call(f"{url}/v1/queues", {"name": worker.queue})
                messages = options.messages // (1 if worker.peers else 10 if is_celery else 2)
                fill(queue_url, messages, celery_body if is_celery else lambda: PAYLOAD)
                with running(worker.command, Path(folder) / "worker.log", environment(url, worker.queue, options.concurrency)) as process:
                    rounds[-1][worker.queue] = rate = measure(queue_url, process, options.seconds)
                print(f"round {number + 1}, {worker.name}: {rate:,.0f} messages a second", file=sys.stderr)
    report(workers, rounds)


if __name__ == "__main__":
    main()
