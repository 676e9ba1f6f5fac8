"""A broker process of a given size, and what the kernel says that it holds."""

import contextlib
import functools
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from client import HOST, MIB, WAIT_SECONDS, Connection, Request, Response, require, wait_until

# Runs in a mount namespace of its own. The node reads the limit as in a container, with either version of
# cgroups, but nothing enforces it, so a peak above it is measured.
SHOW_LIMIT = (
    "mount -t tmpfs none /sys/fs/cgroup && mkdir /sys/fs/cgroup/memory"
    ' && echo "$0" > /sys/fs/cgroup/memory.max && echo "$0" > /sys/fs/cgroup/memory/memory.limit_in_bytes'
    ' && exec "$@"'
)


@dataclass(frozen=True)
class Broker:
    binary: Path
    detects_limit: bool


def reserve_port() -> socket.socket:
    """While this socket is open, only a process that names the port can listen on it."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind((HOST, 0))
    return holder


@functools.cache
def takes_size(binary: Path) -> bool:
    """Releases before 0.7 can only be given the account that a container's limit would give them."""
    command = [str(binary), "check-config"]
    printed = subprocess.run(
        command, capture_output=True, env={"LANEWAY_PROCESS_BYTES_MAX": "1"}, check=False
    )
    return b"at least" in printed.stderr


class Node:
    def __init__(self, broker: Broker, folder: Path, number: int, size_mib: int, capped: bool, settings: str):
        binary = broker.binary
        self.size_mib = size_mib
        self.holders = [reserve_port() for _ in range(4)]
        self.port, self.tyo_port, self.peer_port, self.closed_port = (
            int(holder.getsockname()[1]) for holder in self.holders
        )
        self.log = folder / f"{number}.log"
        config = folder / f"{number}.toml"
        size = size_mib * MIB
        limit = f"process_bytes_max = {size}" if takes_size(binary) else f"memory_bytes_max = {size * 3 // 5}"
        launcher = [str(binary)]
        if broker.detects_limit:
            limit = ""
            launcher[:0] = ["unshare", "--map-root-user", "--mount", "/bin/sh", "-c", SHOW_LIMIT, str(size)]
        config.write_text(
            f"node = {number}\ndata_dir = 'data-{number}'\n{limit}\n"
            f"listen = '{HOST}:{self.port}'\ntyo.listen = '{HOST}:{self.tyo_port}'\n"
            f"master_key_file = 'master.key'\nwebhooks.allow = '{HOST}'\n{settings}"
        )
        self.check_command = [*launcher, "check-config", str(config)]
        self.command = [*launcher, "serve", "--config", str(config)]
        if capped:
            self.command[:0] = ["/bin/sh", "-c", f'ulimit -d {size_mib * 1024} && exec "$@"', "sh"]

    def start(self) -> None:
        checked = subprocess.run(self.check_command, capture_output=True, env={}, check=False)
        require(checked.returncode == 0, f"the node cannot start: {checked.stderr!r}")
        # Releases before 0.8 print no plan.
        plan = dict(re.findall(r"^ +(\w[\w ]*?) +([\d.]+) MiB$", checked.stdout.decode(), re.MULTILINE))
        require(not plan or float(plan["sum"]) == self.size_mib, f"the node plans for another size: {plan}")
        self.untracked_mib_max = float(plan["watermark"] if plan else "inf")
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, env={})

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def check_alive(self) -> None:
        if self.process.poll() is not None:
            require(False, f"the node ended with {self.process.returncode}: {self.log.read_bytes()[-400:]!r}")

    def wait_until_ready(self) -> None:
        wait_until("the node is ready", lambda: self.exchange(Request("GET /readyz")).ok)

    def usage(self) -> tuple[int, int]:
        """The peak of anonymous memory in MiB since `reset_peak`, and the threads now."""
        try:
            lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
            fields = {line.split(":")[0]: line.split()[1:] for line in lines}
            peak = max(int(fields["VmHWM"][0]) - int(fields["RssFile"][0]), int(fields["RssAnon"][0]))
            return peak // 1024, int(fields["Threads"][0])
        except (OSError, KeyError):
            # The process has ended, which `check_alive` reports.
            return 0, 0

    def untracked_mib(self) -> int:
        """What the process holds beyond its account, or 0 while it is down."""
        with contextlib.suppress(OSError):
            page = Connection(self.port).exchange(Request("GET /metrics/prometheus")).body
            if sample := re.search(rb"^laneway_memory_untracked_bytes (\d+)", page, re.MULTILINE):
                return int(sample[1]) // MIB
        return 0

    def reset_peak(self) -> None:
        self.check_alive()
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")

    def port_for(self, request: Request) -> int:
        return self.tyo_port if request.line.startswith("tyo ") else self.port

    def exchange(self, request: Request) -> Response:
        self.check_alive()
        try:
            return Connection(self.port_for(request)).exchange(request)
        except ConnectionError as error:
            return Response(0, repr(error).encode())

    def call(self, line: str, body: bytes = b"") -> Response:
        """Repeats a request while the node asks for that, as a client would. It must then succeed."""
        deadline = time.monotonic() + WAIT_SECONDS
        while not (response := self.exchange(Request(line, body))).ok:
            may_repeat = response.is_refusal or response.status == 503
            require(may_repeat and time.monotonic() < deadline, f"{line[:80]}: {response}")
            time.sleep(0.1)
        return response

    def metrics(self) -> dict[str, float]:
        lines = self.call("GET /metrics/prometheus").body.decode().splitlines()
        samples = (
            line.removeprefix("laneway_").rsplit(" ", 1) for line in lines if line.startswith("laneway_")
        )
        return {name: float(value) for name, value in samples}

    def fullness(self) -> float:
        """Stored state as a part of its limit."""
        metrics = self.metrics()
        stored = sum(
            metrics[f'memory_bytes{{kind="{kind}"}}'] for kind in ("catalog", "partitions", "topics")
        )
        return stored / metrics["memory_stored_bytes_max"]


@contextlib.contextmanager
def cluster(
    broker: Broker,
    size_mib: int,
    count: int = 1,
    capped: bool = False,
    archive: bool = False,
    settings: str = "",
) -> Iterator[list[Node]]:
    """Starts nodes with `settings` and the defaults. `capped` also enforces their size with `ulimit -d`."""
    with contextlib.ExitStack() as stack:
        folder = Path(tempfile.mkdtemp(prefix="laneway-flood-"))
        stack.callback(shutil.rmtree, folder)
        (folder / "master.key").write_text("07" * 32)
        settings += f"archive.url = '{(folder / 'archive').as_uri()}'\n" if archive else ""
        nodes = [Node(broker, folder, at + 1, size_mib, capped, settings) for at in range(count)]
        peers = (
            f"[[nodes]]\nnode = {at + 1}\npeer = '{HOST}:{it.peer_port}'\n" for at, it in enumerate(nodes)
        )
        (folder / "cluster.toml").write_text("".join(peers))
        for node in nodes:
            for holder in node.holders:
                stack.enter_context(holder)
            node.start()
            stack.callback(node.kill)
        for node in nodes:
            node.wait_until_ready()
        yield nodes
