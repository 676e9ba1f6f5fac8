"""Starts the servers and programs of one run on loopback, and ends them afterwards."""

import http.client
import os
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

HERE = Path(__file__).resolve().parent
WAIT = 240
NOBODY = 65534


def wait_until(what: str, condition: Callable[[], T | None], seconds: float = WAIT) -> T:
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"gave up waiting for {what}")
        time.sleep(0.2)
    return value


def get(port: int, path: str) -> str | None:
    """The body of a successful response."""
    with suppress(OSError), closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("GET", path)
        if (response := connection.getresponse()).status == 200:
            return response.read().decode()
    return None


class Program:
    """A process group and its log."""

    def __init__(self, command: Sequence[object], log: Path, **options: Any) -> None:
        self._log = log
        with log.open("w") as output:
            self.process = subprocess.Popen(
                [str(part) for part in command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                **options,
            )

    @property
    def log(self) -> str:
        return self._log.read_text(errors="replace")

    @property
    def has_ended(self) -> bool:
        return self.process.poll() is not None

    def await_log(self, text: str) -> None:
        wait_until(f"{text!r} in {self._log.name}", lambda: text in self.log or self.has_ended, 3 * WAIT)
        assert text in self.log, f"{self._log.stem} has ended"

    def finish(self) -> str:
        assert self.process.wait(3 * WAIT) == 0, f"{self._log.stem} has failed"
        return self.log

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.process.send_signal(how)
        self.process.wait(WAIT)

    def kill(self) -> None:
        if self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait(WAIT)


class Rig:
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack = folder, stack
        # Nothing else is inherited, so no program sees the caller's brokers or credentials.
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(folder), "PYTHONUNBUFFERED": "1"}

    def start(
        self, name: str, *command: object, variables: Mapping[str, str] | None = None, **options: Any
    ) -> Program:
        options = {"cwd": self.folder, "env": {**self.variables, **(variables or {})}, **options}
        program = Program(command, self.folder / f"{name}.log", **options)
        self.stack.callback(program.kill)
        return program

    def free_port(self) -> int:
        """An accepted connection keeps the system from assigning it again. A server can still listen."""
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
            self.stack.enter_context(server.accept()[0])
            return int(server.getsockname()[1])

    def lines(self, name: str) -> list[str]:
        path = self.folder / name
        return path.read_text().splitlines() if path.exists() else []

    def postgres(self) -> int:
        """Returns the port of a new server."""
        initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
        assert initdb, "PostgreSQL is not installed"
        port, data = self.free_port(), self.stack.enter_context(tempfile.TemporaryDirectory())
        options: dict[str, Any] = {"cwd": data}
        # It refuses to run as root.
        if os.geteuid() == 0:
            os.chown(data, NOBODY, NOBODY)
            options.update(user=NOBODY, group=NOBODY)
        self.start("initdb", initdb, "-D.", "-Upostgres", "-Atrust", "-EUTF8", "-N", **options).finish()
        command = [initdb.with_name("postgres"), "-D.", "-h127.0.0.1", "-k", "", "-F", "-p", port]
        server = self.start("postgres", *command, **options)
        self.stack.callback(server.stop, signal.SIGQUIT)
        server.await_log("ready to accept connections")
        return port


@contextmanager
def running(folder: Path) -> Iterator[Rig]:
    """The folder must be new. It keeps the logs."""
    folder.mkdir(parents=True)
    with ExitStack() as stack:
        yield Rig(folder.resolve(), stack)


class Relay:
    """Forwards TCP connections to a port. While `is_open` is clear, nothing passes in either direction."""

    def __init__(self, target: int) -> None:
        self._server, self._target = socket.create_server(("127.0.0.1", 0)), target
        self.port: int = self._server.getsockname()[1]
        self.is_open = threading.Event()
        self.is_open.set()
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            with suppress(OSError):
                ends = self._server.accept()[0], socket.create_connection(("127.0.0.1", self._target))
                for pair in (ends, ends[::-1]):
                    threading.Thread(target=self._copy, args=pair, daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                self.is_open.wait()
                sink.sendall(data)
        self.is_open.wait()
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Cluster:
    """Three nodes of `laneway dev`, which starts a node again after it is killed."""

    NUMBERS = (1, 2, 3)

    def __init__(self, rig: Rig, binary: Path) -> None:
        data = rig.stack.enter_context(tempfile.TemporaryDirectory(dir=rig.folder))
        command = [binary, "dev", "--nodes", 3, "--listen", "127.0.0.1:0", "--data", data]
        self._dev = rig.start("laneway", *command)
        rig.stack.callback(self._dev.stop)
        self._dev.await_log("node 3: http")
        self._await_ready()
        self.url = ";".join(f"laneway://127.0.0.1:{self._latest(number, 'port')}" for number in self.NUMBERS)

    def _latest(self, number: int, field: str) -> int:
        line = rf"node {number}: http://127\.0\.0\.1:(?P<port>\d+), pid (?P<pid>\d+)"
        return int([*re.finditer(line, self._dev.log)][-1][field])

    def _await_ready(self) -> None:
        ports = [self._latest(number, "port") for number in self.NUMBERS]
        wait_until("every node", lambda: all(get(port, "/readyz") is not None for port in ports))

    def is_drained(self) -> bool:
        """Whether no task is left that could run again, and none is a dead letter."""
        metrics = get(self._latest(1, "port"), "/metrics/detailed") or ""
        gauges = re.findall(r"^laneway_message_queue_(?:visible|in_flight){(.*)} (\d+)", metrics, re.M)
        return {count for labels, count in gauges if "pidbox" not in labels} == {"0"}

    def kill_and_freeze_each_node(self, await_progress: Callable[[], object]) -> None:
        """A node stays frozen until the application has made progress without it."""
        for number in self.NUMBERS:
            print(f"killing node {number}", flush=True)
            killed = self._latest(number, "pid")
            os.kill(killed, signal.SIGKILL)
            await_progress()
            wait_until("the node's restart", lambda: self._latest(number, "pid") != killed)
            self._await_ready()
        for number in self.NUMBERS:
            print(f"freezing node {number}", flush=True)
            frozen = self._latest(number, "pid")
            os.kill(frozen, signal.SIGSTOP)
            try:
                await_progress()
            finally:
                os.kill(frozen, signal.SIGCONT)
            self._await_ready()
