"""Programs with one address run through a new CA, a new master key and a move to the standby.

`cargo xtask libraries --only rotations` runs it.
"""

import json
import os
import secrets
import select
import shutil
import socket
import socketserver
import subprocess
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from celery_rig import Site
from conftest import WAIT, free_port, wait_until

AGENTS = json.loads(os.environ["FAULT_AGENTS"])
BINARY = os.environ["LANEWAY_BINARY"]
MASTER_KEY = Path("site/node-1/master.key")


class Relay(socketserver.BaseRequestHandler):
    def handle(self):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.port)) as node:
            other = {node: self.request, self.request: node}
            while data := (source := select.select(list(other), [], [])[0][0]).recv(65536):
                other[source].sendall(data)


class Address(socketserver.ThreadingTCPServer):
    """Like a DNS name, it leads new connections to `port`, and leaves the open ones where they are."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, stack, port):
        super().__init__(("127.0.0.1", 0), Relay)
        self.port, self.url = port, f"https://127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=stack.enter_context(self).serve_forever).start()
        stack.callback(self.shutdown)


def spawn(stack, command, name):
    with open(f"{name}.out", "a") as output, open(f"{name}.log", "a") as log:
        process = stack.enter_context(subprocess.Popen(command, stdout=output, stderr=log))
    stack.callback(process.kill)
    return process


def succeeds(line):
    return subprocess.run([BINARY, *line.split()], check=False).returncode == 0


class Broker:
    def __init__(self, stack, verb):
        self.port = free_port()
        flags = (
            f"--config site/node-1/node.toml --data-dir {verb} --listen 127.0.0.1:{self.port} "
            f"--peer-listen 127.0.0.1:{free_port()} --archive-interval 1s "
            f"--archive-url {Path('archive').absolute().as_uri()}"
        )
        self._start = lambda: spawn(stack, [BINARY, verb, *flags.split()], verb)
        self._process = self._start()

    def restart(self):
        self._process.terminate()
        self._process.wait(WAIT)
        self._process = self._start()

    def await_ctl(self, line):
        wait_until(lambda: succeeds(f"ctl --url https://127.0.0.1:{self.port} {line}"))


class Application:
    """A producer and a worker of each library, and of Celery."""

    def __init__(self, stack, url):
        self._celery = stack.enter_context(Site(url, Path.cwd()))
        self._processes = [self._celery.worker("celery", "prefork")]
        producer = {"role": "produce", "lanes": 1, "count": 10**6, "pauseMs": 200}
        worker = {"role": "work", "concurrency": 2, "leaseSeconds": 10}
        for language, command in AGENTS.items():
            self._celery.client.message_queue(language).create()
            for role in (producer, worker):
                job = {"kind": "standard", "queue": language, "timeoutMs": 10_000, **role}
                self._processes.append(spawn(stack, [*command, json.dumps(job)], language))

    def check(self):
        """Every message so far is handled, and so are new ones."""
        for language in AGENTS:
            self._await_done(language, len(self._numbers(language, "sent")) + 12)
        results = [self._celery.task("echo").delay(n) for n in range(4)]
        assert [result.get(WAIT) for result in results] == list(range(4))

    def _await_done(self, language, count):
        wait_until(lambda: self._numbers(language, "done") >= set(range(count)))

    def _numbers(self, language, name):
        assert [process.args for process in self._processes if process.poll() is not None] == []
        lines = Path(f"{language}.out").read_text().rpartition("\n")[0].splitlines()
        return {event["n"] for event in map(json.loads, lines) if event["event"] == name}


def rotate_ca():
    assert succeeds("init new-ca")
    files, new = list(Path("site").rglob("ca.crt")), Path("new-ca/ca.crt").read_text()
    for file in files:
        file.write_text(file.read_text() + new)
    shutil.copy("new-ca/ca.key", "site/ca.key")
    assert succeeds("cert site --node 1")
    for file in files:
        file.write_text(new)


def test_an_application_needs_no_restart(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert succeeds("init site --partitions 2")
    monkeypatch.setenv("LANEWAY_CA_FILE", str(tmp_path / "site/ca.crt"))
    monkeypatch.setenv("LANEWAY_TOKEN", Path("site/admin.token").read_text().strip())
    with ExitStack() as stack:
        east = Broker(stack, "serve")
        east.await_ctl("archive status")
        west, address = Broker(stack, "standby"), Address(stack, east.port)
        monkeypatch.setenv("LANEWAY_URL", address.url)
        application = Application(stack, address.url)
        application.check()

        rotate_ca()
        # Only new connections meet the new certificate.
        east.restart()
        application.check()

        MASTER_KEY.write_text(f"{secrets.token_hex(32)}\n{MASTER_KEY.read_text()}")
        west.restart()
        east.restart()
        application.check()

        west.await_ctl(f"--master-key-file {MASTER_KEY} standby status")
        east.await_ctl("archive hand-over --yes")
        west.await_ctl(f"--master-key-file {MASTER_KEY} standby promote --yes")
        address.port = west.port
        application.check()
