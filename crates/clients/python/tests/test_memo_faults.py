"""A memo's call is not repeated, and its value and output arrive whole."""

import asyncio
import enum
import json
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple, TypedDict

import pydantic
import pytest
from conftest import WAIT, text_of, wait_until, working

import laneway
from laneway import api

pytestmark = pytest.mark.usefixtures("short_polls")

NOON = datetime(2027, 1, 5, 12)


@dataclass
class Charge:
    id: str


@dataclass
class CardCharge(Charge):
    card: str


class Reply(pydantic.BaseModel):
    text: str


class LongReply(Reply):
    tokens: int


class Stream:
    pass


class SdkObject(dict):
    pass


class Pair(NamedTuple):
    left: int
    right: int


class Color(str, enum.Enum):
    RED = "red"


class Named(TypedDict):
    name: str


class Picky(pydantic.BaseModel):
    @pydantic.model_validator(mode="before")
    @classmethod
    def refuse(cls, data):
        raise KeyError("secret")


def returning(value, annotation, calls):
    def call() -> annotation:
        calls.append(1)
        return value

    return call


def test_a_slow_call_is_stored_although_its_sibling_fails(run):
    calls = []

    async def work(job):
        has_failed = asyncio.Event()

        async def slow():
            calls.append(job.attempt)
            await has_failed.wait()
            await asyncio.sleep(0.2)
            return await job.memo("inner", asyncio.sleep, 0, "slow")

        async def flaky():
            has_failed.set()
            return 1 / (job.attempt // 3)

        return await asyncio.gather(job.memo("slow", slow), job.memo("flaky", flaky))

    assert (run(work)[-1].result, calls) == (["slow", 1], [1])


def test_a_call_in_another_thread_is_stored_although_the_handler_fails(run):
    calls, has_started = [], threading.Event()

    def slow():
        calls.append(has_started.set())
        threading.Event().wait(0.2)

    def work(job):
        future = pool.submit(job.memo, "slow", slow)
        assert has_started.wait(WAIT) and job.attempt == 2
        return future.result()

    with ThreadPoolExecutor() as pool:
        assert (run(work)[-1].state, len(calls)) == ("succeeded", 1)


def test_a_call_that_outlasts_the_bound_is_cancelled(run, monkeypatch):
    monkeypatch.setattr("laneway._jobs.memos._DRAIN_SECONDS_MAX", 0.05)
    ended = threading.Event()

    async def hang():
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    async def fail():
        raise ValueError

    async def work(job):
        await asyncio.gather(job.memo("hang", hang), job.memo("fail", fail))

    assert run(work, max_attempts=1)[-1].error == "ValueError" and ended.wait(WAIT)


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        ({"id": "ch_1", "amount": 5}, dict[str, str]),
        ({"name": "a", "card": "visa"}, Named),
        ({7: [({"name": "a", "card": "visa"}, NOON)]}, dict[int, list[tuple[Named, datetime]]]),
        (None, Charge),
        (NOON, datetime),
        (Pair(1, 2), Pair),
        (defaultdict(int, a=1), dict[str, int]),
        (Reply(text="a"), Reply | Stream),
        ("half \ud83d", str),
    ],
    ids=ascii,
)
def test_a_value_arrives_whole_in_every_run(run, value, annotation):
    calls, values = [], []

    def work(job):
        values.append(job.memo("charge", returning(value, annotation, calls)))
        assert job.attempt == 2

    assert run(work, max_attempts=2)[-1].state == "succeeded"
    assert (values, calls) == ([value] * 2, [1])


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (CardCharge("ch_1", "secret"), Charge),
        ([LongReply(text="secret", tokens=1)], list[Reply]),
        (Reply(text="secret"), Any),
        ({"charge": SdkObject(id="secret")}, Any),
        ({"name": "a", "secret": NOON}, Named),
        (Picky.model_construct(), Picky),
        *((each, Any) for each in (NOON, Pair(1, 2), Color.RED, {1}, b"secret", {1: "secret"})),
        *((each, Any) for each in (Stream(), float("nan"))),
    ],
    ids=lambda each: type(each).__name__,
)
def test_a_value_that_would_change_fails_the_job_once(run, value, annotation):
    calls = []

    def work(job):
        for _ in range(2):
            with suppress(Exception):
                return job.memo("charge", returning(value, annotation, calls)) and None

    end = run(work)[-1]
    assert (end.state, calls) == ("failed", [1])
    assert "the memo 'charge'" in end.error and "plain JSON" in end.error and "secret" not in end.error


