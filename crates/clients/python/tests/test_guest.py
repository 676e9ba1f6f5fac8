"""The library in an application's process, and in an outage."""

import asyncio
import contextvars
import json
import socket
import subprocess
import sys
import threading
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from uuid import UUID

import pydantic
import pytest
from conftest import WAIT, Proxy, Queue, Request, wait_until

import laneway
from laneway import testing

NO_LEADER = (503, b'{"error":"no leader","code":"no_leader"}')
AT_QUOTA = (429, b'{"error":"at the quota","code":"limit_reached"}')


def run(program):
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=WAIT)
    # pytest shows it if the test fails.
    print(done.stderr)
    return done.returncode, done.stdout.split()


def test_sigterm_ends_a_handlers_child(url, client, name):
    client.lane_queue(name).send(1)
    program = f"""
import multiprocessing, os, signal, time, laneway
def handle(message):
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[20])
    child.start()
    child.terminate()
    child.join()
    print(child.exitcode, flush=True)
    os.kill(os.getpid(), signal.SIGTERM)
laneway.Client({url!r}).lane_queue({name!r}).work(handle, group="g")
"""
    assert run(program) == (0, ["-15"])


def test_programs_own_signal_handler_runs_and_its_exit_waits_for_the_worker(url, client, name):
    client.lane_queue(name).send(1)
    program = f"""
import os, signal, sys, threading, laneway
def exit(*_):
    signalled.set()
    sys.exit(7)
def handle(message):
    os.kill(os.getpid(), signal.SIGTERM)
    print(signalled.wait(20), message.wait_for_lease_loss(0.2))
signalled = threading.Event()
signal.signal(signal.SIGTERM, exit)
laneway.Client({url!r}).lane_queue({name!r}).work(handle, group="g")
"""
    assert run(program) == (7, ["True", "False"])


def test_asyncio_handler_survives_ctrl_c_and_its_own_exit(url, client, name):
    Queue(client, "lane", name, attempts=1).fill(["exit", "interrupt"])
    program = f"""
import asyncio, signal, sys, laneway
async def handle(message):
    if message.data == "exit":
        sys.exit(0)
    signal.raise_signal(signal.SIGINT)
    await asyncio.sleep(0.1)
    print("finished")
async def main():
    async with laneway.AsyncClient({url!r}) as client:
        await client.lane_queue({name!r}).work(handle, group="g")
signal.signal(signal.SIGINT, signal.default_int_handler)
asyncio.run(main())
"""
    assert run(program) == (0, ["finished"])
    [letter] = client.lane_queue(name).dead_letters()
    assert (letter.data, "SystemExit" in letter.error) == ("exit", True)


def test_other_greenlets_see_no_running_loop(url, name):
    # Django refuses a query wherever asyncio has a running loop.
    program = f"""
from gevent import monkey
monkey.patch_all()
import asyncio, laneway
def handle(message):
    print(asyncio._get_running_loop())
    worker.stop()
with laneway.Client({url!r}) as first, laneway.Client({url!r}) as second:
    first.lane_queue({name!r}).send(1)
    print(asyncio._get_running_loop())
    worker = second.lane_queue({name!r}).worker(handle, group="g")
    worker.run()
"""
    assert run(program) == (0, ["None", "None"])


def test_each_handler_starts_with_clean_context_variables(client, name):
    variable, seen = contextvars.ContextVar("user", default=None), []

    def handle(message):
        seen.append(variable.get())
        variable.set(message.data)

    queue = Queue(client, "lane", name)
    queue.fill(range(3))
    with queue.working(handle):
        wait_until(lambda: len(seen) == 3)
    assert seen == [None] * 3


def test_second_event_loop_is_named_as_the_misuse(url, name):
    client = laneway.AsyncClient(url)
    first = asyncio.new_event_loop()
    try:
        first.run_until_complete(client.lane_queue(name).send(1))
        for call in [lambda: client.lane_queue(name).send(2), client.topics]:
            with pytest.raises(RuntimeError, match="another event loop"):
                asyncio.run(call())
    finally:
        first.run_until_complete(client.close())
        first.close()


@pytest.mark.parametrize("outage", [lambda _: NO_LEADER, lambda request: request.forward() and None])
def test_failed_release_can_be_repeated(proxy, client, name, outage):
    with laneway.Client(proxy.url, delivery_timeout=0.001) as impatient:
        permit = impatient.lock(name).acquire(ttl=600)
        proxy.respond = outage
        with pytest.raises(laneway.UnavailableError):
            permit.release()
        proxy.respond = Request.forward
        assert (permit.release(), permit.release()) == (True, False)
    assert client.lock(name).acquire(ttl=1)


def test_with_lock_waits_renews_and_releases(proxied, proxy, client, name):
    first = client.lock(name).acquire(ttl=600)
    with pytest.raises(laneway.LanewayError) as caught, client.lock(name, timeout=0):
        pass
    assert caught.value.code == "lock_timeout"
    releaser = threading.Thread(target=lambda: wait_until(lambda: proxy.requests[1:]) and first.release())
    releaser.start()
    with proxied.lock(name, ttl=timedelta(seconds=6)) as permit:
        token = permit.token
        wait_until(lambda: permit.token > token)
    releaser.join()
    with pytest.raises(laneway.LockLostError), client.lock(name, timeout=0):
        client.kv("queen-locks").delete(f"{name}#0")


def test_tasks_share_a_lock(url, name):
    async def main():
        async def add():
            async with lock:
                count = counts[-1]
                await asyncio.sleep(0.05)
                counts.append(count + 1)

        async with laneway.AsyncClient(url) as client:
            lock = client.lock(name)
            await asyncio.gather(add(), add(), add())

    counts = [0]
    asyncio.run(main())
    assert counts == [0, 1, 2, 3]


