"""Runs one Celery application on Redis with `appendfsync always`, on one Laneway node, and on three.

Each is both the broker and the result backend, and starts afresh for each run, with one client and one prefork worker.
The rate is of batches of 500 tasks whose results are then read. The time from `delay` to `get` is of one task at a time.
Every round runs all three, in the reverse order of the round before.

Run it with a Python that has the package `laneway[celery]` and the `redis` of requirements.txt. It needs `redis-server`.
"""

import argparse
import atexit
import contextlib
import http.client
import json
import os
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
WAIT_SECONDS = 120
REDIS, NODES = "Redis", {"Laneway, one node": 1, "Laneway, three nodes": 3}

Figures = dict[str, float]


@contextlib.contextmanager
def running(command: list[str], log: Path, environment: dict[str, str]) -> Iterator[None]:
    with log.open("w") as output:
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        yield
    except Exception:
        print(f"the log of {command[0]} ends with:\n{log.read_text()[-4000:]}", file=sys.stderr)
        raise
    finally:
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(30)
        process.kill()
        process.wait()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"gave up waiting for {what}")
        time.sleep(0.05)


def is_ready(address: str) -> bool:
    with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection(address, timeout=5)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    return False


@contextlib.contextmanager
def broker(name: str, binary: str, folder: Path, environment: dict[str, str]) -> Iterator[str]:
    """Yields its URL."""
    log = folder / "broker.log"
    if name == REDIS:
        # An accepted connection keeps the system from assigning the port again.
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
            atexit.register(server.accept()[0].close)
            port = server.getsockname()[1]
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", str(folder), "--save", ""]
        with running([*command, "--appendonly", "yes", "--appendfsync", "always"], log, environment):
            wait_until("Redis", lambda: "Ready to accept connections" in log.read_text())
            yield f"redis://127.0.0.1:{port}"
        return

    def addresses() -> set[str]:
        return set(re.findall(r"^(?:node \d|console): http://(127\.0\.0\.1:\d+)", log.read_text(), re.MULTILINE))

    command = [binary, "dev", "--listen", "127.0.0.1:0", "--data", str(folder / "data")]
    with running([*command, "--nodes", str(NODES[name])] if NODES[name] > 1 else command, log, environment):
        wait_until("Laneway", lambda: len(addresses()) == NODES[name] and all(map(is_ready, addresses())))
        yield ";".join(f"laneway://{address}" for address in sorted(addresses()))


def measure(name: str, options: argparse.Namespace) -> Figures:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("LANEWAY_", "CELERY_"))}
    with (
        tempfile.TemporaryDirectory(dir=options.folder) as folder,
        broker(name, options.binary, Path(folder), environment) as url,
    ):
        environment["BENCHMARK_URL"] = url
        worker = [sys.executable, "-m", "celery", "--workdir", str(HERE), "--app", "benchmark_app", "worker"]
        with running([*worker, "--concurrency", str(options.concurrency)], Path(folder, "worker.log"), environment):
            client = [sys.executable, str(HERE / "benchmark_app.py"), str(options.seconds)]
            figures: Figures = json.loads(subprocess.check_output(client, env=environment))
            return figures


def report(rounds: list[dict[str, Figures]]) -> None:
    print("| Broker and backend | Tasks a second | `delay` to `get`, median | 99th percentile |")
    print("| --- | --- | --- | --- |")
    for name in (REDIS, *NODES):
        cells = []
        for figure, form in (("rate", "{:,.0f}"), ("median", "{:.1f} ms"), ("p99", "{:.1f} ms")):
            cell = form.format(statistics.median(runs[name][figure] for runs in rounds))
            ratios = [runs[name][figure] / runs[REDIS][figure] for runs in rounds]
            spread = f" ({statistics.median(ratios):.2f} of Redis; {min(ratios):.2f} to {max(ratios):.2f})"
            cells.append(cell if name == REDIS else cell + spread)
        print(f"| {name} | {' | '.join(cells)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the laneway binary; use a release build")
    parser.add_argument("--rounds", type=int, default=4, help="runs of each broker (default: 4)")
    parser.add_argument("--seconds", type=float, default=4, help="of batches in a run; single tasks get half (default: 4)")
    parser.add_argument("--concurrency", type=int, default=2, help="the worker's processes (default: 2)")
    parser.add_argument("--folder", type=Path, default=HERE.parents[2] / "target", help="for the data; it must be on a disk")
    options = parser.parse_args()
    for program in (options.binary, "redis-server"):
        if not shutil.which(program):
            parser.error(f"cannot find the program {program}")
    if min(options.rounds, options.seconds, options.concurrency) <= 0:
        parser.error("--rounds, --seconds and --concurrency must be positive")
    options.folder.mkdir(parents=True, exist_ok=True)

    rounds: list[dict[str, Figures]] = []
    for number in range(options.rounds):
        rounds.append({})
        for name in [REDIS, *NODES][:: -1 if number % 2 else 1]:
            rounds[-1][name] = figures = measure(name, options)
            print(f"round {number + 1}, {name}: {figures['rate']:,.0f} a second, {figures['median']:.1f} ms", file=sys.stderr)
    report(rounds)


if __name__ == "__main__":
    main()
