"""What stops, exits and pauses do to the jobs that a worker holds."""

import asyncio
import signal
import threading
import time
from unittest.mock import AsyncMock, Mock

import pytest
from conftest import WAIT, Queue, wait_until, working
from sim import Simulation, runs
from sim_broker import Record
from test_job_prefetch import fill
from test_work_command import Shop, each_mode, pid_of
from test_worker_rules import many, states

import laneway
from laneway._command.exit import release_together

pytestmark = pytest.mark.usefixtures("short_polls")

JOBS = """
import asyncio, atexit, os, pathlib, sqlite3, time
import laneway

laneway._worker._POLL_SECONDS = 0
queue = laneway.Client().message_queue(os.environ["QUEUE"])

@queue.job
def save(job, seconds: float):
    job.progress(os.getpid())
    while not job.cancelled:
        time.sleep(0.02)
    time.sleep(seconds)
    pathlib.Path("saved").touch()

@laneway.AsyncClient().message_queue(os.environ["QUEUE"] + "-async").job(name="save")
async def save_async(job, seconds: float):
    job.progress(os.getpid())
    try:
        await asyncio.sleep(600)
    finally:
        await asyncio.sleep(seconds)
        pathlib.Path("saved-async").touch()

@queue.job
def work(job, n: int):
    with open("started", "a") as file:
        file.write("x")
    if os.path.getsize("started") == 60:
        queue.purge_waiting()
"""

SLOW_EXIT = """
from jobs import *

database = sqlite3.connect(":memory:")

@atexit.register
def leave():
    # The first needs the main thread, and the second that no event loop runs.
    database.close()
    asyncio.run(asyncio.sleep(0))
    pathlib.Path("leaving").touch()
    while not os.path.exists("leave"):
        time.sleep(0.02)
"""

FAREWELL = """
from concurrent.futures import ThreadPoolExecutor
from jobs import *

laneway._command.exit._EXIT_SECONDS = 30
uploads, last = [], laneway.Client(os.environ["PROXY"]).lane_queue(queue.name + "-last")
atexit.register(lambda: last.submit(uploads))

@queue.job
def upload(job):
    def finish():
        while not job.cancelled:
            time.sleep(0.02)
        time.sleep(0.3)
        uploads.append("done")

    ThreadPoolExecutor().submit(finish)
    job.progress(os.getpid())
    time.sleep(600)
"""


@pytest.fixture
def shop(tmp_path, url, client, name):
    (tmp_path / "jobs.py").write_text(JOBS)
    (tmp_path / "slow_exit.py").write_text(SLOW_EXIT)
    return Shop(tmp_path, url, client, name)


def progress_of(handle):
    return handle.status()["state"], handle.status()["attempts"]


@pytest.mark.parametrize(("event", "due"), [("deploy", 357), ("kill", 332)])
def test_twelve_long_jobs_resume_together_after_three_deploys(event, due):
    jobs, once = many(12, "thread", 1000), Record("return", limit=1, due=due)
    events = [(at, event) for at in (100, 200, 300)]
    Simulation([*jobs, once], events, is_embedded=True, concurrency=16).run()
    starts = [runs(each)[-1].started for each in [*jobs, once]]
    assert states(jobs) == {"succeeded"} and max(starts) - min(starts) < 15


def test_stops_of_an_embedded_worker_make_no_suspects_and_no_earlier_copies():
    jobs = many(12, "thread", 1000, limit=3)
    Simulation(jobs, [(at, "deploy") for at in range(100, 700, 100)], is_embedded=True, concurrency=16).run()
    assert {tuple(run.end for run in runs(each)) for each in jobs} == {("expired", *["release"] * 5, "ack")}
    # The shutdown timeout and the lease.
    assert all(655 < runs(each)[-1].started < 660 for each in jobs)


@pytest.mark.parametrize(("limit", "state"), [(None, "waiting"), (5, "running")])
def test_a_second_stop_releases_a_thread_unless_that_frees_its_place(client, name, limit, state):
    queue, done, attempts = client.message_queue(name), threading.Event(), []
    long = queue.job(name="long")(lambda job: attempts.append(job.attempt) or done.wait(WAIT))
    queue.create(limits=laneway.Limits(max_in_flight=limit))
    job = long.send()
    for attempt, lease in [(1, 1), (2, 600)]:
        with working(queue, shutdown_timeout=0, lease_seconds=lease):
            wait_until(lambda: attempt in attempts)  # noqa: B023
    assert job.status()["state"] == state
    done.set()


def test_a_job_that_outlasts_a_deploy_is_ready_again_although_an_exit_function_hangs(shop):
    with shop.working("slow_exit", "--shutdown-timeout=0", status=-signal.SIGKILL) as process:
        pid_of(job := shop.send("save", seconds=600))
        process.terminate()
        wait_until((shop.folder / "leaving").exists)
        process.kill()
    assert progress_of(job) == ("ready", 0)


