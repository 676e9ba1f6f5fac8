"""Batch handlers, pauses, and a concurrency that changes."""

import asyncio
import threading

import pytest
from conftest import WAIT, Queue, each_kind, ordered_kinds, running, wait_until

import laneway
from laneway.testing import inline

pytestmark = pytest.mark.usefixtures("short_polls")


def batches(queue, handler, **options):
    group = {"group": "g"} if queue.kind == "lane" else {}
    return running(queue.api.batch_worker(handler, retry_delay=0, **group, **options))


def values(messages):
    return [message.data for message in messages]


@each_kind
def test_a_backlog_gives_full_batches(client, kind, name):
    queue, seen = Queue(client, kind, name), []
    for lane in range(8):
        queue.fill(range(lane * 60, lane * 60 + 60), str(lane))
    with batches(queue, seen.append, size=150, wait=3600):
        wait_until(lambda: len(seen) >= 2)
    assert list(map(len, seen[:2])) == [150, 150]
    assert len(set(values(seen[0] + seen[1]))) == 300


@each_kind
def test_only_the_bad_messages_use_an_attempt(client, kind, name):
    queue, stored = Queue(client, kind, name, attempts=1), []
    queue.fill(range(20))

    def store(messages):
        if 5 in values(messages):
            raise ValueError("raised")
        for message in messages:
            if message.data != 12:
                stored.append(message.data)
                continue
            message.fail("marked")
            if message.lane:
                return

    with batches(queue, store, size=8, wait=0.01, concurrency=2):
        wait_until(lambda: len(stored) >= 18 and len(queue.api.dead_letters()) >= 2)
    assert (sorted(stored) if kind == "standard" else stored) == [n for n in range(20) if n not in (5, 12)]
    errors = {each.data: each.error for each in queue.api.dead_letters()}
    assert errors == {5: "ValueError: raised", 12: "RuntimeError: marked"}


@each_kind
def test_each_call_gets_the_data_as_sent_and_sees_its_own_changes(client, kind, name):
    queue, stored = Queue(client, kind, name, attempts=1), []
    queue.fill({"id": n, "row": {"price": 5}} for n in range(8))

    def store(messages):
        for message in messages:
            assert "seen" not in message.attributes and '"price":5}' in message.body
            message.attributes["seen"] = "1"
            message.data["row"]["price"] *= 100
        assert all(each["id"] != 7 for each in values(messages))
        stored.extend(each["row"]["price"] for each in values(messages))

    with batches(queue, store, size=8, wait=WAIT):
        wait_until(lambda: len(stored) + len(queue.api.dead_letters()) >= 8)
    assert stored == [500] * 7


def test_a_gathering_batch_is_renewed_and_a_stop_releases_it(proxy, proxied, name):
    queue, seen = Queue(proxied, "standard", name, attempts=1), []
    queue.fill([1])
    with batches(queue, seen.append, size=2, wait=3600, lease_seconds=6):
        wait_until(lambda: any(each.path.endswith("/visibility") for each in proxy.requests))
    assert (seen, queue.take(1)[0].attempt) == ([], 1)


@ordered_kinds
def test_messages_that_a_transaction_acknowledged_do_not_run_again(client, kind, name):
    queue, calls = Queue(client, kind, name, attempts=1), []
    queue.fill(range(4))

    def store(messages):
        calls.append(values(messages))
        if len(calls) == 1:
            with client.transaction() as transaction:
                transaction.ack(messages[0])
            raise ValueError

    with batches(queue, store, size=4):
        wait_until(lambda: len(calls) == 3)
    assert calls == [[0, 1, 2, 3], [1], [2, 3]]


def test_a_handler_that_timed_out_cannot_fail_the_good_messages(url, client, name):
    queue = Queue(client, "fifo", name, attempts=1)
    queue.fill(["good", "hangs"])
    calls = []

    async def store(messages):
        calls.append(messages)
        for message in calls[0]:
            message.fail("late")
        if "hangs" in values(messages):
            await asyncio.Event().wait()

    async def main():
        async with laneway.AsyncClient(url) as other:
            worker = other.message_queue(name).batch_worker(store, size=2, timeout=0.2)
            run = asyncio.create_task(worker.run())
            await asyncio.to_thread(wait_until, queue.api.dead_letters)
        await run

    asyncio.run(main())
    assert values(queue.api.dead_letters()) == ["hangs"]
    assert [each[0].lease_lost for each in calls[::2]] == [True, True]


def test_a_client_closes_while_a_handler_hangs(url, name):
    gate, calls = threading.Event(), []

    def hang(messages):
        calls.append(messages)
        gate.wait(WAIT)
        calls.clear()

    with laneway.Client(url) as client:
        queue = Queue(client, "standard", name)
        queue.fill([1, 2])
        with batches(queue, hang, size=2, wait=WAIT, shutdown_timeout=0):
            wait_until(lambda: calls)
    assert [each.lease_lost for each in calls[0]] == [True, True]
    gate.set()


def test_named_jobs_and_bad_options_are_refused(client, name):
    queue = Queue(client, "standard", name, attempts=1)
    job = queue.api.declare("job")(lambda: None).send()
    with batches(queue, print, size=1), pytest.raises(laneway.JobError, match="cannot run named jobs"):
        job.result(WAIT)
    for options in ({"size": 0}, {"size": 10_001}, {"size": 1, "wait": float("nan")}):
        with pytest.raises(ValueError, match="must be"):
            queue.api.batch_worker(print, **options)
    with pytest.raises(TypeError, match="AsyncClient"):
        queue.api.batch_handler(size=1)(asyncio.wait)


def test_the_inline_mode_runs_a_batch_handler(client, name, monkeypatch):
    monkeypatch.setattr("laneway._handlers.declared", [])
    queue, stored = client.lane_queue(name), []

    @queue.batch_handler(group="g", size=10)
    def store(messages):
        for message in messages:
            stored.append(message.data) if message.data else message.fail(laneway.DeadLetter("zero"))

    with inline():
        queue.send(1)
        with pytest.raises(laneway.DeadLetter):
            queue.send(0)
    store([message := laneway.Message(0)])
    assert (stored, str(message.failure)) == ([1], "zero")


def test_one_tenant_uses_a_raised_concurrency_and_lowering_it_interrupts_nothing(client, name):
    queue, calls, gate = Queue(client, "standard", name), [], threading.Event()
    queue.api.create(fair_groups=True)
    for number in range(5):
        queue.api.send(number, group="tenant")

    def handle(message):
        calls.append("(")
        gate.wait(WAIT)
        queue.api.info()
        calls.append("lost" if message.lease_lost else ")")

    with queue.working(handle) as worker:
        wait_until(lambda: calls)
        worker.set_concurrency(3)
        wait_until(lambda: len(calls) == 3)
        worker.set_concurrency(1)
        gate.set()
        wait_until(lambda: len(calls) == 10)
    assert "".join(calls) == "((()))()()"


@ordered_kinds
def test_a_paused_queue_delivers_nothing(proxy, proxied, kind, name):
    queue, seen = Queue(proxied, kind, name), []
    queue.api.pause()
    queue.fill([1])
    with queue.working(seen.append):
        wait_until(
            lambda: sum("/pop/" in each.path or "/receive" in each.path for each in proxy.requests) > 2
        )
        assert not seen
        queue.api.resume()
        wait_until(lambda: seen)
