"""Threads, processes and a real broker, which `test_worker_rules.py` does not have."""

import json
import os
import subprocess
import sys
import threading

import pytest
from conftest import WAIT, Queue, wait_until, working
from test_batches import batches
from test_job_functions import error_of
from test_work_command import Shop, pid_of

import laneway

pytestmark = pytest.mark.usefixtures("short_polls")

STUBBORN = """
import asyncio, atexit, contextlib, os, pathlib, time
from concurrent.futures import ThreadPoolExecutor
import laneway

laneway._worker._POLL_SECONDS = 0
atexit.register(pathlib.Path(f"exit-{os.getpid()}").touch)

@laneway.Client().message_queue(os.environ["QUEUE"]).job(name="long")
def blocking(job):
    job.progress(1)
    ThreadPoolExecutor().submit(time.sleep, 600).result()

@laneway.AsyncClient().message_queue(os.environ["QUEUE"] + "-async").job(name="long")
async def awaiting(job):
    job.progress(1)
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(600)
"""


@pytest.mark.parametrize("command", ["laneway work", "laneway work --processes 2", "django laneway_work"])
def test_the_command_releases_what_it_cannot_stop_and_exits(tmp_path, url, client, name, command):
    (tmp_path / "stubborn.py").write_text(STUBBORN)
    (tmp_path / "settings.py").write_text("INSTALLED_APPS = ['laneway.django']")
    jobs = [
        client.message_queue(name + suffix).declare("long", max_attempts=attempts)(lambda: None).send()
        for suffix, attempts in [("", 2), ("-async", 2), ("", 1)]
    ]
    words = [sys.executable, "-m", *command.split(), "stubborn", "--shutdown-timeout=0", "--lease=600"]
    words += ["--settings=settings"] if "django" in command else []
    with subprocess.Popen(
        words, cwd=tmp_path, env={**os.environ, "LANEWAY_URL": url, "QUEUE": name}
    ) as process:
        try:
            assert all(map(pid_of, jobs))
            process.terminate()
            assert process.wait(WAIT) == 0
        finally:
            process.kill()
    assert [(each.status()["state"], each.status()["attempts"]) for each in jobs[:2]] == [("ready", 0)] * 2
    assert error_of(jobs[2]).error == "interrupted by shutdown"
    assert (tmp_path / f"exit-{process.pid}").exists()


def test_a_stop_does_not_repeat_a_thread_whose_queue_allows_one_attempt(tmp_path, url, client, name):
    Queue(client, "standard", name, attempts=1)
    shop = Shop(tmp_path, url, client, name)
    with shop.working("blocking", "--shutdown-timeout=0", "--lease=3"):
        pid_of(job := shop.send("wait", path="never"))
    assert error_of(job).state == "failed"


def test_the_command_warns_of_a_handler_that_runs_on(tmp_path, url, client, name):
    shop = Shop(tmp_path, url, client, name)
    with shop.working("blocking", "--timeout=0.5", "--shutdown-timeout=0"):
        shop.send("wait", path="never")
        wait_until(lambda: "runs on after its timeout" in shop.log.read_text())


def test_an_embedded_worker_keeps_the_lease_of_a_thread_that_runs_on(client, name):
    queue, done = client.message_queue(name), threading.Event()
    job = queue.job(name="long")(lambda job: job.progress(1) or done.wait(WAIT)).send()
    with working(queue, shutdown_timeout=0, lease_seconds=600):
        pid_of(job)
    assert job.status()["state"] == "running"
    done.set()


@pytest.mark.parametrize("run", [Queue.working, lambda *given, **options: batches(*given, size=1, **options)])
def test_on_timeout_wait_keeps_the_message_until_its_thread_ends(client, name, caplog, run):
    queue, done = Queue(client, "standard", name, attempts=1), threading.Event()
    queue.fill([1])
    with run(queue, lambda _: done.wait(WAIT), timeout=0.01, on_timeout="wait"):
        wait_until(lambda: "runs on after its timeout" in caplog.text)
        assert not queue.api.dead_letters()
        done.set()
        assert "timed out" in wait_until(queue.api.dead_letters)[0].error


def test_bad_options_are_refused(client, name):
    queue = client.message_queue(name)
    with pytest.raises(ValueError, match="on_timeout must be"):
        queue.worker(print, on_timeout="kill")
    for options in ({"on_timeout": "kill"}, {"unique_key": "a"}):
        with pytest.raises(ValueError, match=next(iter(options))):
            queue.job(name="a", **options)(lambda job: None)


