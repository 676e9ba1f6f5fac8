"""Each worker command, with its defaults, takes unruly jobs through two deploys and an outage.

The cluster is from `laneway init`, the worker has a consumer's key, and the sender a producer's.
The tutorial runs on such a cluster too.

A job waits while the file that it names exists. So each event meets running jobs on a machine of any speed.
`pytest -rP` shows the counts, and the test's temporary folder has the logs.
"""

import json
import signal
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from conftest import free_port
from secure_cluster import Cluster, spawn
from test_manual import ROOT, Reader

import laneway

TESTS = Path(__file__).parent
COMMANDS = {
    "python": [sys.executable, "-m", "laneway", "work", "unruly_jobs"],
    "typescript": ["node", TESTS / "../../typescript/dist/bin.js", TESTS / "unruly_jobs.cjs"],
}
WAIT = 600
OUTAGE_SECONDS = 40  # The default lease is 30 s.
CRASHING = range(3)
# Each crash takes a lease, so ten attempts would take too long. With four, a last attempt could start
# while the test holds another suspect for longer than its isolation lasts.
CRASH_ATTEMPTS = 5
MIX = (["plain"] * 9 + ["sleep"]) * 39 + ["block"]


def wait_until(condition):
    """Polls less often than conftest's, because these waits take minutes."""
    deadline = time.monotonic() + WAIT
    while not (value := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.5)
    return value


def events(name, numbers):
    lines = Path("events").read_text().rpartition("\n")[0].splitlines()
    return [each for each in map(json.loads, lines) if each["event"] == name and each["n"] in numbers]


@contextmanager
def holding(name=None):
    name = name or uuid.uuid4().hex
    Path(name).touch()
    yield name
    Path(name).unlink()


@contextmanager
def between_crashes():
    """Delays crashes, which would hide the effect of the block's event, and then waits for the next one."""
    with holding("crash"):
        yield
        before = len(events("resume", CRASHING))
    wait_until(lambda: len(events("resume", CRASHING)) > before)


class Supervisor:
    """Restarts the newest worker whenever it ends."""

    def __init__(self, stack, command, token):
        self._spawn = lambda: spawn(command, "worker", LANEWAY_TOKEN=token)
        self._lock, self._stopped = threading.Lock(), threading.Event()
        self.processes = [self._spawn()]
        self._thread = threading.Thread(target=self._watch)
        self._thread.start()
        stack.callback(self._close)

    def _watch(self):
        while not self._stopped.wait(0.5):
            with self._lock:
                if self.processes[-1].poll() is not None:
                    self.processes.append(self._spawn())

    def deploy(self):
        with self._lock:
            old = self.processes[-1]
            old.terminate()
            self.processes.append(self._spawn())
        return old

    def _close(self):
        self._stopped.set()
        self._thread.join()
        for process in self.processes:
            process.kill()
            process.wait()


class Jobs:
    """A job's number is its index in `handles`."""

    def __init__(self, queue):
        self.handles, self._declared = [], {}
        for name in ("plain", "block", "sleep", "crash"):
            options = {"max_attempts": CRASH_ATTEMPTS} if name == "crash" else {}
            self._declared[name] = queue.declare(name, **options)(lambda n, hold: None)

    def send(self, names, hold=""):
        numbers = range(len(self.handles), len(self.handles) + len(names))
        with ThreadPoolExecutor(16) as pool:
            self.handles += pool.map(lambda name, n: self._declared[name].send(n, hold), names, numbers)
        return numbers

    def start(self, names, hold):
        numbers = self.send(names, hold)
        wait_until(lambda: len(events("start", numbers)) >= len(names))
        return numbers

    def check_no_repeat(self, numbers):
        for n in numbers:
            self.handles[n].result(WAIT)
            assert [each["sleeps"] for each in events("start", [n])] in ([0], [0, 1])


def deploy(jobs, supervisor):
    """Two jobs end within the shutdown timeout, and one outlasts it."""
    with holding() as long_hold:
        with holding() as short_hold:
            long, short = jobs.start(["plain"], long_hold), jobs.start(["plain", "sleep"], short_hold)
            jobs.send(MIX, short_hold)
            old = supervisor.deploy()
        assert old.wait(WAIT) == 0
        assert {each["n"] for each in events("resume", short) if each["pid"] == old.pid} == set(short)
        jobs.check_no_repeat(short)
        wait_until(lambda: len(events("start", long)) > 1)
        first, second = events("start", long)
        assert first["pid"] == old.pid != second["pid"]
        assert first["attempt"] == second["attempt"]


