"""`job.memo`, `job.emit` and `handle.follow`."""

import asyncio
import json
import threading
import time
from collections.abc import Awaitable, Coroutine
from dataclasses import dataclass
from datetime import date

import pytest
from conftest import WAIT, Proxy, text_of, wait_until, working
from test_work_command import Shop

import laneway
from laneway import api
from laneway.testing import inline, record, redirect

pytestmark = pytest.mark.usefixtures("short_polls")

MODULE = """
import os
import laneway

queue = laneway.Client().message_queue(os.environ["QUEUE"])
other = laneway.AsyncClient().message_queue(os.environ["QUEUE"] + "-async")

def die_once(job):
    if job.attempt == 1:
        os._exit(3)

@queue.job(name="work", backoff=0)
def blocking(job):
    first = job.memo("first", lambda: job.emit("a") or job.attempt)
    die_once(job)
    job.emit("b")
    return first

@other.job(name="work", backoff=0)
async def awaiting(job):
    async def call():
        await job.emit("a")
        return job.attempt

    first = await job.memo("first", call)
    die_once(job)
    await job.emit("b")
    return first
"""


@dataclass
class Page:
    day: date


def test_stored_calls_are_skipped_and_their_output_comes_again(run):
    calls, pages = [], []

    def work(job):
        def search(day: str) -> list[Page]:
            calls.append("search")
            job.emit("b")
            return [{"day": day}]

        def think():
            calls.append("think")
            job.emit("a")
            pages.append(job.memo("search", search, day="2027-01-05"))
            job.emit("c")
            if job.attempt == 1:
                raise ValueError
            return 1, 2

        job.emit("<")
        assert job.memo("think", think) == [1, 2]
        if job.attempt == 2:
            raise laneway.RetryAfter(0)
        job.emit(">")
        return "done"

    events = run(work)
    assert (calls, text_of(events)) == (["think", "search", "think"], "<abc>")
    assert pages == [[Page(date(2027, 1, 5))]] * 2
    assert [each.attempt for each in events if each.kind == "start"] == [1, 2, 3]
    assert "".join(each.value for each in events if each.repeated) == "babc"
    assert (events[-1].kind, events[-1].state, events[-1].result) == ("end", "succeeded", "done")


def test_concurrent_calls_keep_their_own_output(run):
    calls = []

    async def work(job):
        async def spell(word):
            calls.append(word)
            for letter in word:
                job.emit(letter)
                await asyncio.sleep(0)
            return word

        words = await asyncio.gather(*(job.memo(word, spell, word) for word in ("abc", "xyz")))
        if job.attempt == 1:
            raise ValueError
        return words

    events = run(work)
    assert (calls, events[-1].result) == (["abc", "xyz"], ["abc", "xyz"])
    assert text_of(events) in ("abcxyz", "xyzabc")


def test_a_key_is_used_once_unless_its_call_failed(run):
    def work(job):
        with pytest.raises(ZeroDivisionError):
            job.memo("key", divmod, 1, 0)
        assert job.memo("key", lambda: None) is None
        for key, text in ("key", "already used"), ("", "1 to 256 bytes"), ("é" * 129, "1 to 256 bytes"):
            with pytest.raises(ValueError, match=text):
                job.memo(key, pytest.fail)
        with pytest.raises(TypeError, match="async def"):
            job.memo("hidden", lambda: asyncio.sleep(0))

    assert run(work, max_attempts=1)[-1].state == "succeeded"


@pytest.mark.parametrize(
    ("act", "error"),
    [
        (lambda job: job.memo("key", lambda: "x" * 2**20), "the limit is 1048576"),
        (lambda job: job.memo("key", lambda: object()), "not JSON"),
        (lambda job: job.emit("x" * 2**18), "the limit is 262144"),
    ],
)
def test_a_value_that_cannot_be_stored_ends_the_job_at_once(run, act, error):
    events = run(act, name="work")
    assert [each.kind for each in events] == ["start", "end"] and error in events[-1].error


