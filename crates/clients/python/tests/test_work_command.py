import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from conftest import WAIT, wait_until

import laneway

BLOCKING = """
import os, pathlib, re, subprocess, threading, time
import laneway

queue = laneway.Client().message_queue(os.environ["QUEUE"])

@queue.job
def pid(job):
    return os.getpid()

@queue.job(max_attempts=1)
def fail(job, text: str):
    job.progress("last")
    raise ValueError(text)

@queue.job
def wait(job, path: str):
    job.progress(os.getpid())
    while not pathlib.Path(path).exists():
        time.sleep(0.02)
    return job.attempt

@queue.job
def spin(job):
    job.progress(os.getpid())
    # This holds the GIL.
    re.match("(a+)+$", "a" * 100 + "b")

@queue.job(max_attempts=1, timeout=0.2)
def slow(job):
    spin(job)

@queue.job(max_attempts=1)
def die(job):
    os._exit(3)

@queue.job
def program(job):
    job.progress(subprocess.Popen(["sleep", "300"]).pid)
    re.match("(a+)+$", "a" * 100 + "b")

@queue.job(max_attempts=1)
def nap(job):
    if not job.sleeps:
        raise laneway.Sleep(0)
    return "é" * 500_000

@queue.job
def timer(job):
    failing = threading.Timer(0, lambda: {}["lost in a timer"])
    failing.start()
    failing.join()
"""

ASYNC = """
import os
import laneway

client = laneway.AsyncClient()

@client.message_queue(os.environ["QUEUE"] + "-async").job
async def status(job):
    return (await client.job(job.id).status())["state"]
"""

each_mode = pytest.mark.parametrize("mode", ["--concurrency", "--processes"])


class Shop:
    def __init__(self, folder, url, client, name):
        self.folder, self.client, self.name, self.log = folder, client, name, folder / "log"
        self.environment = {**os.environ, "LANEWAY_URL": url, "QUEUE": name}
        (folder / "blocking.py").write_text(BLOCKING)
        (folder / "coroutines.py").write_text(ASYNC)

    @contextmanager
    def working(self, *args, status=0):
        command = [sys.executable, "-m", "laneway", "work", *args]
        with (
            self.log.open("w") as log,
            subprocess.Popen(command, cwd=self.folder, env=self.environment, stderr=log) as process,
        ):
            try:
                yield process
                if status == 0:
                    process.terminate()
                assert process.wait(WAIT) == status, self.log.read_text()
            finally:
                process.kill()

    def send(self, job, suffix="", **arguments):
        with laneway.Client(self.environment["LANEWAY_URL"]) as client:
            function = client.message_queue(self.name + suffix).job(name=job)(lambda job, **arguments: None)
            return self.client.job(function.send(**arguments).id)

    def lines(self, handle):
        return [line for line in self.log.read_text().splitlines() if handle.id in line]


@pytest.fixture
def shop(tmp_path, url, client, name):
    return Shop(tmp_path, url, client, name)


def pid_of(handle):
    return wait_until(lambda: handle.status()["progress"])


def has_ended(pid):
    try:
        os.kill(pid, 0)
        # In a container, nothing may reap an orphan.
        return sys.platform == "linux" and ") Z " in Path(f"/proc/{pid}/stat").read_text()
    except (ProcessLookupError, FileNotFoundError):
        return True


def error_of(handle):
    with pytest.raises(laneway.JobError) as raised:
        handle.result(WAIT)
    return raised.value.error


def test_a_child_process_sleeps_and_returns_a_large_result(shop):
    with shop.working("blocking", "--processes", "1"):
        job = shop.send("nap")
        assert job.result(WAIT) == "é" * 500_000
    assert "INFO sleeping" in shop.lines(job)[0]


@each_mode
def test_it_serves_several_queues_and_logs_one_line_for_each_job(shop, mode):
    with shop.working("blocking", "coroutines", mode, "2") as process:
        good, bad = shop.send("pid"), shop.send("fail", text="a\nforged \x1b[31m")
        unknown, other = shop.send("x\ny"), shop.send("status", "-async")
        assert (good.result(WAIT) == process.pid) == (mode == "--concurrency")
        assert other.result(WAIT) == "running"
        assert error_of(bad).startswith("ValueError: a")
        assert bad.status()["progress"] == "last"
        wait_until(lambda: shop.lines(unknown))
    ((succeeded,), (reported, failed)) = shop.lines(good), shop.lines(bad)
    assert f"INFO succeeded queue={shop.name} job=pid id={good.id} attempt=1 seconds=" in succeeded
    assert "dead-lettered" in failed and r'error="ValueError: a\nforged \u001b[31m"' in failed
    assert r'job="x\ny"' in shop.lines(unknown)[0]
    assert f"ERROR the job 'fail' of '{shop.name}' failed for the last time" in reported
    log = shop.log.read_text()
    assert "in fail\n      raise ValueError(text)" in log and "\x1b" not in log
    assert all(line[:4].isdigit() or line.startswith("  ") for line in log.splitlines())


