"""`send_and_wait` of both clients."""

import asyncio
import json
import os
import pickle
import secrets
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import date
from types import SimpleNamespace

import pytest
import secure_cluster
from conftest import WAIT, Proxy, forward, free_port, wait_until, working

import laneway
from laneway import testing

NO_LEADER = 503, b'{"error":{"code":"no_leader","message":"down","retryable":true}}'


@pytest.fixture
def worker(client, name, short_polls):
    """It does not go through the proxy. A job with a negative number runs until `gate` is set."""
    queue, state = client.message_queue(name), SimpleNamespace(ids=[], gate=threading.Event())

    @queue.job
    def day(job, n: int, text: str = "") -> date:
        state.ids.append(job.id)
        if n == 0:
            raise laneway.DeadLetter("no such day")
        if n < 0:
            assert state.gate.wait(WAIT)
        return date(2030, 1, abs(n))

    queue.create(fair_groups=True)
    with working(queue, concurrency=32):
        yield state
        state.gate.set()


class Sender:
    """One blocking interface for both clients."""

    def __init__(self, client, name):
        @client.message_queue(name).declare("day", max_attempts=4)
        def day(n: int, text: str = "") -> date: ...

        self.client, self.day, self.loop = client, day, asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever)
        self.thread.start()

    def run(self, result):
        if asyncio.iscoroutine(result):
            return asyncio.run_coroutine_threadsafe(result, self.loop).result(WAIT)
        return result

    def __call__(self, *args, **options):
        return self.run(self.day.options(**options).send_and_wait(*args))

    def close(self):
        self.run(self.client.close())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()


@pytest.fixture(params=["first blocking call", "later blocking call", "async"])
def send(request, proxy, name, worker):
    kind = laneway.AsyncClient if request.param == "async" else laneway.Client
    sender = Sender(kind(proxy.url, delivery_timeout=3), name)
    if request.param == "later blocking call":
        # From now on, the caller's own thread makes the first attempt.
        sender(1)
        proxy.requests.clear()
        worker.ids.clear()
    yield sender
    sender.close()


def routes(proxy):
    """The last part of each send's path, and `poll` for each read of a job."""
    paths = ["/poll" if each.path.startswith("/v1/jobs/") else each.path for each in proxy.requests]
    return [last for path in paths if (last := path.rpartition("/")[2]) in ("jobs", "messages", "poll")]


def test_a_quick_job_takes_one_request(send, proxy, worker, client):
    id = uuid.uuid4()
    assert send(2, job_id=id, attributes={"a": "b"}, priority=3) == date(2030, 1, 2)
    assert routes(proxy) == ["jobs"]
    status = client.job(str(id)).status()
    assert (status["arguments"], status["maxAttempts"]) == ('{"n":2}', 4)
    assert send(2, job_id=id) == date(2030, 1, 2)
    assert worker.ids == [str(id)]


@pytest.mark.parametrize(
    "options", [{}, {"attributes": {"z": "1", "a": "2"}, "ttl": 60, "keep": 90, "priority": 2, "backoff": 3}]
)
def test_a_lost_response_stores_nothing_twice(send, proxy, worker, client, name, options):
    earlier = len(list(client.jobs(queue=name)))
    proxy.fail_once("/jobs")
    assert send(2, 'é " \\ \n', **options) == date(2030, 1, 2)
    assert routes(proxy) == ["jobs", "messages", "poll"]
    assert len(worker.ids) == len(list(client.jobs(queue=name))) - earlier == 1


def test_a_longer_wait_goes_on_with_polls(send, proxy, worker):
    with ThreadPoolExecutor() as pool:
        result = pool.submit(send, -3)
        wait_until(lambda: "poll" in routes(proxy))
        worker.gate.set()
        assert result.result() == date(2030, 1, 3)
    assert routes(proxy) == ["jobs", "poll"]


def test_a_response_without_the_record_goes_on_with_polls(send, proxy):
    def without_record(request):
        status, body = request.forward()
        return status, json.dumps({**json.loads(body), "job": None}).encode()

    proxy.fail_once("/jobs", without_record)
    assert send(3) == date(2030, 1, 3)
    assert routes(proxy) == ["jobs", "poll"]


@pytest.mark.parametrize("seconds", [0, 1.2])
def test_a_timeout_names_the_job_and_leaves_it_running(send, worker, client, seconds):
    started = time.monotonic()
    with pytest.raises(laneway.JobTimeoutError, match=f"after {seconds} s") as raised:
        send(-4, wait_timeout=seconds)
    assert seconds <= time.monotonic() - started < seconds + 0.9
    worker.gate.set()
    assert client.job(pickle.loads(pickle.dumps(raised.value)).job_id).result(WAIT) == "2030-01-04"


def test_an_outage_after_the_send_names_the_job(send, proxy, worker):
    proxy.respond = lambda request: NO_LEADER if request.path.startswith("/v1/jobs/") else request.forward()
    with pytest.raises(laneway.UnavailableError) as raised:
        send(-1)
    assert ([raised.value.job_id], raised.value.retryable) == (worker.ids, False)


def test_an_outage_during_the_send_says_whether_the_job_may_be_stored(send, proxy):
    proxy.respond = lambda request: NO_LEADER
    with pytest.raises(laneway.UnavailableError) as raised:
        send(1)
    assert (raised.value.job_id, raised.value.retryable) == (None, True)
    proxy.respond = lambda request: None
    with pytest.raises(laneway.OutcomeUnknownError):
        send(1)


