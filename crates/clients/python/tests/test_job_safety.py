"""A job is safe whoever has created its queue: limits, unknown names, progress, cancels and deploys."""

import asyncio
import json
import threading
import time
from urllib.parse import parse_qsl

import pytest
from conftest import WAIT, forward, wait_until, working
from test_job_functions import error_of
from test_work_command import Shop

import laneway
from laneway._jobs.worker import _declared_names

pytestmark = pytest.mark.usefixtures("short_polls")


@pytest.fixture
def queue(url, proxied, name):
    """As `ctl queue create` makes it."""
    assert forward(url, "POST", "/v1/queues", json.dumps({"name": name}))[0] == 201
    return proxied.message_queue(name)


def hide_the_settings(request):
    """As from a consumer's key."""
    if request.method == "GET" and request.path.startswith("/v1/queues/"):
        return 403, json.dumps({"error": {"code": "forbidden", "message": "needs queues.list"}}).encode()
    return request.forward()


def requests(proxy, verb):
    return [each for each in proxy.requests if each.path.endswith(f"/{verb}")]


def entries(proxy, verb):
    return [entry for each in requests(proxy, verb) for entry in each.json["receipts"]]


def logged(caplog, text):
    return [each for each in caplog.messages if text in each]


@pytest.mark.parametrize("is_hidden", [False, True])
def test_a_job_fails_at_its_own_limit_without_a_dead_letter_queue(queue, proxy, is_hidden):
    if is_hidden:
        proxy.respond = hide_the_settings

    @queue.job(max_attempts=2, backoff=0)
    def fail(job, at_once: bool):
        raise laneway.DeadLetter("no") if at_once else ValueError("no")

    handles = [fail.send(True), fail.send(False)]
    with working(queue):
        assert [error_of(each).state for each in handles] == ["failed", "failed"]
    assert [each.status()["attempts"] for each in handles] == [1, 2]


def test_a_job_without_a_limit_backs_off_with_one_warning(queue, proxy, caplog):
    proxy.respond = hide_the_settings

    @queue.job
    def fail(job):
        raise laneway.DeadLetter("no")

    fail.send()
    fail.send()
    with working(queue, retry_delay=600):
        wait_until(lambda: len(entries(proxy, "nack")) == 2)
    assert all(each["delay"] >= 300 for each in entries(proxy, "nack"))
    assert not requests(proxy, "dead-letter")
    assert not logged(caplog, "dead-lettered") + logged(caplog, "last time")
    assert len(logged(caplog, f"laneway ctl queue update {queue.name} --dlq")) == 1


def test_a_worker_that_cannot_read_the_queue_runs_no_job_past_its_declared_limit(queue, proxy):
    proxy.respond = hide_the_settings
    runs = []

    @queue.job(max_attempts=1, backoff=0)
    def charge(job):
        runs.append(job.attempt)
        raise ValueError("no")

    queue.send({}, attributes={"job": "charge"}, keep=60)
    with working(queue):
        wait_until(lambda: len(entries(proxy, "nack")) >= 2)
    assert runs == [1]
    assert "no attempts left" in entries(proxy, "nack")[1]["error"]


def test_a_job_that_must_end_is_cancelled_only_without_a_limit(queue, proxied):
    """Django's tasks are such jobs. Their outcomes can share a request."""
    together = threading.Barrier(2)

    @queue.job(max_attempts=1)
    def task(job):
        together.wait(WAIT)
        raise ValueError("no")

    task._always_ends = True
    handles = [task.send(), proxied.job(queue.send({}, attributes={"job": "task"}, keep=60).job_id)]
    with working(queue, concurrency=2):
        assert [error_of(each).state for each in handles] == ["failed", "cancelled"]


def test_the_reason_of_a_nack_goes_by_type(queue, proxy, caplog):
    @queue.job(name="a b&c")
    def lookalike(job):
        raise laneway.DeadLetter('unknown job "x"')

    lookalike.send()
    other = queue.declare("other", max_attempts=1)(lambda: None)
    other.send()
    other.send()
    with working(queue, retry_delay=600):
        wait_until(lambda: len(entries(proxy, "nack")) == 3)
    reasons = sorted((each["error"], each["reason"]) for each in entries(proxy, "nack"))
    assert reasons == [('unknown job "other"', "unknownJob")] * 2 + [('unknown job "x"', "error")]
    assert {each.headers["x-laneway-job-names"] for each in requests(proxy, "receive")} == {"a+b%26c"}
    assert len(logged(caplog, "does not know the job 'other'")) == 1
    assert not logged(caplog, "last time")