def test_a_replay_reads_every_page_of_memos_unless_they_were_deleted(client, name):
    queue, calls = client.message_queue(name), []

    @queue.job
    def work(job):
        values = [job.memo(key, lambda key: calls.append(key) or key * 1_000_000, key) for key in "abcdef"]
        raise laneway.DeadLetter("".join(each[-1] for each in values))

    def replay():
        client.call(api.post_v1_job_actions_replay(queue=name))
        return list(handle.follow())

    with working(queue):
        list((handle := work.send()).follow())
        assert (replay()[-1].error, "".join(calls)) == ("abcdef", "abcdef")
        client.call(api.delete_v1_jobs_id_memos(handle.id))
        assert (replay()[-1].error, "".join(calls)) == ("abcdef", "abcdef" * 2)


def appends(proxy):
    return [each for each in proxy.requests if each.path.endswith("/append")]


def test_values_share_requests_and_a_lost_response_stores_nothing_twice(client, proxy, proxied, name):
    queue = proxied.message_queue(name)

    @queue.job
    def work(job):
        for number in range(3000):
            job.emit(f"{number} ")
        job.memo("key", int)

    proxy.fail_once("/append")
    with working(queue):
        events = list(client.job(work.send().id).follow())
    assert text_of(events) == "".join(f"{number} " for number in range(3000))
    assert len(appends(proxy)) < 1000 and not any(each.path.endswith("/memos") for each in proxy.requests)


def test_a_handler_that_outruns_the_broker_waits(client, proxy, proxied, name):
    queue, emitted, is_open = proxied.message_queue(name), [], threading.Event()

    @queue.job
    def work(job):
        for _ in range(12):
            emitted.append(job.emit("x" * 200_000))

    refusal = 503, json.dumps({"error": {"code": "no_leader", "message": ""}}).encode()
    proxy.respond = (
        lambda each: refusal if "/append" in each.path and not is_open.is_set() else each.forward()
    )
    with working(queue):
        handle = client.job(work.send().id)
        wait_until(lambda: len(appends(proxy)) > 3 and len(emitted) >= 5)
        assert len(emitted) == 5
        is_open.set()
        assert len(text_of(handle.follow())) == 12 * 200_000


def test_output_that_is_refused_fails_a_job_that_has_returned(client, proxy, proxied, name):
    queue = proxied.message_queue(name)
    error = {"code": "payload_too_large", "message": "at most 64 MiB", "retryable": False}
    refusal = 200, json.dumps({"results": [{"ok": False, "error": error}]}).encode()
    proxy.respond = lambda request: refusal if "/append" in request.path else request.forward()
    job = queue.job(name="work")(lambda job: job.emit(1))
    with working(queue), pytest.raises(laneway.JobError, match="at most 64 MiB"):
        job.send().result(WAIT)


def test_a_cancel_stops_the_output_and_is_no_failure(client, name, caplog):
    queue, ended = client.message_queue(name), threading.Event()

    @queue.job(max_attempts=1)
    def work(job):
        try:
            while True:
                job.emit("x")
                time.sleep(0.005)
        finally:
            ended.set()

    with working(queue):
        for event in (handle := work.send()).follow():
            if event.kind == "output":
                handle.cancel()
        assert event.state == "cancelled" and ended.wait(WAIT)
    assert not [each for each in caplog.records if each.exc_info]


def test_a_follower_resumes_where_its_stream_broke(client, proxy, proxied, name):
    queue = client.message_queue(name)
    job = queue.job(name="work")(lambda job: [job.emit(letter) for letter in "abcé"])
    with working(queue):
        (handle := job.send()).result(WAIT)

    def one_and_a_half_events(request):
        status, body = request.forward()
        return status, body[: body.index(b"\n\n", body.index(b"data:")) + 60]

    proxy.respond, proxy.response_headers = one_and_a_half_events, {"Content-Type": "text/event-stream"}
    assert list(proxied.job(handle.id).follow()) == list(handle.follow())
    assert len(proxy.requests) >= 5
    with pytest.raises(laneway.NotFoundError):
        next(client.job("00000000-0000-4000-8000-000000000000").follow())


