"""The Go programs of docs/any-language.md exchange jobs with Python through a kill and a freeze.

They use a producer's and a consumer's key. `pytest -rP` shows the counts, and the test's temporary folder has
the logs.
"""

import json
import os
import re
import secrets
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from conftest import forward, free_port
from slow_workers import wait_until
from test_any_language import PAGE, behind_a_login
from test_manual import Reader

import laneway

JOBS = 250  # In each direction.
WAIT = 300
PROGRAMS = dict(re.findall(r"^```go\n// (\w+)\.go\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL))
PYTHON_WORKER = """
import laneway

@laneway.Client().message_queue("to-python").job
def double(job: laneway.Job, n: int) -> int:
    return 2 * n
"""
# It outlasts its lease of 30 s, so it succeeds only if the worker renews.
SLOW_JOB = """package main

import ("context"; "time")

func init() {
	jobs["slow"] = func(ctx context.Context, _ []byte) (any, error) {
		select {
		case <-ctx.Done():
		case <-time.After(35 * time.Second):
		}
		return nil, ctx.Err()
	}
}
"""


@pytest.fixture(autouse=True)
def _offline_go(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    settings = {"GOTOOLCHAIN": "local", "GOPROXY": "off", "CGO_ENABLED": "0", "no_proxy": "*"}
    # Go keeps its telemetry mode in the user's configuration folder.
    for name, value in {**settings, "XDG_CONFIG_HOME": str(tmp_path / "config")}.items():
        monkeypatch.setenv(name, value)
    subprocess.run(["go", "telemetry", "off"], check=True)


class GoReader(Reader):
    def go(self, code):
        name = code.partition("\n")[0].removeprefix("// ")
        (self.folder / name).write_text(code)
        subprocess.run(["go", "vet", name], check=True)
        assert subprocess.check_output(["gofmt", name], text=True) == code


def test_the_page_does_what_it_shows(tmp_path, url):
    with ExitStack() as stack:
        GoReader(tmp_path, url, stack).follow(PAGE.read_text())


@pytest.mark.parametrize("command", [["./send", "texts", "count", "{}"], ["./worker", "texts"]])
def test_a_redirect_ends_the_program_with_an_error(command: list[str]) -> None:
    name = Path(command[0]).name
    Path(f"{name}.go").write_text(PROGRAMS[name])
    subprocess.run(["go", "build", f"{name}.go"], check=True)
    with behind_a_login() as env:
        ended = subprocess.run(command, env=env, capture_output=True, text=True, timeout=30)
    assert ended.returncode == 1
    assert "302 Found" in ended.stderr


def start(stack, name, command, **variables):
    with open(f"{name}.log", "a") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, env={**os.environ, **variables})
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


class Cluster:
    def __init__(self, stack):
        self._stack, self._binary = stack, os.environ["LANEWAY_BINARY"]
        self._peers = ",".join(f"{number}=127.0.0.1:{free_port()}" for number in (1, 2, 3))
        self.urls = [f"http://127.0.0.1:{free_port()}" for _ in range(3)]
        Path("master.key").write_text(secrets.token_hex(32))
        Path("master.key").chmod(0o600)
        self.nodes = [self.start(index) for index in range(3)]
        self.wait_until_ready()

    def start(self, index):
        name, address = f"node-{index + 1}", self.urls[index].removeprefix("http://")
        flags = f"--node {index + 1} --nodes {self._peers} --listen {address} --data-dir {name}".split()
        keys = {"LANEWAY_MASTER_KEY_FILE": "master.key", "LANEWAY_HTTP_API_KEYS": "true"}
        return start(self._stack, name, [self._binary, "serve", *flags], **keys)

    def wait_until_ready(self):
        def are_ready():
            assert all(node.poll() is None for node in self.nodes)
            with suppress(OSError):
                return all(forward(url, "GET", "/readyz")[0] == 200 for url in self.urls)

        wait_until(are_ready)

    def ctl(self, line):
        command = [self._binary, "ctl", "--url", self.urls[0], "--master-key-file", "master.key"]
        return subprocess.check_output(command + line.split(), text=True).strip()


def test_jobs_go_both_ways_through_a_kill_and_a_freeze():
    for name, code in {**PROGRAMS, "slow": SLOW_JOB}.items():
        Path(f"{name}.go").write_text(code)
    subprocess.run(["go", "build", "send.go"], check=True)
    subprocess.run(["go", "build", "worker.go", "slow.go"], check=True)
    Path("doubling.py").write_text(PYTHON_WORKER)

    with ExitStack() as stack:
        cluster = Cluster(stack)
        for queue in ("to-go", "to-python"):
            cluster.ctl(f"queue create {queue} --for-jobs")
        producer, consumer = (
            {
                "LANEWAY_URL": ",".join(cluster.urls),
                "LANEWAY_TOKEN": cluster.ctl(f"keys create {role} --role {role}"),
            }
            for role in ("producer", "consumer")
        )
        client = stack.enter_context(laneway.Client(cluster.urls, token=producer["LANEWAY_TOKEN"]))
        with pytest.raises(laneway.NotFoundError, match="laneway ctl queue create missing --for-jobs"):
            client.message_queue("missing").declare("count")(lambda: None).send()
        to_go = client.message_queue("to-go")
        count = to_go.declare("count")(lambda text: None)
        go_worker = start(stack, "go-worker", ["./worker", "to-go"], **consumer)
        start(stack, "python-worker", [sys.executable, "-m", "laneway", "work", "doubling"], **consumer)

        def exchange(n):
            command = ["./send", "to-python", "double", json.dumps({"n": n})]
            sent = json.loads(subprocess.check_output(command, env={**os.environ, **producer}))
            return client.job(sent["id"]), count.send("word " * n)

        pool = stack.enter_context(ThreadPoolExecutor(16))
        stack.callback(pool.shutdown, cancel_futures=True)
        futures = []

        def during(numbers, fault):
            """The fault begins while these jobs are being sent, and lasts until a worker has run the last."""
            futures.extend(pool.submit(exchange, n) for n in numbers)
            futures[numbers[10]].result(WAIT)
            fault()
            for handle in futures[-1].result(WAIT):
                handle.result(WAIT)

        # The Go programs begin at the first node, and then go to the second.
        during(range(JOBS // 2), cluster.nodes[0].kill)
        cluster.nodes[0].wait()
        cluster.nodes[0] = cluster.start(0)
        cluster.wait_until_ready()
        frozen = cluster.nodes[1]
        during(range(JOBS // 2, JOBS), lambda: frozen.send_signal(signal.SIGSTOP))
        frozen.send_signal(signal.SIGCONT)

        pairs = [future.result(WAIT) for future in futures]
        for n, (doubled, counted) in enumerate(pairs):
            assert (doubled.result(WAIT), counted.result(WAIT)) == (2 * n, n)
        cluster.wait_until_ready()
        for queue in ("to-go", "to-python"):
            assert json.loads(cluster.ctl(f"job count --queue {queue} --json"))["matched"] == JOBS
        repeated = sum(handle.status()["attempts"] > 1 for pair in pairs for handle in pair)
        print(f"{2 * len(pairs)} jobs succeeded, {repeated} of them after more than one delivery")

        slow = to_go.declare("slow", max_attempts=1)(lambda: None).send()
        wait_until(lambda: slow.status()["state"] == "running")
        go_worker.terminate()
        assert go_worker.wait(WAIT) == 0
        assert (slow.status()["state"], slow.status()["attempts"]) == ("succeeded", 1)