def test_a_unique_job_is_not_ready_before_the_exit_functions_and_the_process_have_ended(shop, proxy):
    shop.environment["LANEWAY_URL"] = proxy.url
    save = shop.client.message_queue(shop.name).declare("save")(lambda seconds: None)
    with shop.working("slow_exit", "--shutdown-timeout=0", "--lease=2") as process:
        pid_of(job := save.options(unique_key="one").send(seconds=600))
        pid_of(plain := save.send(seconds=600))
        process.terminate()
        wait_until((shop.folder / "leaving").exists)
        lease_end = time.monotonic() + 2.2
        wait_until(lambda: job.status()["state"] != "running" or time.monotonic() > lease_end)
        assert (progress_of(job), progress_of(plain)) == (("running", 1), ("ready", 0))
        (shop.folder / "leave").touch()
        process.wait(WAIT)
    wait_until(lambda: progress_of(job) == ("ready", 0))
    [_, release] = [each.json for each in proxy.requests if each.path.endswith("/release")]
    assert release["receipts"][0]["delay"] == 1


def test_exit_functions_before_a_release_follow_the_threads_and_can_submit(shop, proxy):
    (shop.folder / "farewell.py").write_text(FAREWELL)
    shop.environment["PROXY"] = proxy.url
    proxy.fail_once("/push", lambda _: (503, b""))
    last = Queue(shop.client, "lane", f"{shop.name}-last")
    upload = shop.client.message_queue(shop.name).declare("upload")(lambda: None)
    with shop.working("farewell", "--shutdown-timeout=0", "--cancel-timeout=0"):
        pid_of(upload.options(unique_key="one").send())
    assert last.stored() == 1
    assert last.take(1)[0].data == ["done"]


@each_mode
@pytest.mark.parametrize(("seconds", "flags"), [(600, []), (1.5, ["--cancel-timeout=600"])])
def test_cancel_timeout_is_the_time_that_a_cancelled_job_has(shop, mode, seconds, flags):
    jobs = [shop.send("save", suffix, seconds=seconds) for suffix in ("", "-async")]
    with shop.working("jobs", mode, "1", "--shutdown-timeout=0", *flags):
        assert all(map(pid_of, jobs))
    assert len(list(shop.folder.glob("saved*"))) == (2 if seconds < 600 else 0)
    assert [progress_of(each) for each in jobs] == [("ready", 0)] * 2
    assert "ERROR" not in shop.log.read_text()


ACTIONS = {
    "pause": lambda client, name: client.message_queue(name).pause(),
    "purge": lambda client, name: client.message_queue(name).purge_waiting(),
}


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("action", ACTIONS)
def test_no_job_starts_after_a_single_handler_has_paused_or_purged_its_queue(
    proxy, client, name, action, is_async
):
    started, acted = [], threading.Event()

    def is_due():
        started.append(True)
        # Once the worker holds prefetched jobs.
        return not acted.is_set() and any(each.json.get("prefetch", 0) > 3 for each in proxy.requests[:-1])

    def work(job, n):
        if is_due():
            ACTIONS[action](client, name)
            started.clear()
            acted.set()

    async def work_async(job, n):
        if is_due():
            async with laneway.AsyncClient(proxy.target) as own:
                await ACTIONS[action](own, name)
            started.clear()
            acted.set()

    with laneway.Client(proxy.url) as proxied:
        queue = proxied.message_queue(name)
        queue.job(name="work")(work_async if is_async else work)
        queue.create()
        list(fill(queue, range(200)))
        with working(queue):
            assert acted.wait(WAIT)
            wait_until(lambda: not queue.info()["approximate"]["inFlight"])
        assert not started
        assert bool(queue.info()["approximate"]["visible"]) == (action == "pause")


def test_that_holds_for_a_child_process_too(shop):
    queue = shop.client.message_queue(shop.name)
    queue.create(job_defaults=True)
    list(fill(queue, range(100)))
    with shop.working("jobs", "--processes=1"):
        wait_until(lambda: not any(queue.info()["approximate"][each] for each in ("visible", "inFlight")))
    assert len((shop.folder / "started").read_text()) == 60


def test_the_exit_functions_run_outside_any_task():
    """Python 3.14 keeps the current task by thread, and lets no other loop's task run beside it."""

    async def main():
        dispatcher = Mock(running_jobs=["exclusive"])
        worker = Mock(_dispatcher=dispatcher, _hold_running_jobs=AsyncMock())
        release_together([worker], lambda: tasks.append(asyncio.current_task()))
        await worker._before_exit()

    tasks = []
    asyncio.run(main())
    assert tasks == [None]