def test_only_whole_names_are_declared():
    names = [f"{number:03}-é" for number in range(999)]
    text = _declared_names(dict.fromkeys(reversed(names)))
    sent = [name for name, _ in parse_qsl(text, keep_blank_values=True)]
    assert 4096 - 11 < len(text) <= 4096
    assert sent == names[: len(sent)]


def report(job):
    for value in ("fits", "x" * 4096, object(), float("nan")):
        job.progress(value)
    return job.last_progress


def test_bad_progress_is_dropped_with_one_warning(queue, caplog):
    handle = queue.job(report).send()
    with working(queue):
        assert handle.result(WAIT) == handle.status()["progress"] == "fits"
    assert len(logged(caplog, "dropped progress")) == 1


def test_bad_progress_is_dropped_in_the_test_mode(laneway_inline, name, caplog):
    with laneway.Client("127.0.0.1:1") as client:
        assert client.message_queue(name).job(report).send().result() == "fits"
    assert len(logged(caplog, "dropped progress")) == 1


MODULE = """
from blocking import *
from laneway._jobs.functions import unknown_job

@queue.job
def verbose(job):
    job.progress("x" * 4096)
    return "done"

@queue.job
def dispatch(job):
    raise unknown_job("task")
"""


def test_a_child_process_drops_progress_and_reports_an_unknown_job(tmp_path, proxy, client, name):
    (tmp_path / "extra.py").write_text(MODULE)
    shop, queue = Shop(tmp_path, proxy.url, client, name), client.message_queue(name)
    with shop.working("extra", "--processes", "1"):
        assert queue.declare("verbose")(lambda: None).send().result(WAIT) == "done"
        queue.declare("dispatch")(lambda: None).send()
        assert wait_until(lambda: entries(proxy, "nack"))[0]["reason"] == "unknownJob"


@pytest.mark.parametrize("is_async", [False, True])
def test_a_cancel_is_heard_before_the_first_renewal(queue, proxy, monkeypatch, is_async):
    monkeypatch.setattr("laneway._worker.leases._INTERVAL_MAX", 1200)
    ended = []

    def blocking(job):
        wait_until(lambda: job.cancelled)
        ended.append(job.id)

    async def waiting(job):
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(job.id)

    function = queue.job(name="long")(waiting if is_async else blocking)
    with working(queue, concurrency=2, lease_seconds=3600):
        first = function.send()
        wait_until(lambda: entries(proxy, "watch"))
        second = function.send()
        wait_until(lambda: len(set(entries(proxy, "watch"))) == 2)
        for count, handle in enumerate([second, first], 1):
            handle.cancel()
            wait_until(lambda: len(ended) == count)  # noqa: B023
    assert ended == [second.id, first.id]
    assert all(each.headers["x-laneway-job-names"] == "long" for each in requests(proxy, "visibility"))


@pytest.mark.parametrize("response", [None, (503, b""), (404, b""), (200, b"{}"), "false hint"])
def test_a_watch_that_fails_or_errs_harms_nothing(queue, proxy, proxied, caplog, monkeypatch, response):
    monkeypatch.setattr("laneway._worker.cancels._RETRY_SECONDS", 0)
    monkeypatch.setattr("laneway._worker.cancels._DELAY_SECONDS", 0.05)

    def respond(request):
        if not request.path.endswith("/watch"):
            return request.forward()
        ended = json.dumps({"ended": request.json["receipts"]}).encode()
        return (200, ended) if response == "false hint" else response

    @queue.job
    def long(job):
        wait_until(lambda: len(requests(proxy, "watch")) >= 3)
        return job.cancelled

    proxy.respond = respond
    with working(queue):
        caplog.clear()
        assert long.send().result(WAIT) is False
    assert [each for each in caplog.messages if "dead-letter queue" not in each] == []
    assert not proxied._settings.urls_down


def test_a_deploy_shows_in_the_timeline(queue, proxy):
    runs = []

    @queue.job
    async def long(job):
        runs.append(time.monotonic())
        if len(runs) == 1:
            raise laneway.Postpone(0)
        if len(runs) == 2:
            await asyncio.Event().wait()

    handle = long.send()
    with working(queue, shutdown_timeout=0):
        wait_until(lambda: len(runs) == 2)
    with working(queue):
        handle.result(WAIT)
    assert [isinstance(each, dict) and each["interrupted"] for each in entries(proxy, "release")] == [
        False,
        True,
    ]
    assert [each["outcome"] for each in handle.status()["timeline"]] == ["interrupted", "succeeded"]
