# mypy: disable-error-code="import"
"""One round of one side, on a new broker."""

import json
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil
from sides import HERE, ROOT, SIDES, Side

HOST = "127.0.0.1"
SINGLE_SENDS = 1000
SLOW_JOBS = 1000
TIMEOUT_SECONDS = 120

Figures = dict[str, float]
Process = subprocess.Popen[bytes]


class Options:
    binary: Path
    sides: list[str]
    baseline: Path | None
    rounds: int
    jobs: int
    nodes: int
    sync_ms: int | None
    redis_fsync: str
    redis_server: Path


class Seconds(NamedTuple):
    elapsed: float
    worker_cpu: float
    broker_cpu: float


def measure(side: Side, options: Options) -> Figures:
    # The system's temporary folder may be in memory, where a sync costs nothing.
    (ROOT / "target").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(
        prefix="first-job-", dir=ROOT / "target", ignore_cleanup_errors=True
    ) as folder:
        return Round(side, options, Path(folder)).run()


class Round:
    def __init__(self, side: Side, options: Options, folder: Path) -> None:
        self.side = side
        self.options = options
        self.folder = folder
        self.done = folder / "done"
        self.ports = free_ports(options.nodes)
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("LANEWAY_")}
        shutil.copytree(HERE / "apps", folder, dirs_exist_ok=True)
        self.done.touch()
        if side.tree:
            self.env["LANEWAY_URL"] = ",".join(f"http://{HOST}:{port}" for port in self.ports)
            self.env["PYTHONPATH"] = str(side.tree / "crates/clients/python/src")
            (folder / "node_modules").mkdir()
            (folder / "node_modules/laneway").symlink_to(side.tree / "crates/clients/typescript")
            (folder / "first_job").symlink_to(side.tree / "target/release/examples/first_job")
        else:
            self.env["REDIS_URL"] = f"redis://{HOST}:{self.ports[0]}"
            (folder / "node_modules").symlink_to(HERE / "node_modules")

    def run(self) -> Figures:
        jobs = self.options.jobs
        with self.laneway() if self.side.tree else self.redis() as broker:
            send, bulk = self.drive(("send", [0], SINGLE_SENDS), ("bulk", [jobs, 0], 1))
            with self.start(self.side.worker) as worker:
                quick = self.drain(SINGLE_SENDS + jobs, worker, broker)
                # Dramatiq polls for work, so its calls are slow.
                [call] = self.drive(("call", [], 10 if self.side is SIDES["dramatiq"] else 100))
            # The broker must drop the killed worker's long polls, or they would lease the next jobs.
            time.sleep(0.3)
            os.truncate(self.done, 0)
            self.drive(("bulk", [SLOW_JOBS, 10], 1))
            with self.start(self.side.worker) as worker:
                slow = self.drain(SLOW_JOBS, worker, broker)
        return {
            "empty jobs a second": 1 / quick.elapsed,
            "jobs of 10 ms a second": 1 / slow.elapsed,
            "sends in bulk a second": jobs / bulk,
            "one send, ms": send * 1e3,
            "from a send to its result, ms": call * 1e3,
            "the worker's CPU for a job, µs": quick.worker_cpu * 1e6,
            "the broker's CPU for a job, µs": quick.broker_cpu * 1e6,
        }

    def drive(self, *steps: tuple[str, list[int], int]) -> list[float]:
        """Returns the median seconds of each step."""
        command = [*self.side.driver, json.dumps(steps)]
        output = subprocess.check_output(command, cwd=self.folder, env=self.env, timeout=TIMEOUT_SECONDS)
        return [median(json.loads(line)) for line in output.splitlines()]

    def drain(self, count: int, worker: Process, broker: Process) -> Seconds:
        """Returns the cost of one job. It leaves out the first tenth, which has the worker's start."""
        brokers = family(broker)
        self.wait(worker, lambda: self.done.stat().st_size >= count // 10)
        workers = family(worker)
        left = count - self.done.stat().st_size
        before = Seconds(time.monotonic(), cpu(workers), cpu(brokers))
        if left < count // 2:
            sys.exit("the worker is too fast to time so few jobs; raise --jobs")
        self.wait(worker, lambda: self.done.stat().st_size >= count)
        after = Seconds(time.monotonic(), cpu(workers), cpu(brokers))
        return Seconds(*((end - start) / left for start, end in zip(before, after, strict=True)))

    @contextmanager
    def laneway(self) -> Iterator[Process]:
        flags = ["--nodes", str(self.options.nodes), "--listen", f"{HOST}:{self.ports[0]}"]
        with self.start([self.options.binary, "dev", *flags], **self.slow_syncs()) as broker:
            for port in self.ports:
                self.wait(broker, partial(is_ready, port))
            # A new cluster takes a few seconds to spread its leaders.
            time.sleep(4 if self.options.nodes > 1 else 0.5)
            yield broker

    @contextmanager
    def redis(self) -> Iterator[Process]:
        flags = ["--bind", HOST, "--port", str(self.ports[0]), "--save", ""]
        flags += ["--appendonly", "yes", "--appendfsync", self.options.redis_fsync]
        with self.start([self.options.redis_server, *flags], **self.slow_syncs()) as broker:
            self.wait(broker, lambda: "Ready to accept" in self.log())
            yield broker

    def slow_syncs(self) -> dict[str, str]:
        if not self.options.sync_ms:
            return {}
        library = str(self.folder / "slow_sync.so")
        delay = f"-DDELAY_US={self.options.sync_ms * 1000}"
        subprocess.check_call(["cc", "-shared", "-fPIC", delay, "-o", library, HERE / "slow_sync.c"])
        return {"LD_PRELOAD": library}

    @contextmanager
    def start(self, command: Sequence[str | Path], **env: str) -> Iterator[Process]:
        with (self.folder / "log").open("a") as log:
            process = subprocess.Popen(command, cwd=self.folder, env=self.env | env, stdout=log, stderr=log)
        try:
            yield process
        finally:
            members = family(process) if process.poll() is None else []
            for member in members:
                with suppress(psutil.NoSuchProcess):
                    member.kill()
            process.wait()

    def wait(self, process: Process, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{process.args!r} has ended or timed out:\n{self.log()[-4000:]}")
            time.sleep(0.003)

    def log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")


def free_ports(count: int) -> range:
    """`laneway dev` needs consecutive ports, and those 1,000 higher for its peers."""
    for first in random.sample(range(20_000, 30_000), 100):
        ports = range(first, first + count)
        with suppress(OSError):
            for port in ports:
                socket.create_server((HOST, port)).close()
                socket.create_server((HOST, port + 1000)).close()
            return ports
    sys.exit("cannot find free ports")


def is_ready(port: int) -> bool:
    with suppress(OSError), closing(HTTPConnection(HOST, port, timeout=5)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    return False


def family(process: Process) -> list[psutil.Process]:
    parent = psutil.Process(process.pid)
    return [parent, *parent.children(recursive=True)]


def cpu(processes: list[psutil.Process]) -> float:
    """Reads the clocks that Linux's `clock_getcpuclockid` names, because psutil counts in steps of 10 ms."""
    return sum(time.clock_gettime(~process.pid << 3 | 2) for process in processes)
