"""What the scenarios of `cargo xtask libraries` leave out."""

import asyncio
import json
import threading
import time

import pytest
from conftest import WAIT, Queue, each_kind, forward, ordered_kinds, wait_until

import laneway


@each_kind
def test_failure_keeps_its_text_and_can_be_replayed(client, kind, name):
    queue = Queue(client, kind, name, attempts=2)
    queue.fill([{"n": 1}, {"n": 2}])

    def fail(message):
        raise ValueError("no \ud800 stock")

    with queue.working(fail):
        wait_until(lambda: len(queue.api.dead_letters()) == 2)
    letters = queue.api.dead_letters()
    assert sorted(letter.data["n"] for letter in letters) == [1, 2]
    assert all("ValueError: no ? stock" in letter.error for letter in letters)
    assert queue.api.replay(letters[0].id) == 1
    with pytest.raises(laneway.NotFoundError):
        queue.api.replay(letters[0].id)
    assert queue.api.replay() == 1
    assert sorted(message.data["n"] for message in queue.take(2)) == [1, 2]


@ordered_kinds
def test_retry_after_holds_its_lane_and_frees_the_handler(client, kind, name):
    queue, seen = Queue(client, kind, name), []

    def handle(message):
        seen.append((message.data, time.monotonic()))
        if len(seen) == 1:
            raise laneway.RetryAfter(2)
        if message.data == "stuck":
            raise laneway.RetryAfter(3600)

    queue.fill(["first", "stuck", "behind"])
    with queue.working(handle):
        wait_until(lambda: len(seen) == 3)
        queue.fill(["other"], lane="b")
        wait_until(lambda: len(seen) == 4)
    assert [data for data, _ in seen] == ["first", "first", "stuck", "other"]
    assert seen[1][1] - seen[0][1] >= 1.9


@ordered_kinds
def test_deep_lanes_run_in_parallel_up_to_the_concurrency(client, kind, name):
    queue, barrier, done = Queue(client, kind, name), threading.Barrier(3), []
    for lane in "abc":
        queue.fill(range(20), lane)

    def handle(message):
        barrier.wait(WAIT)
        done.append((message.lane, message.data))

    with queue.working(handle, concurrency=3):
        wait_until(lambda: len(done) == 60)
    for lane in "abc":
        assert [n for its_lane, n in done if its_lane == lane] == list(range(20))


def test_slow_handlers_prefetch_nothing_and_quick_ones_ack_with_receives(proxy, proxied, name, monkeypatch):
    queue, done = Queue(proxied, "standard", name, attempts=None), []
    queue.fill(range(300))

    def receives():
        return [request.json for request in proxy.requests if request.path.endswith("/receive")]

    with queue.working(lambda message: done.append(time.sleep(1)), concurrency=2):
        wait_until(lambda: len(done) >= 4)
    assert max(receive["maxMessages"] for receive in receives()) <= 2
    # A handler now counts as quick however long a busy machine takes to run it.
    monkeypatch.setattr("laneway._worker.prefetch._HORIZON_SECONDS", WAIT)
    assert len(queue.take(300 - len(done))) == 300 - len(done)
    assert max(len(receive.get("ack", [])) for receive in receives()) > 2


def test_nothing_is_prefetched_from_a_broker_without_hints(proxy, proxied, name):
    queue = Queue(proxied, "standard", name, attempts=None)
    queue.fill(range(30))
    proxy.respond = lambda request: forward(request.url, request.method, request.path, request.body)
    queue.take(30)
    assert {each.json["maxMessages"] for each in proxy.requests if each.path.endswith("/receive")} == {1}


def test_prefetched_messages_go_to_other_workers_when_a_handler_turns_slow(client, name):
    queue, seen, gate = Queue(client, "standard", name, attempts=None), [], threading.Event()
    queue.fill(range(100))

    def handle(message):
        seen.append(message.data)
        if len(seen) == 20:
            gate.wait()

    with queue.working(handle):
        try:
            wait_until(lambda: len(seen) == 20)
            assert sorted(seen + [message.data for message in queue.take(80)]) == list(range(100))
        finally:
            gate.set()


