"""Runs real Celery programs for `test_celery.py` and `slow_celery.py`."""

import json
import os
import signal
import subprocess
import sys
import uuid
from contextlib import ExitStack, suppress
from pathlib import Path

from celery_app import make_app
from conftest import WAIT, wait_until

import laneway
from laneway.celery import _session


class Site:
    """An application with its own prefix, and its workers. `url` may have several nodes."""

    def __init__(self, url, folder, prefix=None, token=None, **settings):
        self.prefix, self.folder, self.settings = prefix or uuid.uuid4().hex[:8], Path(folder), settings
        self.nodes = url.split(",")
        urls = (f"{node.replace('http', 'laneway')}/{self.prefix}" for node in self.nodes)
        self.url = ";".join(urls).replace("//", f"//:{token}@" if token else "//")
        self.app, self.client = make_app(self.url, **settings), laneway.Client(url)
        self._stack = ExitStack()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self._stack.close()
        for log in self.folder.glob("*.log"):
            print(f"{log.name}:\n{log.read_text()[-5000:]}")
        self.app.close()
        self.client.close()
        for (_, address), session in list(_session._sessions.items()):
            if address.prefix.partition(".")[0] in (self.prefix, "") and self.nodes[0].endswith(
                address.urls[0]
            ):
                session.close()

    def task(self, name):
        self.app.set_current()
        return self.app.tasks[f"celery_app.{name}"]

    def start(self, name, *arguments, **variables):
        """Runs `celery` in a process group of its own."""
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("CELERY_")},
            "TEST_URL": self.url,
            "TEST_SETTINGS": json.dumps(self.settings),
            "TEST_NOTES": str(self.folder),
            "PYTHONPATH": os.pathsep.join([str(Path(__file__).parent), os.environ.get("PYTHONPATH", "")]),
            # The tests accept pickles, which Celery otherwise refuses for root.
            "C_FORCE_ROOT": "1",
            **variables,
        }
        with (self.folder / f"{name}.log").open("w") as log:
            command = [sys.executable, "-m", "celery", "--app", "celery_app", *arguments]
            process = subprocess.Popen(
                command, cwd=self.folder, env=environment, stdout=log, stderr=log, start_new_session=True
            )
        self._stack.callback(kill, process)
        return process

    def worker(self, name, pool, *options, waits=True):
        options = options if "--concurrency" in options else ("--concurrency", "2", *options)
        arguments = ["--hostname", f"{name}@test", "--pool", pool, "--loglevel", "info", *options]
        process = self.start(name, "worker", *arguments)
        if waits:
            self.await_worker(name)
        return process

    def await_worker(self, name):
        wait_until(lambda: f"{name}@test ready" in self.log(name))

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()

    def notes(self, name):
        path = self.folder / name
        return path.read_text().splitlines() if path.exists() else []

    def queue(self, name="celery"):
        return self.client.message_queue(f"{self.prefix}.{name}")

    def counts(self):
        return self.queue().info()["approximate"]

    def await_empty(self):
        wait_until(lambda: not any(self.counts()[state] for state in ("visible", "inFlight", "delayed")))

    def dead_letters(self):
        return self.queue().dead_letters()

    def keys(self, prefix):
        return self.client.kv("celery").list(f"{self.prefix}/{prefix}", limit=10_000)


def kill(process):
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    process.wait(WAIT)