def test_a_follower_goes_on_at_another_node(client, url, name):
    queue, failed = client.message_queue(name), []
    job = queue.job(name="work")(lambda job: [job.emit(letter) for letter in "abc"])
    with working(queue):
        (handle := job.send()).result(WAIT)

    def respond(request):
        if not failed and request.path.endswith("/events"):
            failed.append(request.headers["Host"])
            return 200, request.forward()[1].partition(b'"c"')[0]
        return None if request.headers["Host"] in failed else request.forward()

    events = list(handle.follow())
    with Proxy(url) as first, Proxy(url) as second, laneway.Client([first.url, second.url]) as both:
        for node in first, second:
            node.respond, node.response_headers = respond, {"Content-Type": "text/event-stream"}
        assert list(both.job(handle.id).follow(after=events[0].id)) == events[1:]
    asked = {each.headers.get("Last-Event-ID") for each in first.requests + second.requests}
    assert asked - {None} == {events[0].id, events[2].id}


def test_closing_a_client_ends_its_followers(client, url, name):
    queue, may_end = client.message_queue(name), threading.Event()
    job = queue.job(name="work")(lambda job: may_end.wait(WAIT))

    async def main():
        async with laneway.AsyncClient(url) as other:
            events = other.job(job.send().id).follow()
            assert (await anext(events)).kind == "start"
            reading = asyncio.ensure_future(anext(events))
            await asyncio.sleep(0)
        with pytest.raises(laneway.LanewayError, match="closed"):
            await asyncio.wait_for(reading, WAIT / 2)

    with working(queue):
        try:
            asyncio.run(main())
        finally:
            may_end.set()


@pytest.mark.parametrize("suffix", ["", "-async"])
def test_a_child_process_that_dies_keeps_its_memos(tmp_path, url, client, name, suffix):
    shop = Shop(tmp_path, url, client, name)
    (tmp_path / "agents.py").write_text(MODULE)
    with shop.working("agents", "--processes", "1"):
        events = list(shop.send("work", suffix).follow())
    assert (text_of(events), events[-1].result) == ("ab", 1)


@pytest.mark.parametrize("mode", [inline, redirect])
def test_async_jobs_of_a_workflow_keep_their_memos_through_a_sleep(mode, url, name):
    async def main():
        async with laneway.AsyncClient("127.0.0.1:1") as client:
            queue = client.message_queue(name)

            @queue.job
            async def work(job):
                await job.emit(await job.memo("key", lambda: f"slept {job.sleeps}"))
                if not job.sleeps:
                    await client.job(job.id).wake()
                    raise laneway.Sleep(WAIT)

            workflow = client.workflow()
            workflow.step("only", [work.call()])
            started = await workflow.start()
            [status] = [each async for each in started.jobs("only")]
            worker = queue.job_worker()
            working = [asyncio.create_task(worker.run())] if mode is redirect else []
            events = [each async for each in client.job(status["id"]).follow()]
            worker.stop()
            await asyncio.gather(*working)
            return [each.value for each in events if each.kind == "output"]

    with mode(url) if mode is redirect else mode():
        assert asyncio.run(main()) == ["slept 0"]


def test_following_a_job_that_nothing_runs_fails(client, name):
    with record(), pytest.raises(laneway.LanewayError, match="would never end"):
        list(client.message_queue(name).job(name="work")(lambda job: None).send().follow())


def test_a_job_that_a_test_has_made_needs_no_broker():
    job = laneway.Job(memos={"known": (1, 2)})
    job.emit((job.memo("known", pytest.fail), job.memo("new", Page, date(2027, 1, 5))))
    assert (job.emitted, job.memos["new"]) == ([[[1, 2], {"day": "2027-01-05"}]], {"day": "2027-01-05"})
    for number in range(9998):
        job.memo(str(number), int)
    with pytest.raises(laneway.DeadLetter, match="limit of 10000"):
        job.memo("more", pytest.fail)


@pytest.mark.parametrize(
    ("annotation", "expected"),
    [
        (Awaitable[date], date(2027, 1, 5)),
        (Coroutine[None, None, date], date(2027, 1, 5)),
        ("asyncio.Future[date]", date(2027, 1, 5)),
        (Awaitable[date] | date | None, date(2027, 1, 5)),
        (Awaitable, "2027-01-05"),
        ("asyncio.OnlyForTypeCheckers", "2027-01-05"),
    ],
)
def test_a_memo_has_the_type_of_what_its_function_lets_it_await(annotation, expected):
    def fetch() -> annotation:
        return asyncio.sleep(0, expected)

    first = laneway.AsyncJob()
    assert asyncio.run(first.memo("day", fetch)) == expected
    assert asyncio.run(laneway.AsyncJob(memos=first.memos).memo("day", fetch)) == expected