@each_kind
@pytest.mark.parametrize("is_applied", [True, False])
def test_failed_ack_is_retried_and_repeats_no_handler(proxy, proxied, kind, name, is_applied):
    queue, seen = Queue(proxied, kind, name), []
    queue.fill([1])

    def handle(message):
        seen.append(message.data)
        proxy.fail_once("ack", lambda request: is_applied and request.forward() and None)

    with queue.working(handle):
        wait_until(lambda: sum("ack" in each.path + each.body.decode() for each in proxy.requests) >= 2)
    queue.fill([2])
    assert (seen, [message.data for message in queue.take(1)]) == ([1], [2])


def test_ack_that_one_partition_could_not_apply_is_retried(proxy, proxied, name):
    queue = Queue(proxied, "lane", name)
    queue.fill([1])
    results = [{"success": False, "error": "partition 2 has no leader"}]

    def refuse(request):
        return 200, json.dumps(
            {"messages": [], "acks": results} if "/pop/" in request.path else results
        ).encode()

    proxy.fail_once("acknowledgments", refuse)
    queue.take(1)
    queue.fill([2])
    assert [message.data for message in queue.take(1)] == [2]


@each_kind
def test_handler_is_told_when_renewals_fail(proxy, proxied, kind, name):
    queue, lost = Queue(proxied, kind, name), []
    queue.fill([1])

    def handle(message):
        if not lost:
            respond, proxy.respond = proxy.respond, lambda request: None
            was_lost = message.wait_for_lease_loss(WAIT)
            proxy.respond = respond
        lost.append(message.lease_lost if lost else was_lost)

    with queue.working(handle, lease_seconds=2):
        wait_until(lambda: len(lost) >= 2)
    assert lost[0]


@each_kind
@pytest.mark.parametrize("how", ["timeout", "cancel"])
def test_interrupted_handler_uses_no_attempt(url, client, kind, name, how):
    queue = Queue(client, kind, name, attempts=1)
    queue.fill([1])

    async def main():
        started = asyncio.Event()

        async def hang(message):
            started.set()
            await asyncio.Future()

        async with laneway.AsyncClient(url) as other:
            options = {"lease_seconds": 600, "shutdown_timeout": 0.1 if how == "timeout" else 600}
            if kind == "lane":
                worker = other.lane_queue(name).worker(hang, group="g", **options)
            else:
                worker = other.message_queue(name).worker(hang, **options)
            running = asyncio.create_task(worker.run())
            await asyncio.wait_for(started.wait(), WAIT)
            worker.stop() if how == "timeout" else running.cancel()
            await asyncio.wait([running], timeout=WAIT)
            assert running.cancelled() if how == "cancel" else running.result() is None

    asyncio.run(main())
    assert [message.data for message in queue.take(1)] == [1]


def test_payload_that_python_cannot_read_fails_alone(url, client, name):
    queue = Queue(client, "lane", name, attempts=1)
    payloads = ['"ok"'] * 5 + ["[" * 100_000 + "]" * 100_000, '{"data":"}\\",","b":[1,{}]}']
    items = ",".join(f'{{"queue":"{name}","payload":{payload}}}' for payload in payloads)
    assert forward(url, "POST", "/api/v1/push", f'{{"items":[{items}]}}')[0] == 201
    seen = []
    with queue.working(lambda message: seen.append(message.data), concurrency=10):
        wait_until(lambda: len(seen) == 6)
    assert seen[5] == {"data": '}",', "b": [1, {}]}
    assert [letter.error[:14] for letter in queue.api.dead_letters()] == ["RecursionError"]


def test_body_need_not_be_json(url, client, name):
    queue = Queue(client, "standard", name)
    body = {"messages": [{"body": "plain text", "attributes": {"kind": "note"}}]}
    forward(url, "POST", f"/v1/queues/{name}/messages", json.dumps(body))
    [message] = queue.take(1)
    assert (message.body, message.attributes, message.lane) == ("plain text", {"kind": "note"}, None)
    with pytest.raises(ValueError):
        _ = message.data


def test_mistakes_are_reported(client, name):
    async def handler(message):
        pass

    jobs = client.message_queue(name)
    with pytest.raises(TypeError, match="AsyncClient"):
        jobs.worker(handler)
    with pytest.raises(ValueError, match="concurrency"):
        jobs.worker(print, concurrency=0)
    with pytest.raises(ValueError, match="start"):
        client.lane_queue(name).worker(print, group="g", start="all")
    with pytest.raises(laneway.NotFoundError):
        jobs.work(print)


