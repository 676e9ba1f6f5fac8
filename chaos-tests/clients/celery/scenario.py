"""What a scenario is, and the broker, clients and workers that it runs with."""

import json
import re
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis
from rig import HERE, Program, Rig, get, wait_until
from scenario_app import make_app

MANUAL = (HERE.parents[2] / "docs/celery.md").read_text()


class Site:
    """One Redis or one Laneway node, which is both the broker and the result backend."""

    def __init__(self, rig: Rig, scheme: str, binary: Path, previous_library: Path) -> None:
        self.rig, self.port, self.is_redis = rig, rig.free_port(), scheme == "redis"
        self.url = f"{scheme}://127.0.0.1:{self.port}"
        # Variables that give a program the previous release of the Python package.
        self.previous_release = {"PYTHONPATH": f"{previous_library}:{HERE}"}
        self._binary = binary
        self._data = rig.stack.enter_context(tempfile.TemporaryDirectory(dir=rig.folder))
        rig.variables["PYTHONPATH"] = str(HERE)
        self.start_broker()
        self.configure()

    def start_broker(self, memory_bytes: int = 0) -> None:
        if self.is_redis:
            options = ["--bind", "127.0.0.1", "--port", self.port, "--dir", self._data, "--save", ""]
            options += ["--appendonly", "yes", "--appendfsync", "always", "--maxmemory", memory_bytes]
            self.broker = self.rig.start("broker", "redis-server", *options)
            self.broker.await_log("Ready to accept connections")
        else:
            options = ["--listen", f"127.0.0.1:{self.port}", "--memory-bytes-max", memory_bytes]
            self.broker = self.rig.start("broker", self._binary, "serve", "--data-dir", self._data, *options)
            wait_until("Laneway", lambda: get(self.port, "/readyz") is not None)

    def configure(self, result_backend: str | None = None, **settings: Any) -> None:
        """Replaces the settings of `app`, and of the programs that start from now on."""
        backend = result_backend or self.url
        self.app = make_app(broker_url=self.url, result_backend=backend, **settings)
        self.note = self.app.tasks["note"]
        self.rig.variables.update(
            CELERY_BROKER_URL=self.url, CELERY_RESULT_BACKEND=backend, SCENARIO_SETTINGS=json.dumps(settings)
        )

    def worker(self, name: str, *options: str, **variables: str) -> Program:
        """Returns at once. Unless the options say otherwise, it has one prefork child."""
        command = [sys.executable, "-m", "celery", "--app", "scenario_app", "worker", "--loglevel", "info"]
        command += ["--hostname", f"{name}@test", "--concurrency", "1", *options]
        return self.rig.start(name, *command, variables=variables)

    def evaluate(self, expression: str, **variables: str) -> Any:
        """Evaluates it in a new client process."""
        code = "import json; from celery import *; from scenario_app import app; note = app.tasks['note']\n"
        code += f"print('value:', json.dumps({expression}))"
        output = self.rig.start("evaluate", sys.executable, "-c", code, variables=variables).finish()
        return json.loads(re.findall("^value: (.*)", output, re.M)[0])

    def started(self, worker: str | None = None) -> list[Any]:
        """The value of each `note` that has started, in order."""
        notes = map(json.loads, self.rig.lines("started"))
        return [note["value"] for note in notes if worker in (None, note["worker"])]

    def await_started(self, count: int) -> list[Any]:
        wait_until(f"{count} tasks to start", lambda: len(self.started()) >= count)
        return self.started()

    def open_gate(self) -> None:
        (self.rig.folder / "gate").touch()

    def redis(self) -> Any:
        return redis.Redis("127.0.0.1", self.port)

    def held(self) -> int:
        """How many tasks of the default queue the broker has, whether they wait or are unacknowledged."""
        if self.is_redis:
            return sum(self.redis().pipeline().llen("celery").hlen("unacked").execute())
        queue = json.loads(wait_until("the queue", lambda: get(self.port, "/v1/queues/celery")))
        return sum(queue["approximate"][state] for state in ("visible", "inFlight", "delayed"))


Run = Callable[[Site], object]


@dataclass(frozen=True)
class Scenario:
    run: Run
    expected: dict[str, object]
    # The bold words of the manual's entry, if the outcomes differ.
    difference: str | None


SCENARIOS: dict[str, Scenario] = {}


def differs(difference: str | None, *, redis: object, laneway: object) -> Callable[[Run], Run]:
    def register(run: Run) -> Run:
        SCENARIOS[run.__name__] = Scenario(run, {"redis": redis, "laneway": laneway}, difference)
        return run

    return register


def same(outcome: object) -> Callable[[Run], Run]:
    return differs(None, redis=outcome, laneway=outcome)