@each_mode
def test_a_stop_lets_jobs_finish_and_returns_those_that_take_too_long(shop, mode):
    quick, slow = (shop.send("wait", path=each) for each in ("quick", "slow"))
    with shop.working("blocking", mode, "2", "--shutdown-timeout", "3") as process:
        pids = {pid_of(quick), pid_of(slow), process.pid}
        # As a service manager does.
        for pid in pids:
            os.kill(pid, signal.SIGTERM)
        (shop.folder / "quick").touch()
        process.wait(WAIT)
    assert quick.result(0) == 1
    assert all(map(has_ended, pids))
    if mode == "--processes":
        assert slow.status()["state"] == "ready"


def test_a_child_that_hangs_dies_or_is_cancelled_costs_only_its_own_job(shop):
    bystander = shop.send("wait", path="done")
    with shop.working("blocking", "--processes", "2", "--lease", "3"):
        pid_of(bystander)
        slow = shop.send("slow")
        assert "timed out after 0.2 s" in error_of(slow)
        wait_until(lambda: has_ended(pid_of(slow)))
        assert "exited with status 3" in error_of(shop.send("die"))
        spin = shop.send("spin")
        spinner = pid_of(spin)
        assert spin.cancel()
        wait_until(lambda: has_ended(spinner))
        assert " cancelled " in wait_until(lambda: shop.lines(spin))[0]
        # An idle child's death costs nothing.
        os.kill(shop.send("pid").result(WAIT), signal.SIGKILL)
        after = shop.send("pid")
        assert after.result(WAIT) and after.status()["attempts"] == 1
        (shop.folder / "done").touch()
        assert bystander.result(WAIT) == 1


def test_children_import_a_module_that_changes_the_folder(shop):
    (shop.folder / "data").mkdir()
    (shop.folder / "moving.py").write_text("from blocking import *\nos.chdir('data')")
    with shop.working("moving", "--processes", "1"):
        assert shop.send("pid").result(WAIT)


def test_children_and_their_programs_end_when_the_parent_is_killed(shop):
    with shop.working("blocking", "--processes", "2", status=-signal.SIGKILL) as process:
        pids = [pid_of(shop.send("spin")), pid_of(shop.send("program"))]
        process.kill()
    try:
        wait_until(lambda: all(map(has_ended, pids)))
    finally:
        for pid in pids:
            if not has_ended(pid):
                os.kill(pid, signal.SIGKILL)


def test_a_child_that_hangs_while_importing_fails_its_job(shop):
    hang = "if os.path.exists('imported'): time.sleep(600)\npathlib.Path('imported').touch()"
    (shop.folder / "hanging.py").write_text(f"from blocking import *\n{hang}")
    with shop.working("hanging", "--processes", "1", "--start-timeout", "0.5"):
        assert "did not import its modules within 0.5 s" in error_of(shop.send("die"))


@each_mode
def test_an_error_in_a_handlers_own_thread_is_in_the_log(shop, mode):
    with shop.working("blocking", mode, "1"):
        shop.send("timer").result(WAIT)
    assert "KeyError: 'lost in a timer'" in shop.log.read_text()


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (["shop.missing"], "there is no module 'shop.missing'"),
        (["blocking.py"], "write shop.jobs"),
        (["json"], "the module 'json' has no jobs"),
        (["broken"], "No module named 'absent'"),
        (["unchecked"], "cannot check 'a' of the job 'f'"),
        (["blocking", "--queue", "other"], "no jobs for the queue 'other'"),
        (["blocking", "--max-jobs-per-process", "1"], "need --processes"),
        (["blocking", "--processes", "0"], "must be an integer from 1"),
    ],
)
def test_bad_input_gets_a_clear_error(shop, args, text):
    Path(shop.folder, "broken.py").write_text("import absent")
    Path(shop.folder, "unchecked.py").write_text(
        "from blocking import *\n@queue.job\ndef f(job, a: 'B'): ..."
    )
    with shop.working(*args, status=2):
        pass
    assert text in shop.log.read_text()


def test_an_error_that_ends_one_worker_ends_the_command(shop):
    Path(shop.folder, "cron.py").write_text(
        "from blocking import *\n@queue.job(cron='never')\ndef f(job): ..."
    )
    with shop.working("cron", "coroutines", status=1):
        pass
    assert "cannot go on: cannot put the schedule of the job 'f'" in shop.log.read_text()


def test_prefetch_lets_a_job_wait_for_the_only_handler(shop):
    handles = [shop.send("wait", path="never") for _ in range(2)]
    with shop.working("blocking", "--concurrency", "1", "--prefetch", "1", "--shutdown-timeout", "0"):
        wait_until(lambda: all(each.status()["state"] == "running" for each in handles))
