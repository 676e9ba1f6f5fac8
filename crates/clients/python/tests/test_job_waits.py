"""`wait_for`, `sleep`, children and costs."""

import asyncio
import gc
import json
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import date, datetime, timedelta

import pytest
from conftest import WAIT, text_of, wait_until, working
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from test_work_command import Shop

import laneway
from laneway.testing import dev_broker, inline, redirect

pytestmark = pytest.mark.usefixtures("short_polls")

each_mode = pytest.mark.parametrize("mode", [working, lambda queue: inline()], ids=["broker", "inline"])

MODULE = """
import asyncio, os
import laneway

queue = laneway.Client().message_queue(os.environ["QUEUE"])
other = laneway.AsyncClient().message_queue(os.environ["QUEUE"] + "-async")

@queue.job
def double(job, number: int):
    return 2 * number

@queue.job(name="work")
def blocking(job):
    job.charge(7)
    return [job.wait_for("approval"), job.child("child", double.call(2))]

@other.job(name="work")
async def awaiting(job):
    job.charge(7)
    return await asyncio.gather(job.wait_for("approval"), job.child("child", double.call(2)))
"""


def waits_of(handle):
    return sorted(each["key"] for each in handle.status().get("waits", []))


def reach(handle, *keys):
    wait_until(lambda: waits_of(handle) == list(keys))


@pytest.fixture
def queue(client, name):
    return client.message_queue(name)


@pytest.fixture(params=["broker", "inline"])
def serve(request, url):
    """Serves the jobs of an `AsyncClient`'s queue, while the test goes on with the blocking client."""

    @contextmanager
    def serve(name, **functions):
        client = laneway.AsyncClient(url)
        queue = client.message_queue(name)
        for job, function in functions.items():
            queue.job(name=job, max_attempts=1)(function)
        stop = threading.Event()

        async def work():
            async with client:
                running = asyncio.create_task((worker := queue.job_worker(concurrency=4)).run())
                await asyncio.to_thread(stop.wait)
                worker.stop()
                await running

        if request.param == "inline":
            with inline():
                yield
            return
        with ThreadPoolExecutor() as pool:
            served = pool.submit(asyncio.run, work())
            try:
                yield
            finally:
                stop.set()
            served.result()

    return serve


@each_mode
def test_a_double_click_approves_one_step_and_a_follower_gets_each_value_once(queue, mode):
    @queue.job(max_attempts=1)
    def work(job):
        answers = []
        for step in ("first", "second", "early"):
            job.memo(f"ask {step}", job.emit, f"{step}? ")
            answers.append(job.wait_for(step, timeout=timedelta(days=3)))
            job.emit("ok ")
        return answers

    with mode(queue):
        reach(handle := work.send(), "first")
        assert handle.wake(None, name="early")
        assert [handle.wake(value, name="first") for value in ("yes", "no")] == [True, False]
        reach(handle, "second")
        follower = handle.follow()
        while (event := next(follower)).kind != "wait" or event.waits[0]["key"] != "second":
            pass
        handle.wake({"a": 1}, name="second")
        assert handle.result(WAIT) == ["yes", {"a": 1}, None]
        events = list(handle.follow())
    assert (
        "".join(each.value for each in events if each.kind == "output") == "first? ok second? ok early? ok "
    )
    assert [each.kind for each in events].count("start") == 1


def test_a_lost_response_does_not_make_a_wake_a_duplicate(proxy, proxied, name):
    handle = proxied.message_queue(name).declare("work")(lambda: None).send()
    proxy.fail_once("/wake")
    assert handle.wake(True, name="approval")


@each_mode
def test_a_click_after_the_jobs_end_is_told_that_it_changed_nothing(queue, mode):
    @queue.job
    def work(job):
        return job.wait_for("approval")

    with mode(queue):
        reach(handle := work.send(), "approval")
        assert handle.wake("yes", name="approval")
        assert handle.result(timeout=WAIT) == "yes"
        assert handle.wake("no", name="approval") is False


def test_a_parent_whose_children_find_no_room_frees_its_handler(proxy, proxied, name):
    queue, runs = proxied.message_queue(name), []

    @queue.job
    def make_room(job):
        proxy.respond = lambda request: request.forward()
        return 1

    @queue.job(max_attempts=1)
    def parent(job):
        runs.append(job.attempt)
        return job.child("child", make_room.call())

    full = 429, b'{"error": {"code": "limit_reached", "message": "full"}}'
    proxy.respond = lambda request: full if request.path.endswith("/children") else request.forward()
    with working(queue, concurrency=1):
        handle = parent.send()
        wait_until(lambda: handle.status().get("sleeping"))
        assert waits_of(handle) == []
        assert make_room.send().result(timeout=WAIT) == 1
        assert handle.result(timeout=WAIT) == 1
    assert set(runs) == {1}


