"""`laneway.testing` keeps a test away from the developer's broker."""

import asyncio
import threading
from datetime import date

import pytest

import laneway
from laneway.testing import inline, record


@pytest.fixture
def queue(proxy, proxied, name):
    """Its client's broker must hear nothing."""
    yield proxied.message_queue(name)
    assert proxy.requests == []


def test_a_job_that_sends_a_job_runs_in_the_caller_through_the_real_encoding(proxied, queue):
    order = []

    @queue.job
    def mail(job, day: date) -> date:
        order.append((threading.current_thread(), day))
        return day

    @queue.job
    def checkout(job, waits: bool):
        handle = mail.options(delay=3600).send("2026-01-02")
        proxied.lane_queue("purchases").send((1, 2), lane="ada")
        order.append(handle.result() if waits else "sent")

    day, here = date(2026, 1, 2), threading.current_thread()
    with inline() as sent:
        checkout.send(False), checkout.send(True)
        with pytest.raises(TypeError, match="invalid arguments"):
            mail.send(1)
    assert order == ["sent", (here, day), (here, day), day]
    assert [(each.name, each.state, each.data) for each in sent[:3]] == [
        ("checkout", "succeeded", {"waits": False}),
        ("mail", "succeeded", {"day": "2026-01-02"}),
        (None, "ready", [1, 2]),
    ]
    assert (sent[1].options["delay"], sent[1].result, sent[2].lane) == (3600, "2026-01-02", "ada")


def test_retries_skip_their_backoff_and_the_last_error_reaches_the_test(proxied, queue):
    @queue.job(max_attempts=3, backoff=3600)
    def flaky(job):
        job.progress((job.last_progress or 0) + 1)
        proxied.lane_queue("purchases").send(1, dedup_id=job.id)
        raise KeyError(job.last_progress)

    parent = queue.job(name="parent")(lambda job: flaky.send().id)
    with inline() as sent, pytest.raises(KeyError, match="3"):
        parent.send()
    assert [(each.state, each.attempts) for each in sent] == [("succeeded", 1), ("failed", 3), ("ready", 0)]
    with inline(raise_errors=False), pytest.raises(laneway.JobError, match="KeyError: 3"):
        flaky.send().result()


def test_workflows(proxied, queue):
    square = queue.job(name="square")(lambda job, n: n * n)
    plan = queue.job(name="plan")(lambda job: job.add("squares", {str(n): square.call(n) for n in (1, 2, 3)}))
    total = queue.job(name="total")(lambda job: sum(job.results("squares")))
    broken = queue.job(name="broken", max_attempts=1)(lambda job: 1 / 0)

    def start(*first, **options):
        flow = proxied.workflow(**options)
        flow.step("total", [total.call()], after=["squares"])
        flow.step("alert", [square.call(9)], after=["squares"], when="failed")
        flow.step("squares", first, after=[flow.step("plan", [plan.call()])])
        handle = flow.start()
        return handle.wait()["state"], list(handle.results("total")), list(handle.results("alert"))

    with inline(raise_errors=False) as sent:
        assert start(key="k") == start(key="k") == ("succeeded", [14], [])
        assert len(sent) == 6
        assert start(broken.call()) == ("failed", [], [81])
        assert start(broken.call(), on_failure="park") == ("parked", [], [])
        flow = proxied.workflow()
        flow.step("a", after=["missing"])
        with pytest.raises(laneway.InvalidRequestError, match="existing steps"):
            flow.start()


def test_record_runs_nothing_and_nothing_blocks(proxied, queue):
    broken = queue.job(name="broken")(lambda job, n: 1 / 0)
    with record() as sent:
        handle = broken.options(unique_key="k").send(1)
        assert broken.options(unique_key="k").send(2).duplicate
        with pytest.raises(laneway.LanewayError, match="would never end"):
            handle.result()
        with pytest.raises(laneway.LanewayError, match="add the fixture laneway_broker"):
            proxied.kv("points").get("ada")
        assert handle.cancel()
    assert [(each.name, each.data, each.state) for each in sent] == [("broken", {"n": 1}, "cancelled")]


def test_a_job_that_always_sends_itself_is_an_error(queue, monkeypatch):
    monkeypatch.setattr("laneway._inline._ATTEMPTS_MAX", 20)
    poll = queue.job(name="poll")(lambda job: poll.options(delay=60).send().id)
    with inline(), pytest.raises(RuntimeError, match="20 attempts"):
        poll.send()


def test_one_async_client_serves_the_event_loops_of_several_tests(proxy, queue, laneway_inline):
    double = queue.job(name="double")(lambda job, n: n * 2)
    jobs = laneway.AsyncClient(proxy.url).message_queue(queue.name)
    remote = jobs.declare("double")(lambda n: None)

    @jobs.job
    async def outer(job, n: int) -> int:
        return await (await remote.send(n)).result()

    async def send(n):
        return await (await outer.send(n)).result()

    assert [asyncio.run(send(n)) for n in (1, 2)] == [2, 4]
    assert [each.name for each in laneway_inline] == ["outer", double.name] * 2


def test_the_fixture_points_an_existing_client_at_a_test_broker(
    proxied, queue, laneway_inline, laneway_broker
):
    award = queue.job(name="award")(lambda job: proxied.kv("points").incr("ada", 5, forever=True).value)
    assert award.send().result() == 5
    with laneway.Client(token="dummy") as other:
        assert other.kv("points").get("ada").value == 5


def test_options_that_the_broker_would_reject_fail_at_the_sender(laneway_inline):
    with laneway.Client("http://127.0.0.1:1") as client:
        job = client.message_queue("q").job(name="many", max_attempts=5000)(lambda job: None)
        id = "0b0e7f0c-52a1-4a3e-9a57-3f1b6c2d8e47"
        for options in ({"max_attempts": 0}, {"max_attempts": 1001}, {"job_id": id, "unique_key": "k"}):
            with pytest.raises(ValueError, match=next(iter(options))):
                job.options(**options).send()
        assert job.send().result() is None


@pytest.mark.parametrize("mode", [inline, record])
def test_create_needs_no_broker(proxied, queue, mode):
    with mode():
        queue.create(dead_letter_queue="dead", limits=laneway.Limits(rate=laneway.Rate(1, per=1)))
        proxied.lane_queue("orders").create(retry_delay=1)
        proxied.topic("events").create()
        with pytest.raises(ValueError, match="needs dead_letter_queue"):
            queue.create(max_receives=1)


def test_create_reaches_a_test_broker(queue, laneway_inline, laneway_broker):
    queue.create(retention=60)
    assert queue.info()["retention"] == 60


def test_each_group_gets_the_message_as_it_was_sent(proxied, name, monkeypatch):
    monkeypatch.setattr("laneway._handlers.declared", [])
    queue, seen = proxied.lane_queue(name), []

    def change(messages):
        messages[0].data["price"] *= 100
        seen.append((messages[0].data["price"], len(messages[0].attributes)))
        messages[0].attributes["seen"] = "yes"

    for group in "ab":
        queue.batch_handler(group=group, size=10)(change)
    with inline():
        queue.send({"price": 5})
    assert seen == [(500, 0)] * 2
