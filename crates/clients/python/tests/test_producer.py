import asyncio
import json
import subprocess
import sys
import threading
import urllib.request

import pytest
from conftest import WAIT, Proxy, Queue, each_kind, forward, ordered_kinds, wait_until

import laneway
from laneway import _producer


def sends_of(proxy):
    return [request for request in proxy.requests if request.path.endswith(("/push", "/messages"))]


@ordered_kinds
def test_sends_wait_for_their_lane_and_then_share_a_request(proxy, proxied, kind, name):
    queue, gate = Queue(proxied, kind, name), threading.Event()
    proxy.fail_once(name, lambda request: gate.wait(WAIT) and request.forward())
    first = queue.submit(0)
    wait_until(lambda: sends_of(proxy))
    rest = [queue.submit(n) for n in range(1, 50)]
    queue.submit(-1, lane="other").result(WAIT)
    assert not any(future.done() for future in [first, *rest])
    gate.set()
    assert len({future.result(WAIT).id for future in [first, *rest]}) == 50
    assert len(sends_of(proxy)) == 3
    assert [message.data for message in queue.take(51) if message.lane == "a"] == list(range(50))


@each_kind
def test_lost_response_stores_nothing_twice(proxy, proxied, kind, name):
    queue = Queue(proxied, kind, name)
    proxy.fail_once("first")
    queue.fill(["first", "second"])
    assert sum(b"first" in request.body for request in sends_of(proxy)) == 2
    assert queue.stored() == 2


@ordered_kinds
def test_invalid_message_fails_alone(url, client, kind, name):
    queue = Queue(client, kind, name)

    async def main():
        async with laneway.AsyncClient(url) as other:
            api, key = (other.lane_queue, "lane") if kind == "lane" else (other.message_queue, "group")
            sends = [api(name).send(n, **{key: "x" * 500 if n == 3 else "a"}) for n in range(8)]
            return await asyncio.gather(*sends, return_exceptions=True)

    results = asyncio.run(main())
    assert isinstance(results.pop(3), laneway.InvalidRequestError)
    assert all(isinstance(result, laneway.Sent) for result in results)
    assert [message.data for message in queue.take(7)] == [0, 1, 2, 4, 5, 6, 7]


def test_values_that_json_lacks_are_rejected_at_once(client, name):
    for value in [float("nan"), b"bytes", "\ud800"]:
        with pytest.raises((TypeError, ValueError)):
            client.lane_queue(name).send(value)
    with pytest.raises(TypeError, match="lane must be a string"):
        client.lane_queue(name).send(1, lane=42)
    with pytest.raises(TypeError, match="group"):
        client.lane_queue(name).send(1, group="a")


def test_dedup_ids_and_deduplication_by_content(client, name):
    lanes, jobs = client.lane_queue(name), client.message_queue(f"{name}-jobs")
    jobs.create(fifo=True, content_based_deduplication=True)
    for send in [lambda: lanes.send(1, dedup_id="x"), lambda: jobs.send(1, group="a")]:
        first = send()
        assert not first.duplicate
        assert send() == laneway.Sent(first.id, duplicate=True)


def test_final_error_says_whether_the_message_may_be_stored(proxy, name):
    with laneway.Client(proxy.url, delivery_timeout=0.2) as client:
        proxy.respond = lambda request: (503, b'{"error":"wait","code":"no_leader"}')
        with pytest.raises(laneway.UnavailableError) as refused:
            client.lane_queue(name).send(1)
        assert (refused.value.code, refused.value.status, refused.value.retryable) == ("no_leader", 503, True)
        proxy.respond = lambda request: None
        with pytest.raises(laneway.OutcomeUnknownError, match="may have been stored") as unknown:
            client.lane_queue(name).send(1)
        assert not unknown.value.retryable