def test_timeouts_follow_the_brokers_clock_and_refuse_a_late_value(name):
    with dev_broker() as broker, laneway.Client(broker) as client:
        queue = client.message_queue(name)

        @queue.job(max_attempts=1)
        def work(job):
            answer = job.wait_for("optional", timeout=3600, default=None)
            try:
                job.wait_for("required", timeout=3600)
            except laneway.WaitTimeout as error:
                job.sleep("nap", timedelta(days=1))
                return [answer, error.name]

        with working(queue):
            handle = work.send()
            for key in ("optional", "required"):
                reach(handle, key)
                broker.advance(3601)
            reach(handle, "nap")
            assert not handle.wake(True, name="required")
            broker.advance(86_401)
            assert handle.result(WAIT) == [None, "required"]


@each_mode
@pytest.mark.parametrize("then", ["return", "raise", "memo", "child", "emit"])
def test_catching_a_suspension_changes_nothing(client, queue, mode, then):
    paid, seen = [], []
    pay = queue.job(name="pay")(lambda job: paid.append("child"))
    acts = {
        "return": lambda job: None,
        "raise": lambda job: 1 / 0,
        "memo": lambda job: job.memo("pay", paid.append, "memo"),
        "child": lambda job: job.child("pay", pay.call()),
        "emit": lambda job: job.emit("paid"),
    }

    def middleware(item, call_next):
        if isinstance(item, laneway.Outgoing):
            return call_next()
        try:
            call_next()
        except BaseException as error:
            seen.append(type(error))

    @queue.job(max_attempts=1)
    def work(job):
        def ask():
            with suppress(BaseException):
                return job.wait_for("approval")

        with suppress(BaseException):
            return job.memo("ask", ask)
        acts[then](job)

    client.use(middleware)
    with mode(queue):
        reach(handle := work.send(), "approval")
        handle.wake("yes", name="approval")
        assert (handle.result(WAIT), text_of(handle.follow())) == ("yes", "")
    assert (paid, seen) == ([], [laneway.Suspended])