def test_a_program_may_replace_a_jobs_log(run):
    def work(job):
        job.log = print
        job.emit(job.memo("word", lambda: "sky"))

    work(job := laneway.Job())
    assert job.emitted == ["sky"] and text_of(run(work)) == "sky"
    assert laneway._jobs.log.running_log.get() is None


def test_a_replay_after_the_cure_does_not_repeat_the_call(client, name):
    queue, calls, annotations = client.message_queue(name), [], [Charge]

    @queue.job
    def work(job):
        return job.memo("charge", returning(CardCharge("ch_1", "visa"), annotations[-1], calls)).card

    with working(queue):
        assert list((handle := work.send()).follow())[-1].state == "failed"
        annotations.append(CardCharge)
        client.call(api.post_v1_job_actions_replay(queue=name))
        assert (handle.result(WAIT), calls) == ("visa", [1])


def test_a_job_that_keeps_retrying_does_not_repeat_a_call_whose_value_is_not_json(client, name):
    client.call(api.post_v1_queues(body={"name": name, "type": "standard"}))
    queue, calls = client.message_queue(name), []
    job = queue.job(name="work", backoff=0)(lambda job: job.memo("charge", returning(Stream(), Any, calls)))
    with working(queue):
        handle = job.send()
        wait_until(lambda: handle.status()["attempts"] > 2)
    assert calls == [1] and "the memo 'charge'" in handle.status()["error"]


@pytest.mark.parametrize("attempts", [1, 2])
def test_a_failed_calls_output_is_taken_back(run, attempts):
    calls = []

    def work(job):
        def start():
            calls.append("start")
            job.emit("The ")

        def stream():
            calls.append("stream")
            job.memo("start", start)
            job.emit("sky ")
            if calls.count("stream") == 1:
                raise ConnectionError
            job.emit("is blue.")

        job.emit("<")
        with suppress(ConnectionError):
            job.memo("answer", stream)
        job.emit(">") if job.attempt == 1 == attempts else None
        if job.attempt == 1:
            job.memo("answer", stream)
        assert job.attempt == attempts

    assert text_of(run(work)) == ("<>" if attempts == 1 else "<") + "The sky is blue."
    assert calls == ["stream", "start", "stream"]


def test_a_timeout_frees_the_key_and_drops_later_output(run):
    may_go_on, has_ended = threading.Event(), threading.Event()

    async def work(job):
        has_emitted = asyncio.Event()

        def stream():
            assert may_go_on.wait(WAIT)
            job.emit("late ")
            has_ended.set()

        async def hang():
            job.emit("hung ")
            has_emitted.set()
            await asyncio.to_thread(stream)

        call = asyncio.ensure_future(job.memo("answer", hang))
        await has_emitted.wait()
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(call, 0.01)
        may_go_on.set()
        assert await asyncio.to_thread(has_ended.wait, WAIT)
        job.memo("answer", job.emit, "quick")

    assert text_of(run(work, max_attempts=1)) == "quick"


def test_the_output_of_a_memos_thread_pool_comes_again(run):
    def work(job):
        def spell():
            with ThreadPoolExecutor(1) as pool:
                list(pool.map(job.emit, "ab"))
                pool.submit(job.memo, "inner", job.emit, "c").result()

        job.memo("spell", spell)
        job.emit("d")
        assert job.attempt == 2

    assert text_of(run(work)) == "abcd"


