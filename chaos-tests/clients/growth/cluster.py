"""A new cluster on loopback, and what it has used. It needs Linux."""

import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
HOST = "127.0.0.1"
PEER_PORT_OFFSET = 20
TIMEOUT_SECONDS = 120
# A node closes a connection that is idle for much longer.
REUSE_SECONDS = 2


class Refused(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


class Node:
    """Threads may share it. Each has its own connection."""

    def __init__(self, process: "subprocess.Popen[bytes]", port: int) -> None:
        self.process = process
        self.port = port
        self.local = threading.local()

    def request(self, method: str, path: str, body: str | None = None) -> str:
        local = self.local
        if time.monotonic() > getattr(local, "reusable_until", 0):
            local.connection = HTTPConnection(HOST, self.port, timeout=TIMEOUT_SECONDS)
        local.reusable_until = 0
        local.connection.request(method, path, body and body.encode(), {"content-type": "application/json"})
        response = local.connection.getresponse()
        text: str = response.read().decode()
        local.reusable_until = time.monotonic() + REUSE_SECONDS
        if response.status >= 300:
            raise Refused(response.status, text)
        return text

    def get(self, path: str) -> str:
        return self.request("GET", path)

    def post(self, path: str, body: object) -> Any:
        return json.loads(self.request("POST", path, json.dumps(body)))


class Cluster:
    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes

    def metric(self, series: str) -> float:
        """The sum over the nodes."""
        text = "".join(node.get("/metrics/prometheus") for node in self.nodes)
        values = re.findall(rf"^{re.escape(series)} (\S+)", text, re.MULTILINE)
        if not values:
            sys.exit(f"no node reports {series}")
        return sum(map(float, values))

    def anonymous_mib(self) -> float:
        status = "".join(Path(f"/proc/{node.process.pid}/status").read_text() for node in self.nodes)
        return sum(map(float, re.findall(r"^RssAnon:\s+(\d+)", status, re.MULTILINE))) / 1024

    def cpu_seconds(self) -> float:
        """Reads the clocks that `clock_getcpuclockid` names, because /proc counts in steps of 10 ms."""
        return sum(time.clock_gettime(~node.process.pid << 3 | 2) for node in self.nodes)

    def is_settled(self) -> bool:
        for node in self.nodes:
            node.get("/readyz")
        if len(self.nodes) == 1:
            return True
        placement = json.loads(self.nodes[0].get("/api/v1/cluster/placement"))
        is_spread = all(it["leader"] == it["targetLeader"] for it in placement["partitions"])
        return bool(placement["replicas"] and placement["settled"] and is_spread)

    def wait_until_settled(self) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline and all(node.process.poll() is None for node in self.nodes):
            with suppress(OSError, Refused):
                if self.is_settled():
                    return
            time.sleep(0.2)
        sys.exit("a node has ended, or the cluster did not settle")


def cluster_file(port: int, nodes: int, partitions: int) -> str:
    text = f"partitions = {partitions}\nreplicas = {min(nodes, 3)}\n"
    # Otherwise a busy machine would cause elections.
    text += "[raft]\nelection_ms_min = 2000\nelection_ms_max = 3000\n"
    for index in range(nodes if nodes > 1 else 0):
        text += f'[[nodes]]\nnode = {index + 1}\npeer = "{HOST}:{port + PEER_PORT_OFFSET + index}"\n'
    return text


@contextmanager
def start(
    binary: Path, port: int, nodes: int = 1, partitions: int = 4, shared: str = "", own: str = ""
) -> Iterator[Cluster]:
    """`shared` is added to the cluster's file, and `own` to that of each node."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("LANEWAY_")}
    # The system's temporary folder may be in memory.
    (ROOT / "target").mkdir(exist_ok=True)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="growth-", dir=ROOT / "target")))
        (folder / "cluster.toml").write_text(cluster_file(port, nodes, partitions) + shared)
        cluster = Cluster([])
        for index in range(nodes):
            config = folder / f"{index}.toml"
            config.write_text(
                f'node = {index + 1}\nlisten = "{HOST}:{port + index}"\ndata_dir = "data-{index}"\n'
                f'log_level = "error"\n{own}'
            )
            process = subprocess.Popen([binary, "serve", "--config", config], cwd=folder, env=env)
            stack.callback(process.wait)
            stack.callback(process.kill)
            cluster.nodes.append(Node(process, port + index))
        cluster.wait_until_settled()
        yield cluster