def test_put_leaves_a_schedule_paused(proxied, proxy, name):
    def respond(request):
        return request.forward() if may_read or request.method != "GET" else (403, b"")

    def put(**options):
        return proxied.schedule(name).put(1, queue=name, cron="@daily", **options)["paused"]

    proxied.message_queue(name).create()
    proxy.respond, may_read = respond, True
    assert [put(), put(paused=True), put(), put(paused=False)] == [False, True, True, False]
    may_read = False
    assert [put(paused=True), put()] == [True, True]


def test_write_at_a_quota_is_tried_once_and_spares_other_lanes(proxy, name):
    def commit():
        with client.transaction() as transaction:
            transaction.send(name, 1, lane="new")

    async def send_both():
        async with laneway.AsyncClient(proxy.url) as client:
            sends = [client.lane_queue(name).send(1, lane=lane) for lane in ("old", "new")]
            return await asyncio.gather(*sends, return_exceptions=True)

    proxy.respond = lambda request: AT_QUOTA if b'"new"' in request.body else request.forward()
    with laneway.Client(proxy.url, delivery_timeout=5) as client:
        for write in [
            lambda: client.lane_queue(name).send(1, lane="new"),
            lambda: client.kv(name).put("new", 1, forever=True),
            commit,
        ]:
            proxy.requests.clear()
            with pytest.raises(laneway.UnavailableError) as caught:
                write()
            assert (caught.value.code, len(proxy.requests)) == ("limit_reached", 1)
    assert [type(result) for result in asyncio.run(send_both())] == [laneway.Sent, laneway.UnavailableError]


@pytest.mark.skipif(sys.platform != "linux", reason="it needs a full backlog to drop connections")
@pytest.mark.parametrize("code", ["no_leader", "standby", "superseded"])
def test_write_fails_over_from_a_node_that_did_nothing(url, proxy, name, code):
    refusal = (503, json.dumps({"error": "not here", "code": code}).encode())

    def refuse_first(request):
        return refusal if len(proxy.requests + other.requests) == 1 else request.forward()

    with Proxy(url) as other, laneway.Client([proxy.url, other.url]) as client:
        proxy.respond = other.respond = refuse_first
        assert client.kv(name).incr("n", 1, forever=True).value == 1
    assert len(proxy.requests) == len(other.requests) == 1


def test_connection_that_times_out_has_applied_nothing(name):
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server:
        address = server.getsockname()
        client = laneway.Client("{}:{}".format(*address), timeout=1, delivery_timeout=0.001)
        with socket.create_connection(address), client, pytest.raises(laneway.UnavailableError) as caught:
            client.kv(name).incr("n", forever=True)
    assert caught.value.code == "connect"


def test_durations_can_be_timedeltas(proxy, name):
    def requests(minute):
        with laneway.Client(proxy.url, timeout=minute, delivery_timeout=minute) as client:
            lanes, jobs = client.lane_queue(name), client.message_queue(name)
            jobs.create()
            proxy.requests.clear()
            lanes.create(retry_delay=minute, dedup_window=minute, completed_retention=minute)
            lanes.set_rate("g", laneway.Rate(1, minute))
            jobs.create(retry_delay=minute, retention=minute)
            jobs.send(1, delay=minute, ttl=minute)
            jobs.worker(print, lease_seconds=minute, shutdown_timeout=minute)
            client.kv(name).put("k", 1, ttl=minute)
            client.lock(name).acquire(ttl=minute, owner="me")
            client.schedule(name).put(1, queue=name, every=minute, ttl=minute, paused=True)
            client.timers(name).schedule("k", 1, delay=minute)
        *others, timer = [request.json for request in proxy.requests]
        return others, timer["operations"][0]["delayMs"]

    # The first call creates the queue, with requests of its own.
    requests(60)
    assert requests(timedelta(minutes=1)) == requests(60)


def test_payloads_can_be_dataclasses_and_models(client, name):
    class Customer(pydantic.BaseModel):
        id: UUID = pydantic.Field(alias="customerId")

    @dataclass
    class Order:
        id: UUID
        at: datetime
        customer: Customer

    id = UUID(int=1)
    order = Order(id, datetime(2030, 1, 2, tzinfo=timezone.utc), Customer(customerId=id))
    expected = {"id": str(id), "at": "2030-01-02T00:00:00+00:00", "customer": {"customerId": str(id)}}
    queue = Queue(client, "standard", name)
    queue.fill([order])
    assert queue.take(1)[0].data == json.loads(laneway.Message(order).body) == expected
    with pytest.raises(TypeError):
        queue.api.send(Order)


def test_handler_with_a_transaction_runs_without_a_broker(proxied, proxy):
    def handle(order):
        with proxied.transaction() as transaction:
            transaction.ack(order)
            transaction.send("receipts", order.data, lane=order.lane)
            transaction.kv_incr("revenue", "ada", 20, forever=True)
            transaction.schedule("reminders", "r", order.data, delay=1)

    async def acknowledge(order):
        async with client.transaction() as transaction:
            transaction.ack(order)

    order, client = laneway.Message({"total": 20}, lane="ada"), laneway.AsyncClient(proxy.url)
    with testing.record_transactions(proxied) as commits:
        handle(order)
    [commit] = commits
    assert [(sent.queue, sent.lane, sent.data) for sent in commit.sent] == [("receipts", "ada", order.data)]
    assert (commit.acked, commit.writes[0]["delta"], commit.timers[0]["payload"]) == ([order], 20, order.data)
    error = laneway.ConditionError("exists")
    with testing.record_transactions(client, error=error), pytest.raises(laneway.ConditionError):
        asyncio.run(acknowledge(order))
    assert proxy.requests == []