@pytest.mark.parametrize("loses_response", [False, True])
def test_transaction_acks_and_pushes_once(proxy, proxied, name, loses_response):
    carts, done = Queue(proxied, "lane", name), []
    carts.fill(range(5))
    if loses_response:
        proxy.fail_once("/transaction")

    def check_out(cart):
        try:
            with proxied.transaction() as transaction:
                transaction.ack(cart)
                transaction.send(f"{name}-invoices", cart.data, lane=cart.lane)
        except laneway.OutcomeUnknownError:
            assert loses_response
        else:
            done.append(cart.id)

    with carts.working(check_out):
        wait_until(lambda: len(done) >= 4 and proxied.lane_queue(name).info()["totals"]["completed"] == 5)
    assert sum(request.body.count(b'"status"') for request in proxy.requests) == 5 - len(done)
    assert [message.data for message in Queue(proxied, "lane", f"{name}-invoices").take(5)] == list(range(5))


def test_rolled_back_transaction_pushes_nothing(client, name):
    queue = client.lane_queue(name)
    queue.send(0, dedup_id="taken")
    with pytest.raises(laneway.TransactionError) as caught, client.transaction() as transaction:
        transaction.send(name, 1)
        transaction.send(name, 2, dedup_id="taken")
    assert caught.value.code == "duplicate"
    assert queue.info()["totals"]["total"] == 1


def test_handler_whose_work_never_happens_fails_its_message(client, name):
    queue = Queue(client, "lane", name, attempts=1)
    queue.fill(["rolled back", "uncommitted", "generator"])

    def generator(message):
        yield

    def handle(message):
        if message.data == "generator":
            return generator(message)
        if message.data == "uncommitted":
            return client.transaction().ack(message)
        with pytest.raises(KeyError), client.transaction() as transaction:
            transaction.ack(message)
            raise KeyError

    with pytest.raises(TypeError, match="generator"):
        queue.api.worker(generator, group="g")
    with queue.working(handle):
        wait_until(lambda: len(queue.api.dead_letters()) >= 2)
    errors = {letter.data: letter.error for letter in queue.api.dead_letters()}
    assert "without committing" in errors.pop("uncommitted")
    assert "generator" in errors.pop("generator")
    assert not errors


def test_asyncio_worker_takes_a_plain_function_but_no_generator(url, client, name):
    queue = Queue(client, "lane", name, attempts=1)
    queue.fill([1])

    async def generator(message):
        yield

    async def main():
        async with laneway.AsyncClient(url) as other:
            with pytest.raises(TypeError, match="generator"):
                other.lane_queue(name).worker(generator, group="g")
            worker = other.lane_queue(name).worker(lambda message: worker.stop(), group="g")
            await asyncio.wait_for(worker.run(), WAIT)

    asyncio.run(main())
    assert (queue.api.info()["totals"]["completed"], queue.api.dead_letters()) == (1, [])


def test_only_the_lane_that_lost_its_lease_is_interrupted(url, client, name):
    queue, running, gate = Queue(client, "lane", name), [], threading.Event()
    # So many that some share a pop, and so a lease id.
    for lane in range(20):
        queue.fill([1], str(lane))

    with queue.working(lambda m: (running.append(m), gate.wait()), concurrency=20, lease_seconds=6):
        try:
            wait_until(lambda: len(running) == 20)
            leases = [message._popped["leaseId"] for message in running]
            victim = next(each for each in running if leases.count(each._popped["leaseId"]) > 1)
            body = json.dumps({"partition": victim.lane})
            forward(url, "POST", f"/api/v1/resources/queues/{name}/purge", body)
            wait_until(lambda: victim.lease_lost)
            assert [message for message in running if message.lease_lost] == [victim]
        finally:
            gate.set()


def test_blocking_the_loop_beyond_the_lease_is_logged(url, client, name, caplog):
    Queue(client, "standard", name).fill([1])

    def block(message):
        time.sleep(1.5)
        workers[0].stop()

    async def main():
        async with laneway.AsyncClient(url) as other:
            workers.append(other.message_queue(name).worker(block, lease_seconds=1))
            await asyncio.wait_for(workers[0].run(), WAIT)

    workers = []
    asyncio.run(main())
    assert "was blocked until a lease" in caplog.text