def test_a_handlers_thread_pool_keeps_its_output_apart_from_its_memos(run):
    is_calling, has_emitted = threading.Event(), threading.Event()

    def work(job):
        with ThreadPoolExecutor() as pool:
            pool.submit(job.memo, "call", lambda: is_calling.set() or has_emitted.wait(WAIT))
            pool.submit(lambda: is_calling.wait(WAIT) and (job.emit("a"), has_emitted.set()))
        assert job.attempt == 2

    assert text_of(run(work)) == "a"


def test_a_thread_whose_memo_is_unknown_fails_the_job(run):
    async def work(job):
        both = asyncio.Event()

        async def spell(letter):
            both.set() if letter == "b" else await both.wait()
            await asyncio.get_running_loop().run_in_executor(None, job.emit, letter)

        await asyncio.gather(*(job.memo(letter, spell, letter) for letter in "ab"))

    events = run(work)
    assert [each.kind for each in events].count("start") == 1 and "asyncio.to_thread" in events[-1].error


def test_chunks_may_split_an_emoji(run):
    def work(job):
        def stream() -> str:
            for half in (halves := ["a\ud83d", "\ude00"]):
                job.emit(half)
            return "".join(halves)

        return job.memo("answer", stream)

    events = run(work, max_attempts=1)
    assert json.loads(json.dumps(text_of(events))) == events[-1].result == "a😀"
    (job := laneway.Job()).progress("a\ud83d")
    assert job.last_progress == "a\ud83d"


def test_an_error_names_the_memo_of_a_job_that_a_test_has_made():
    with pytest.raises(laneway.DeadLetter, match="the memo 'now'"):
        laneway.Job().memo("now", lambda: NOON)


def test_an_older_broker_is_not_asked_to_take_output_back(client, proxy, proxied, name):
    def without_hint(request):
        status, body = request.forward()
        return status, body.replace(b'"takesCosts":true', b'"takesCosts":false')

    queue, proxy.respond = proxied.message_queue(name), without_hint

    @queue.job
    def work(job):
        with suppress(ZeroDivisionError):
            job.memo("answer", lambda: job.emit("a") or 1 / 0)
        job.emit("b")
        job.charge(5)

    with working(queue):
        assert text_of(client.job(work.send().id).follow()) == "ab"
    assert not [each for each in proxy.requests if b'"reset"' in each.body or b'"charge"' in each.body]


def test_a_second_try_gets_a_nested_call_that_was_still_running(run):
    calls = []

    async def work(job):
        async def slow():
            calls.append("slow")
            job.emit("a")
            await asyncio.sleep(0.1)
            job.emit("b")

        async def flaky():
            calls.append("flaky")
            assert calls.count("flaky") == 2

        async def both():
            await asyncio.gather(job.memo("slow", slow), job.memo("flaky", flaky))

        with suppress(AssertionError):
            await job.memo("both", both)
        await job.memo("both", both)

    events = run(work, max_attempts=1)
    assert (events[-1].state, text_of(events), calls) == ("succeeded", "ab", ["slow", "flaky", "flaky"])


def test_a_value_that_the_broker_refuses_fails_only_its_job_and_only_once(url, name):
    calls = []

    async def main():
        async with laneway.AsyncClient(url) as client:
            queue, both = client.message_queue(name), asyncio.Event()

            @queue.job(backoff=0)
            async def work(job, key: str):
                async def call():
                    calls.append(key)
                    # Their values then share a request.
                    asyncio.get_running_loop().call_soon(both.set) if len(calls) == 2 else None
                    await both.wait()
                    return {key: 1}

                await job.memo("call", call)

            handles = [await work.send(key) for key in ("$serde_json::private::RawValue", "plain")]
            running = asyncio.create_task((worker := queue.job_worker(concurrency=2)).run())
            ends = await asyncio.gather(*(each.result(WAIT) for each in handles), return_exceptions=True)
            worker.stop()
            await running
            return ends

    refused, plain = asyncio.run(main())
    assert (refused.state, plain, len(calls)) == ("failed", None, 2)
