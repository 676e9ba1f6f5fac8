"""A worker that only waits: its heartbeats, its connections and its stop."""

import asyncio
import json
import threading
from contextlib import closing

import aiohttp
import pytest
from conftest import WAIT, Proxy, Queue, each_kind, wait_until
from test_overlap import is_receive
from test_waits import SkippingLoop
from test_work_command import Shop

import laneway
from laneway._transport.nodes import Attempt, Health, Nodes
from laneway.testing import dev_broker

TWO_QUEUES = """
import os, laneway
client = laneway.Client()

@client.message_queue(os.environ["QUEUE"]).job
def clients(job):
    return len({id(each._source._transport) for each in workers()}), len(workers())

@client.message_queue(os.environ["QUEUE"] + "-other").job
def other(job):
    pass

def workers():
    import gc
    return [each for each in gc.get_objects() if type(each) is laneway.AsyncWorker]
"""


@pytest.fixture(scope="module")
def cluster():
    with dev_broker(nodes=3) as url:
        yield url


def is_poll(request):
    return "x-laneway-heartbeat" in request.headers


@pytest.mark.parametrize("urls", [["a"], ["a", "b"]])
def test_a_poll_is_probed_only_when_its_heartbeats_stop(urls, monkeypatch):
    loop, probes = SkippingLoop(), []
    for module in ("nodes", "one_address"):
        monkeypatch.setattr(f"laneway._transport.{module}.monotonic", loop.time)

    async def probe(_):
        probes.append(loop.now)
        return Health.UP

    async def wait():
        nodes = Nodes(urls, set(), probe)
        nodes.begin(poll := Attempt(nodes.pick(), lambda: None, 10, started=0), loop)
        for seconds in [0.5, 1, 1, 1, 1, 1]:
            await asyncio.sleep(seconds)
            poll.on_heartbeat()
        await asyncio.sleep(3)
        await nodes.close()

    with closing(loop):
        loop.run_until_complete(wait())
    assert probes == pytest.approx([7, 8], abs=0.05)


@each_kind
def test_a_message_comes_after_heartbeats(cluster, kind, name):
    with laneway.Client(cluster.urls) as client:
        queue, handled = Queue(client, kind, name), []
        with queue.working(handled.append) as worker:
            nodes = worker._worker._source._transport.nodes.all
            wait_until(lambda: any(each.heartbeat_at > 0 for node in nodes for each in node.attempts.copy()))
            queue.fill([1])
            wait_until(lambda: handled)
    assert [(message.data, message.attempt) for message in handled] == [(1, 1)]


def test_an_error_and_advice_come_after_heartbeats(proxy, proxied, name):
    error = {"error": {"code": "forbidden", "message": "revoked"}}
    refusal = 200, b"   403 shutting-down\n" + json.dumps(error).encode()
    # The first body is cut short.
    responses = iter([(200, b"  "), refusal])
    proxy.respond = lambda request: next(responses) if is_poll(request) else request.forward()
    worker = Queue(proxied, "standard", name).api.worker(print)
    with pytest.raises(laneway.AuthError, match="revoked"):
        worker.run()
    assert not worker._worker._source._transport.nodes.all[0].is_up


@each_kind
def test_a_stop_aborts_its_poll_whose_message_loses_no_attempt(url, client, kind, name):
    direct, withheld = Queue(client, kind, name, attempts=1), []

    def withhold(request):
        if not is_poll(request):
            return request.forward()
        direct.fill([1])
        withheld.append((request, request.forward()))
        wait_until(lambda: has_stopped)
        return None

    has_stopped = False
    with Proxy(url) as proxy, laneway.Client(proxy.url, timeout=2 * WAIT) as proxied:
        proxy.respond = withhold
        with Queue(proxied, kind, name, attempts=1).working(print, lease_seconds=600):
            wait_until(lambda: withheld)
        has_stopped = True
    [(poll, _)], [*_, report] = withheld, filter(is_receive, proxy.requests)
    assert report.headers["x-laneway-lost-receives"] == poll.headers["x-laneway-receive-id"]
    assert [message.data for message in direct.take(1)] == [1]


def test_the_commands_queues_share_a_client(tmp_path, url, client, name):
    shop = Shop(tmp_path, url, client, name)
    (tmp_path / "two.py").write_text(TWO_QUEUES)
    with shop.working("two"):
        assert shop.send("clients").result(WAIT) == [1, 2]


@pytest.mark.parametrize("tool", ["records", "replays"])
def test_a_poll_gets_its_response_through_a_tool_that_reads_it_first(client, name, monkeypatch, caplog, tool):
    async def intercept(*args, **options):
        if "x-laneway-heartbeat" in (options.get("headers") or {}):
            polling.set()
        response = await request(*args, **options)
        body = await response.read()
        if tool == "replays":
            response.content = asyncio.StreamReader()
            response.content.feed_data(body)
            response.content.feed_eof()
        return response

    queue, request = Queue(client, "standard", name), aiohttp.ClientSession._request
    polling, attempts = threading.Event(), []
    monkeypatch.setattr(aiohttp.ClientSession, "_request", intercept)
    with queue.working(lambda message: attempts.append(message.attempt)):
        assert polling.wait(WAIT)
        queue.fill([1])
        assert wait_until(lambda: attempts) == [1]
    assert not caplog.records
