"""A new broker with its clients, and what it has counted."""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
HOST = "127.0.0.1"
TIMEOUT_SECONDS = 120

Row = dict[str, float]
Ask = Callable[..., Any]

METRICS = {
    "requests": r"laneway_http_requests_total\S+",
    "peer requests": "laneway_peer_requests_total",
    "syncs": "laneway_wal_syncs_total",
    "connections": "laneway_http_connections",
}
# The election timeouts are raised, so that a busy machine causes no elections.
CLUSTER = "partitions = 4\nreplicas = {replicas}\n[raft]\nelection_ms_min = 2000\nelection_ms_max = 3000\n"


class Rig(ExitStack):
    """Leaving it ends all its processes. It uses 23 ports from `port` on."""

    def __init__(self, side: str, port: int, tree: Path) -> None:
        super().__init__()
        self.side, self.port, self.tree = side, port, tree
        self.pids: list[int] = []
        self.urls: list[str] = []
        # The system's temporary folder may be in memory, where a sync costs nothing.
        (ROOT / "target").mkdir(exist_ok=True)
        folder = tempfile.TemporaryDirectory(prefix="fleet-", dir=ROOT / "target")
        self.folder = Path(self.enter_context(folder))
        for name in ("app.mjs", "app.py", "queues.py"):
            shutil.copy(HERE / name, self.folder)
        if side == "bullmq":
            (self.folder / "node_modules").symlink_to(HERE / "node_modules")
        else:
            (self.folder / "node_modules").mkdir()
            (self.folder / "node_modules/laneway").symlink_to(tree / "crates/clients/typescript")

    def start(self, *command: str | Path) -> "subprocess.Popen[str]":
        env = {name: value for name, value in os.environ.items() if not name.startswith("LANEWAY_")}
        env |= {"REDIS_PORT": str(self.port), "PYTHONPATH": str(self.tree / "crates/clients/python/src")}
        if self.urls:
            env["LANEWAY_URL"] = ",".join(self.urls)
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, cwd=self.folder, env=env, stdin=pipe, stdout=pipe, text=True)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def start_redis(self, binary: Path) -> None:
        flags = ["--bind", HOST, "--port", str(self.port), "--save", "", "--logfile", "log"]
        self.pids = [self.start(binary, *flags, "--appendonly", "yes", "--appendfsync", "always").pid]
        wait_for("Redis", lambda: "requests" in self.redis_counts())

    def start_laneway(self, binary: Path, nodes: int) -> None:
        peers = [f'[[nodes]]\nnode = {n + 1}\npeer = "{HOST}:{self.port + 20 + n}"\n' for n in range(nodes)]
        cluster = CLUSTER.format(replicas=nodes) + "".join(peers if nodes > 1 else [])
        (self.folder / "cluster.toml").write_text(cluster)
        for n in range(nodes):
            config = self.folder / f"{n}.toml"
            listen = f"{HOST}:{self.port + n}"
            config.write_text(f'node = {n + 1}\nlisten = "{listen}"\ndata_dir = "{n}"\nlog_level = "error"\n')
            self.pids.append(self.start(binary, "serve", "--config", config).pid)
        self.urls = [f"http://{HOST}:{self.port + n}" for n in range(nodes)]
        wait_for("the cluster", self.is_settled)

    def is_settled(self) -> bool:
        for url in self.urls:
            get(f"{url}/readyz")
        placement = json.loads(get(f"{self.urls[0]}/api/v1/cluster/placement"))
        is_spread = all(each["leader"] == each["targetLeader"] for each in placement["partitions"])
        return len(self.urls) == 1 or bool(placement["replicas"] and placement["settled"] and is_spread)

    def client(self, *command: str) -> Ask:
        process = self.start(*command)

        def ask(name: str, *arguments: object) -> Any:
            assert process.stdin and process.stdout
            print(json.dumps([name, arguments]), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline() or sys.exit(f"{command} has ended"))

        return ask

    def node_client(self) -> Ask:
        return self.client("node", "app.mjs", self.side)

    def workers(self, count: int) -> Ask:
        ask = self.client(sys.executable, "app.py") if self.side == "python" else self.node_client()
        ask("work", count)
        return ask

    def counts(self) -> Row:
        # These are the clocks that Linux's `clock_getcpuclockid` names, which are finer than /proc's.
        cpu = 1000 * sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)
        return {"CPU ms": cpu} | (self.laneway_counts() if self.urls else self.redis_counts())

    def redis_counts(self) -> Row:
        with socket.create_connection((HOST, self.port)) as redis:
            redis.sendall(b"INFO\r\nQUIT\r\n")
            text = redis.makefile().read()
        others = total("connected_clients", text) - 1
        return {"requests": total("total_reads_processed", text), "connections": others}

    def laneway_counts(self) -> Row:
        text = "".join(get(f"{url}/metrics/prometheus") for url in self.urls)
        row = {name: total(pattern, text) for name, pattern in METRICS.items()}
        row["connections"] -= len(self.urls)
        indexes = re.findall(r"^laneway_partition_last_index(\S+) (\d+)", text, re.MULTILINE)
        # The replica that is furthest ahead comes last, and counts.
        row["entries"] = sum(dict(sorted((partition, int(index)) for partition, index in indexes)).values())
        return row

    def measure(self, work: Callable[[], object], count: float) -> Row:
        """What one of `count` operations costs, and the connections at the end."""
        before = self.counts()
        work()
        after = self.counts()
        row = {name: (value - before[name]) / count for name, value in after.items()}
        return row | {"connections": after["connections"]}


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError):
            if condition():
                return
        time.sleep(0.2)
    sys.exit(f"{what} did not become ready")


def get(url: str) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as response:
        return str(response.read().decode())


def total(pattern: str, text: str) -> float:
    return sum(map(float, re.findall(rf"^{pattern}[\s:]+([\d.e+]+)", text, re.MULTILINE)))