@pytest.mark.parametrize(
    ("starts", "overlaps"),
    [([{}], True), ([{"unique_key": "a"}, {}], False), ([{"unique_key": "a"}, {"unique_key": None}], True)],
)
def test_scheduled_runs_overlap_unless_they_have_a_unique_key(url, client, name, starts, overlaps):
    for options in starts:
        with laneway.Client(url) as release:
            queue = release.message_queue(name)
            report = queue.job(name="report", every=86_400, **options)(lambda job: None)
            with working(queue):
                report.send().result(WAIT)
    schedule = client.schedule(f"{name}.report")
    schedule.run()
    assert schedule.run().duplicate != overlaps


def test_the_last_progress_and_the_cause_of_a_retry_are_kept(client, name):
    queue = client.message_queue(name)

    @queue.job(max_attempts=1)
    def work(job, fails: bool):
        job.progress(50)
        pid_of(client.job(job.id))
        job.progress(100)
        if fails:
            raise laneway.RetryAfter(9) from KeyError("busy")

    with working(queue):
        (good := work.send(False)).result(WAIT)
        assert error_of(work.send(True)).error == "retry after 9 s: KeyError: 'busy'"
    assert good.status()["progress"] == 100
    assert wait_until(queue.dead_letters)[0].failures[-1].error_class == "KeyError"


def test_a_job_succeeds_although_a_full_node_refuses_its_progress(proxy, proxied, name):
    proxy.respond = lambda each: (507, b"") if b'"progress"' in each.body else each.forward()
    queue = proxied.message_queue(name)
    job = queue.job(name="work")(lambda job: job.progress(100) or job.attempt).send()
    with working(queue):
        assert job.result(WAIT) == 1


def test_a_refused_ack_holds_up_only_its_own_lane(proxy, proxied, name):
    queue, seen = Queue(proxied, "lane", name), []

    def respond(request):
        is_refused = 0 < len(seen) < 3 and seen[0]._popped["transactionId"].encode() in request.body
        return (503, b"") if is_refused else request.forward()

    queue.fill([0])
    proxy.respond = respond
    with queue.working(seen.append, prefetch=0, lease_seconds=600):
        wait_until(lambda: seen)
        queue.fill([3])
        queue.fill([1, 2], lane="b")
        wait_until(lambda: len(seen) == 4)
    assert [each.data for each in seen] == [0, 1, 2, 3]


@pytest.mark.parametrize(
    ("of_queue", "of_job", "applies"),
    [({}, {}, True), ({"retry_delay": 7}, {}, False), ({}, {"backoff": 7}, False)],
)
def test_retry_delay_replaces_only_the_default_backoff(proxy, proxied, name, of_queue, of_job, applies):
    queue = proxied.message_queue(name)
    job = queue.job(name="work", **of_job)(lambda job: 1 / 0)
    queue.create(**of_queue)
    job.send()
    with working(queue, retry_delay=600):
        nacks = wait_until(lambda: [each for each in proxy.requests if each.path.endswith("/nack")])
    assert (nacks[0].json["receipts"][0].get("delay", 0) >= 300) == applies


def test_a_lost_delivery_does_not_use_an_only_attempt_that_the_worker_declares(proxy, proxied, name):
    queue = proxied.message_queue(name)
    for number in range(40):
        queue.job(name=f"{number:0100}", max_attempts=2)(lambda job: None)
    queue.job(name="once & é", max_attempts=1)(lambda job: job.attempt)
    job = queue.declare("once & é")(lambda: None).send()

    def lose(request):
        request.body = json.dumps(request.json | {"visibilityTimeout": 1, "waitTime": 20}).encode()
        del request.headers["Content-Length"]
        request.forward()
        return 200, b'{"messages": []}'

    proxy.fail_once("/receive", lose)
    with working(queue):
        assert job.result(WAIT) == 1


def test_an_only_attempt_outlasts_a_worker_that_does_not_know_it(client, name):
    queue = client.message_queue(name)
    queue.job(name="old")(lambda job: None)
    job = queue.declare("new", max_attempts=1)(lambda: None).send()
    with working(queue):
        wait_until(lambda: job.status().get("error"))
    queue.job(name="new")(lambda job: job.attempt)
    with working(queue):
        assert job.result(WAIT) == 1