def test_a_suspension_is_no_error_in_traces_or_logs(queue, monkeypatch, caplog):
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    job = queue.job(name="work", retry_on=OSError)(lambda job: job.wait_for("approval"))
    with working(queue):
        reach(job.options(attributes={"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}).send(), "approval")
    [span] = exporter.get_finished_spans()
    assert (span.status.status_code.name, len(span.events)) == ("UNSET", 0)
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


async def with_gather(*branches):
    return await asyncio.gather(*branches)


async def with_tasks(*branches):
    return [await each for each in list(map(asyncio.create_task, branches))]


async def with_a_task_group(*branches):
    if not hasattr(asyncio, "TaskGroup"):
        return await with_gather(*branches)
    async with asyncio.TaskGroup() as group:
        tasks = list(map(group.create_task, branches))
    return [each.result() for each in tasks]


@pytest.mark.parametrize("join", [with_gather, with_tasks, with_a_task_group])
def test_waits_run_side_by_side_and_beside_a_slow_call(queue, name, serve, join, caplog):
    calls = []

    async def slow():
        calls.append(1)
        return await asyncio.sleep(0.1, "slow")

    async def work(job):
        async def branch():
            return [await job.memo("slow", slow), await job.wait_for("c")]

        return await join(job.wait_for("a"), job.wait_for("b"), branch())

    with serve(name, work=work):
        reach(handle := queue.declare("work")(lambda: None).send(), "a", "b", "c")
        handle.wake(2, name="b")
        reach(handle, "a", "c")
        handle.wake(3, name="c")
        handle.wake(1, name="a")
        assert (handle.result(WAIT), calls) == ([1, 2, ["slow", 3]], [1])
    gc.collect()
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


def test_the_first_of_two_waits_can_end_the_job(queue, name, serve):
    async def work(job):
        tasks = [asyncio.create_task(job.wait_for(key)) for key in ("approve", "reject")]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        return done.pop().result()

    with serve(name, work=work):
        reach(handle := queue.declare("work")(lambda: None).send(), "approve", "reject")
        handle.wake("no", name="reject")
        assert handle.result(WAIT) == "no"


def test_a_failure_beside_a_wait_is_a_failure(queue, name, serve):
    async def work(job):
        await asyncio.gather(job.wait_for("approval"), job.memo("call", divmod, 1, 0))

    with serve(name, work=work), pytest.raises((laneway.JobError, ZeroDivisionError), match="by zero"):
        queue.declare("work")(lambda: None).send().result(WAIT)


@each_mode
def test_children_run_once_and_their_results_come_in_order(client, queue, name, mode):
    runs, sent = [], []

    @queue.job(max_attempts=1)
    def day(job, number: int) -> date:
        runs.append((number, job.group))
        return date(2027, 1, number)

    @queue.job(max_attempts=1)
    def work(job):
        assert job.children("none", []) == []
        days = job.children("days", (day.call(each) for each in (3, 0, 1)), return_errors=True)
        try:
            job.child("bad", day.options(priority=1, cost=2, keep=60).call(32))
        except laneway.JobError as error:
            return [days[0].day, days[1].state, days[2].day, error.error, job.sleeps]

    @client.use
    def note_sends(item, call_next):
        if isinstance(item, laneway.Outgoing):
            sent.append(item.name)
        call_next()

    queue.create(fair_groups=True)
    with mode(queue):
        *results, error, sleeps = work.options(group="acme").send().result(WAIT)
    assert (results, sleeps, sent) == ([3, "failed", 1], 2, ["work"] + ["day"] * 4)
    assert "ValueError" in error and sorted(runs) == [(each, "acme") for each in (0, 1, 3, 32)]


def test_children_are_sent_once_through_chunks_and_lost_responses(client, proxy, proxied, name):
    queue, other, runs = proxied.message_queue(name), client.message_queue(f"{name}-children"), []
    echo = other.job(name="echo")(lambda job, number: runs.append(number) or number)
    work = queue.job(name="work")(lambda job: [*job.children("all", map(echo.call, range(1200))), job.sleeps])

    def respond(request):
        if not request.path.endswith("/children"):
            return request.forward()
        if len(request.json["jobs"]) > 600:
            return 413, b""
        response = request.forward()
        return response if [each.body for each in proxy.requests].count(request.body) > 1 else None

    proxy.respond = respond
    with working(queue), working(other, concurrency=16):
        assert work.send().result(WAIT) == [*range(1200), 1]
    assert sorted(runs) == list(range(1200))


@each_mode
def test_a_cancel_reaches_the_grandchildren(client, queue, mode):
    ids = []

    @queue.job
    def work(job, depth: int):
        ids.append(job.id)
        return job.child("child", work.call(depth - 1)) if depth else job.wait_for("never")

    with mode(queue):
        handle = work.send(2)
        wait_until(lambda: len(ids) == 3)
        reach(client.job(ids[-1]), "never")
        handle.cancel()
        wait_until(lambda: {client.job(each).status()["state"] for each in ids} == {"cancelled"})


@each_mode
def test_a_workflows_job_waits_and_has_children(client, queue, mode):
    one = queue.job(name="one")(lambda job: 1)
    work = queue.job(name="work")(lambda job: [job.sleep("nap", 0), job.child("one", one.call())])
    workflow = client.workflow()
    workflow.step("only", [work.options(cost=2).call()])
    with mode(queue):
        assert (handle := workflow.start()).wait(WAIT)["state"] == "succeeded"
        assert list(handle.results("only")) == [[None, 1]]


def test_calls_that_change_between_runs_fail_the_job_once(queue):
    one = queue.job(name="one")(lambda job: 1)
    work = queue.job(name="work")(lambda job: job.children("all", [one.call()] * (1 + job.sleeps)))
    with (
        working(queue),
        pytest.raises(laneway.JobError, match="had 1 calls in an earlier run, and now have 2"),
    ):
        work.send().result(WAIT)


@pytest.mark.parametrize("act", ["wait", "child"])
def test_a_fifo_job_cannot_wait(queue, act):
    @queue.job
    def work(job):
        return job.wait_for("approval") if act == "wait" else job.child("child", work.call())

    queue.create(fifo=True)
    with working(queue), pytest.raises(laneway.JobError, match="standard queue"):
        (handle := work.options(group="a").send()).result(WAIT)
    assert handle.status()["attempts"] == 1


@pytest.mark.parametrize("suffix", ["", "-async"])
def test_a_child_process_waits_and_charges(tmp_path, url, client, name, suffix):
    shop = Shop(tmp_path, url, client, name)
    (tmp_path / "agents.py").write_text(MODULE)
    with shop.working("agents", "--processes", "1"):
        handle = shop.send("work", suffix)
        wait_until(lambda: "approval" in waits_of(handle))
        handle.wake("yes", name="approval")
        assert (handle.result(WAIT), handle.status()["charged"]) == (["yes", 4], 7)


def test_waits_work_with_a_redirect(url, name):
    with redirect(url), laneway.Client("127.0.0.1:1") as client:
        queue = client.message_queue(name)
        one = queue.job(name="one")(lambda job: 1)
        work = queue.job(name="work")(lambda job: [job.wait_for("a"), job.child("one", one.call())])
        with working(queue):
            (handle := work.send()).wake(0, name="a")
            assert handle.result(WAIT) == [0, 1]


def test_a_job_that_a_test_has_made_takes_its_outcomes_from_memos(queue):
    @queue.declare("day")
    def day() -> date: ...

    job = laneway.Job(memos={"approval": True, "nap": None, "one": "2027-01-05", "all": ["2027-01-06"]})
    assert (job.wait_for("approval"), job.sleep("nap", 60)) == (True, None)
    assert (job.child("one", day.call()).day, job.children("all", [day.call()])[0].day) == (5, 6)
    job.charge(2)
    job.charge(3)
    assert job.charged == 5
    with pytest.raises(laneway.Suspended):
        job.child("other", day.call())


@pytest.mark.parametrize(
    ("act", "error"),
    [
        (lambda job, day: job.wait_for("used"), "already used the key 'used'"),
        (lambda job, day: job.wait_for(""), "1 to 256 bytes"),
        (lambda job, day: job.wait_for("a", timeout=-1), "0 to 31622400 seconds"),
        (lambda job, day: job.sleep("a", None), "0 to 31622400 seconds"),
        (lambda job, day: job.sleep("a", float("nan")), "0 to 31622400 seconds"),
        (lambda job, day: job.child("a", day), r"call\(...\) returns"),
        (lambda job, day: job.child("a", day.options(unique_key="k").call()), "cannot have 'unique_key'"),
        (lambda job, day: job.charge(1.5), "must be an integer"),
        (lambda job, day: job.charge(-1), "must be an integer"),
    ],
)
def test_bad_input_is_refused_at_the_call(queue, act, error):
    job = laneway.Job()
    job.memo("used", int)
    with pytest.raises((TypeError, ValueError), match=error):
        act(job, queue.declare("day")(lambda: None))


def test_a_result_inside_a_job_logs_once_that_it_keeps_its_handler(queue, caplog):
    laneway._jobs.arguments._warn_once.cache_clear()
    one = queue.job(name="one")(lambda job: 1)
    work = queue.job(name="work")(lambda job: one.send().result() + one.send_and_wait())
    with inline():
        assert one.send().result() == 1 and not caplog.text
        assert work.send_and_wait() == 2
    assert caplog.text.count("job.child ") == 1


def test_a_job_has_a_cost_and_its_charges_add_up(queue):
    job = queue.job(name="work")(lambda job: job.charge(30) or job.charge(12))
    queue.create(limits=laneway.Limits(rate=laneway.Rate(1000, per=60, burst=1000)))
    with pytest.raises(laneway.InvalidRequestError, match="cost"):
        job.options(cost=1001).send()
    with working(queue):
        (handle := job.options(cost=100).send()).result(WAIT)
    assert (handle.status()["cost"], handle.status()["charged"]) == (100, 42)


@pytest.mark.parametrize("attempts", [1, 2])
def test_a_retry_can_pause_its_queue(proxy, proxied, name, attempts):
    queue = proxied.message_queue(name)

    @queue.job(max_attempts=attempts)
    def work(job):
        raise laneway.RetryAfter(3600, pause=True)

    with working(queue):
        work.send()
        wait_until(lambda: queue.info().get("pauseReason") == "retry")
    [nack] = (json.loads(each.body)["receipts"] for each in proxy.requests if each.path.endswith("/nack"))
    assert (nack[0]["pause"], nack[0]["delay"]) == (True, 3600)


def test_a_debounce_has_a_longest_wait(queue):
    job = queue.declare("work")(lambda: None)
    debounced = job.options(unique_key="a", on_duplicate="replace", delay=3600, max_wait=timedelta(minutes=1))
    status = [debounced.send() for _ in range(2)][-1].status()
    sent, due = (datetime.fromisoformat(status[each].replace("Z", "+00:00")) for each in ("sentAt", "dueAt"))
    assert due - sent <= timedelta(seconds=61)