@pytest.mark.parametrize(
    ("n", "options"),
    [(0, {"dedup_id": "dead"}), (1, {"keep": 1}), (1, {"priority": 77}), (1, {"dedup_id": "plain"})],
)
def test_the_errors_are_those_of_send_and_result(send, client, name, n, options):
    client.message_queue(name).send(1, dedup_id="plain", delay=600)
    with pytest.raises(laneway.LanewayError) as apart:
        send.run(send.run(send.day.options(**options).send(n)).result(WAIT))
    with pytest.raises(type(apart.value)) as together:
        send(n, **options)
    assert (together.value.args, vars(together.value)) == (apart.value.args, vars(apart.value))


def test_a_bad_timeout_sends_nothing(send, proxy):
    with pytest.raises(ValueError, match="negative"):
        send(1, wait_timeout=-1)
    assert routes(proxy) == []


def test_a_proxy_may_refuse_the_route(send, proxy):
    proxy.fail_once("/jobs", lambda request: (403, b"forbidden"))
    assert send(5) == date(2030, 1, 5)


@pytest.mark.parametrize("options", [{"group": "a"}, {"unique_key": "a"}])
def test_a_job_with_an_order_takes_an_ordinary_send(send, proxy, options):
    assert send(5, **options) == date(2030, 1, 5)
    assert routes(proxy) == ["messages", "poll"]


def test_waiting_sends_hold_up_no_other(send, proxy, worker):
    def hold(request):
        return worker.gate.wait(WAIT) and request.forward() if "/jobs" in request.path else request.forward()

    proxy.respond = hold
    with ThreadPoolExecutor(20) as pool:
        results = [pool.submit(send, n) for n in range(1, 21)]
        # The caller's own thread may have made one more.
        wait_until(lambda: len(worker.ids) + routes(proxy).count("jobs") == 20)
        assert routes(proxy).count("jobs") in (8, 9)
        worker.gate.set()
        assert [each.result().day for each in results] == list(range(1, 21))


def test_close_ends_the_wait_and_keeps_the_job(send, proxy, worker):
    with ThreadPoolExecutor() as pool:
        result = pool.submit(send, -1)
        wait_until(lambda: worker.ids)
        send.run(send.client.close())
        error = result.exception()
    assert (error.code, [error.job_id]) == ("closed", worker.ids)


def test_middleware_wraps_the_send(send, proxy):
    @send.client.use
    def tag(item, call_next):
        item.attributes["tenant"] = "acme"
        return call_next()

    assert send(6) == date(2030, 1, 6)
    assert [each.json["attributes"] for each in proxy.requests if "/jobs" in each.path] == [
        {"tenant": "acme"}
    ]


def test_the_first_call_creates_the_queue(client, name):
    @client.message_queue(name).declare("nobody")
    def nobody() -> None: ...

    with pytest.raises(TimeoutError):
        nobody.options(wait_timeout=1).send_and_wait()
    assert client.message_queue(name).info()["redrive"]["maxReceiveCount"] == 10


@pytest.mark.parametrize("level", ["9", "0"])
def test_a_producers_key_is_enough_also_at_level_9(level, tmp_path, monkeypatch, short_polls):
    monkeypatch.chdir(tmp_path)
    (key := tmp_path / "master.key").touch(0o600)
    key.write_text(secrets.token_hex(32))
    address = f"127.0.0.1:{free_port()}"
    url, flags = f"http://{address}", ["--master-key-file", str(key)]
    command = [os.environ["LANEWAY_BINARY"], "serve", "--listen", address, "--feature-level-max", level]

    def is_ready():
        with suppress(OSError):
            return forward(url, "GET", "/readyz")[0] == 200

    def token(role):
        return secure_cluster.laneway("ctl", *flags, "keys", "create", role, "--role", role, LANEWAY_URL=url)

    with ExitStack() as stack:
        broker = stack.enter_context(secure_cluster.spawn([*command, *flags, "--http-api-keys"], "broker"))
        stack.callback(broker.kill)
        wait_until(is_ready)
        proxy = stack.enter_context(Proxy(url))
        queue = stack.enter_context(laneway.Client(url, token=token("admin"))).message_queue("q")
        producer = stack.enter_context(laneway.Client(proxy.url, token=token("producer")))
        runs = []

        @queue.job
        def count(job) -> int:
            runs.append(job.id)
            return len(runs)

        sender = producer.message_queue("q").declare("count")(lambda: None)
        with pytest.raises(laneway.NotFoundError):
            sender.send_and_wait()
        queue.create()
        proxy.requests.clear()
        with working(queue):
            assert sender.send_and_wait() == 1
            proxy.fail_once("/jobs")
            assert sender.send_and_wait() == 2
        assert routes(proxy) == ["jobs", "jobs", "messages", "poll"]
        assert len(runs) == 2


def test_the_test_modes_take_it(proxy, proxied, name):
    @proxied.message_queue(name).job(max_attempts=1)
    def invert(job, n: int) -> float:
        return 1 / n

    @laneway.AsyncClient(proxy.url).message_queue(name).job
    async def nested(job, n: int) -> int:
        return n and n + await nested.send_and_wait(n - 1)

    with testing.inline() as sent:
        assert invert.send_and_wait(4) == 0.25
        assert [(each.name, each.data) for each in sent] == [("invert", {"n": 4})]
        assert asyncio.run(nested.send_and_wait(3)) == 6
        with pytest.raises(ZeroDivisionError):
            invert.send_and_wait(0)
    with testing.inline(raise_errors=False), pytest.raises(laneway.JobError):
        invert.send_and_wait(0)
    with testing.record(), pytest.raises(laneway.LanewayError, match="would never end"):
        invert.send_and_wait(1)
    assert proxy.requests == []