def outage(jobs, nodes):
    """Two jobs end while there is no quorum, and one runs throughout."""
    with holding() as long_hold:
        with holding() as short_hold:
            long, short = jobs.start(["plain"], long_hold), jobs.start(["plain", "sleep"], short_hold)
            backlog = jobs.send(MIX, short_hold)
            for node in nodes[1:]:
                node.kill()
        wait_until(lambda: len(events("resume", short)) == len(short))
        time.sleep(OUTAGE_SECONDS)
        assert not nodes[0].is_ready()
        assert not events("resume", long)
        assert len(events("start", backlog)) < len(backlog)
        for node in nodes[1:]:
            node.start()
        wait_until(lambda: all(node.is_ready() for node in nodes))
        jobs.check_no_repeat(short)


@pytest.mark.parametrize("language", COMMANDS)
def test_only_the_crashing_jobs_become_dead_letters(language, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("events").touch()
    Path("unruly_jobs.py").symlink_to(TESTS / "unruly_jobs.py")
    with ExitStack() as stack:
        cluster = Cluster(stack)
        wait_until(cluster.is_ready)
        for name, value in cluster.address.items():
            monkeypatch.setenv(name, value)
        cluster.ctl("queue create jobs --for-jobs")
        producer, consumer = (
            cluster.ctl(f"keys create {role} --role {role}") for role in ("producer", "consumer")
        )
        jobs = Jobs(stack.enter_context(laneway.Client(token=producer)).message_queue("jobs"))
        supervisor = Supervisor(stack, COMMANDS[language], consumer)
        queue = stack.enter_context(laneway.Client(token=cluster.admin)).message_queue("jobs")
        began = time.monotonic()

        with between_crashes(), holding() as hold:
            jobs.start(["crash"] * len(CRASHING), "crash")
            jobs.send(MIX, hold)
        with between_crashes():
            deploy(jobs, supervisor)
        with between_crashes():
            outage(jobs, cluster.nodes)
        with holding("crash"):
            deploy(jobs, supervisor)
        # Together, these block the event loop for longer than a lease.
        jobs.send(["block"] * 8)
        jobs.send(["plain"] * (2000 - len(jobs.handles)))

        good = [n for n in range(2000) if n not in CRASHING]
        assert [jobs.handles[n].result(WAIT) for n in good] == [2 * n for n in good]
        wait_until(lambda: len(queue.dead_letters()) >= len(CRASHING))
        dead = sorted((each.data["n"], each.attempts) for each in queue.dead_letters())
        assert dead == [(n, CRASH_ATTEMPTS) for n in CRASHING]
        # Suspects run apart, so none lost its last attempt to the crash of another.
        last = [each for each in events("resume", CRASHING) if each["attempt"] == CRASH_ATTEMPTS]
        assert {each["n"] for each in last} == set(CRASHING)
        crashes = {each["pid"]: -signal.SIGKILL for each in events("resume", CRASHING)}
        assert {each.pid: each.returncode for each in supervisor.processes if each.poll()} == crashes

        runs = events("start", set(good))
        distinct = len({(each["n"], each["sleeps"]) for each in runs})
        print(
            f"{language}: {len(good)} good jobs, {len(runs)} runs, {distinct - len(good)} sleeps, "
            f"{len(runs) - distinct} repeats, at most {max(each['attempt'] for each in runs)} attempts, "
            f"{len(crashes)} crashes, {len(dead)} dead letters, {time.monotonic() - began:.0f} s"
        )


@pytest.mark.parametrize("flags", ["--for-jobs", ""])
def test_the_tutorial_runs_with_the_keys_that_the_manual_advises(flags, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    # The later sections are tests, which have no cluster.
    text = (
        (ROOT / "docs/tutorial.md").read_text().partition("## 6. A test")[0].replace("8000", str(free_port()))
    )
    keys = {
        "flask --app web": "--role producer",
        # Its jobs also send purchases, read the points and have a schedule.
        "python -m laneway work": "--role consumer,producer --permission state.read,queues.schedules.*",
        "python points.py": "--role read-write",
    }
    with ExitStack() as stack:
        cluster = Cluster(stack)
        wait_until(cluster.is_ready)
        cluster.ctl(f"queue create shop {flags}")
        for number, (command, rights) in enumerate(keys.items()):
            assert f"\n{command}" in text
            token = cluster.ctl(f"keys create key-{number} {rights}")
            text = text.replace(f"\n{command}", f"\nenv LANEWAY_TOKEN={token} {command}")
        reader = Reader(tmp_path, cluster.nodes[0].url, stack, **cluster.address, LANEWAY_TOKEN=cluster.admin)
        reader.follow(text)