def test_an_interrupted_client_says_that_it_waits_and_still_flushes(url, client, name, caplog):
    with pytest.raises(KeyboardInterrupt), laneway.Client(url) as other:
        other.lane_queue(name).submit(1)
        raise KeyboardInterrupt
    assert "press Ctrl-C again" in caplog.text
    assert client.lane_queue(name).info()["totals"]["total"] == 1


def test_full_buffer_waits_in_order_and_closing_flushes(monkeypatch, proxy, client, name):
    monkeypatch.setattr(_producer, "BUFFER_MESSAGES_MAX", 3)

    async def main():
        async with laneway.AsyncClient(proxy.url) as other:
            futures = await asyncio.gather(*(other.lane_queue(name).submit(n) for n in range(10)))
        assert all(future.done() for future in futures)
        with pytest.raises(laneway.LanewayError, match="closed"):
            await other.lane_queue(name).send(0)

    asyncio.run(main())
    requests = [[item["payload"] for item in request.json["items"]] for request in sends_of(proxy)]
    assert max(map(len, requests)) == 3
    assert [payload for request in requests for payload in request] == list(range(10))


def test_sends_go_to_the_leader_of_their_partition(url, client, name):
    """Each proxy poses as the node that leads one partition."""
    client.lane_queue(name).send(0)
    partitions = {}

    def pose_as(node):
        def respond(request):
            if request.path.startswith("/v1/routing"):
                table = json.loads(request.forward()[1])
                return 200, json.dumps({**table, "node": node, "leaders": [0, 1, 0, 1]}).encode()
            partitions[request.json["items"][0]["partition"]] = node
            return request.forward()

        return respond

    with Proxy(url) as even, Proxy(url) as odd, laneway.Client([even.url, odd.url]) as routed:
        queue = Queue(routed, "lane", name)
        even.respond, odd.respond = pose_as(0), pose_as(1)
        lanes = [f"länë-{n}" for n in range(12)]
        expected = {lane: partition_of(url, name, lane) % 2 for lane in lanes}

        def is_routed():
            for lane in lanes:
                queue.fill([0], lane)
            return partitions == expected

        wait_until(is_routed)


def partition_of(url, name, lane):
    """Asks the broker where it has stored a message of the lane."""
    body = json.dumps({"items": [{"queue": name, "partition": lane, "payload": 0}]}).encode()
    request = urllib.request.Request(f"{url}/api/v1/push", body, {"x-laneway-want-position": "1"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return int(response.headers["x-laneway-position"].split("/")[0])


def test_client_works_after_a_fork_and_flushes_at_exit(url, name):
    program = f"""
import os, sys, laneway
queue = laneway.Client({url!r}, timeout=600).lane_queue({name!r})
queue.send("before")
if child := os.fork():
    assert os.waitpid(child, 0)[1] == 0
queue.submit("parent" if child else "child")
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=WAIT)
    popped = json.loads(forward(url, "GET", f"/api/v1/pop/queue/{name}")[1])
    assert [message["data"] for message in popped["messages"]] == ["before", "child", "parent"]


def test_multiprocessing_child_flushes_after_its_last_thread(url, client, name):
    program = f"""
import multiprocessing, threading, laneway
queue = laneway.Client({url!r}).lane_queue({name!r})
def submit():
    for n in range(50):
        queue.submit(n)
def child():
    submit()
    threading.Thread(target=lambda: (threading.main_thread().join(), submit())).start()
queue.send("parent")
multiprocessing.get_context("fork").Process(target=child).start()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=WAIT)
    assert client.lane_queue(name).info()["totals"]["total"] == 101


def test_host_name_is_resolved_after_the_main_thread_has_ended(url, client, name):
    program = f"""
import threading, laneway
queue = laneway.Client({url.replace("127.0.0.1", "localhost")!r}).lane_queue({name!r})
threading.Thread(target=lambda: (threading.main_thread().join(), queue.send(1))).start()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=WAIT)
    assert client.lane_queue(name).info()["totals"]["total"] == 1
