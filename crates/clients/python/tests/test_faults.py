"""The faults and the movable clock of `laneway dev`. `slow_faults.py` has whole workloads."""

import json
import os
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone
from http.client import RemoteDisconnected
from itertools import pairwise

import pytest
from conftest import WAIT, Queue, each_kind, forward, free_port, ordered_kinds, wait_until

import laneway
from laneway.testing import dev_broker

BINARY = shutil.which(os.environ.get("LANEWAY_BINARY") or "laneway")
DAY = 86_400


@pytest.fixture(scope="module")
def url():
    # Some tests show that a fault does not apply.
    with dev_broker(require_faults=False) as url:
        yield url


@pytest.fixture(autouse=True)
def _no_faults_are_left(url, short_polls):
    yield
    url.set_faults("none")


def call(url, method, path, body=None):
    status, text = forward(url, method, path, body and json.dumps(body))
    assert status < 300, text
    return text and json.loads(text)


def receive(url, queue, **options):
    return call(url, "POST", f"/v1/queues/{queue}/receive", {"waitTime": 0, **options})["messages"]


def bodies(url, queue):
    return [each["body"] for each in receive(url, queue, maxMessages=100, visibilityTimeout=600)]


def pop(url, queue):
    return (call(url, "GET", f"/api/v1/pop/queue/{queue}?batch=10") or {}).get("messages", [])


def happened(url, queue):
    return [event for event in url.faults() if event["queue"] == queue]


def sqs(url, action, **params):
    return forward(url, "POST", "/", json.dumps(params), {"X-Amz-Target": f"AmazonSQS.{action}"})


def run(*arguments):
    done = subprocess.run([BINARY, *arguments], capture_output=True, text=True, timeout=WAIT, check=False)
    return done.returncode, done.stdout + done.stderr


@each_kind
def test_repeat_runs_each_handler_twice_and_costs_no_attempt(url, client, kind, name):
    queue = Queue(client, kind, name, attempts=1)
    queue.fill(range(3))
    url.set_faults("repeat=1")
    committed, runs = [], []

    def handle(message):
        runs.append(message.data)
        with client.transaction() as transaction:
            transaction.ack(message)
            transaction.kv_incr(name, "sum", 1, forever=True)
        committed.append(message.data)

    with queue.working(handle, concurrency=1):
        wait_until(lambda: len(committed) == 3)
    assert all(runs.count(number) >= 2 for number in range(3))
    assert client.kv(name).get("sum").value == 3
    assert kind == "standard" or committed == [0, 1, 2]
    assert len({event["message"] for event in happened(url, name)}) == 3
    assert not queue.api.dead_letters()


@ordered_kinds
def test_a_repeat_keeps_the_order_of_a_batch(url, client, kind, name):
    queue = Queue(client, kind, name)
    queue.fill(range(6))
    url.set_faults("repeat=1,reorder=1")
    handled = []
    with queue.working(lambda message: handled.append(message.data)):
        wait_until(lambda: handled.count(5) >= 2)
    assert handled[0] == 0
    assert all(later <= earlier + 1 for earlier, later in pairwise(handled)), handled


def test_sqs_gets_faults_in_its_own_forms(url, client, name):
    Queue(client, "standard", name).fill(["once"])
    url.set_faults("repeat=1")
    deliveries = 0
    while messages := json.loads(sqs(url, "ReceiveMessage", QueueUrl=name)[1]).get("Messages"):
        assert sqs(url, "DeleteMessage", QueueUrl=name, ReceiptHandle=messages[0]["ReceiptHandle"])[0] == 200
        deliveries, message_id = deliveries + 1, messages[0]["MessageId"]
    assert deliveries == 2
    assert [event["message"] for event in happened(url, name)] == [message_id]
    url.set_faults("overload=1", seed=1)
    errors = {json.loads(sqs(url, "ReceiveMessage", QueueUrl=name)[1])["__type"] for _ in range(10)}
    assert {error.split("#")[-1] for error in errors} == {"RequestThrottled", "ServiceUnavailable"}


def test_a_lost_response_is_applied_and_an_overload_is_not(url, client, name):
    queue = Queue(client, "standard", name)
    send = ("POST", f"/v1/queues/{name}/messages", '{"messages": [{"body": "1", "dedupId": "first"}]}')
    url.set_faults("overload=1", seed=1)
    assert {forward(url, *send)[0] for _ in range(10)} == {429, 503}
    assert queue.stored() == 0
    url.set_faults("lost-response=1")
    with pytest.raises(RemoteDisconnected):
        forward(url, *send)
    assert queue.stored() == 1
    assert [happened(url, name)[-1][field] for field in ("fault", "message")] == ["lost-response", "first"]


def test_a_lost_response_returns_the_messages_that_it_carried(url, client, name):
    Queue(client, "standard", name).fill([1, 2])
    url.set_faults("lost-response=1")
    [first] = receive(url, name)
    with pytest.raises(RemoteDisconnected):
        receive(url, name, ack=[first["receipt"]])
    [second] = receive(url, name, maxMessages=10)
    assert (second["receiveCount"], {first["body"], second["body"]}) == (1, {"1", "2"})


def test_a_delivery_is_lost_once_and_uses_an_attempt(url, client, name):
    Queue(client, "standard", name).fill([1])
    url.set_faults("lost-delivery=1")
    assert receive(url, name) == []
    [message] = receive(url, name, waitTime=20)
    assert message["receiveCount"] == 2
    [event] = happened(url, name)
    assert (event["fault"], event["message"]) == ("lost-delivery", message["messageId"])


def test_slow_delays_the_response(url, client, name):
    Queue(client, "standard", name)
    url.set_faults("slow=1", seed=1)
    started = time.monotonic()
    receive(url, name)
    [event] = happened(url, name)
    assert time.monotonic() - started >= int(event["detail"].split()[-2]) / 1000 > 0.1


def test_reorder_lets_a_later_message_overtake(url, client, name):
    Queue(client, "standard", name)
    url.set_faults("reorder=1")

    # A message is held back for only a second, which a starved machine can miss.
    def is_overtaken():
        call(url, "POST", f"/v1/queues/{name}/messages", {"messages": [{"body": "1"}, {"body": "2"}]})
        [first], [second] = (receive(url, name, visibilityTimeout=600) for _ in range(2))
        assert (first["receiveCount"], second["receiveCount"]) == (1, 1)
        return first["body"] == "2" and happened(url, name)[-1]["message"] == second["messageId"]

    wait_until(is_overtaken)


def test_one_seed_gives_the_same_faults_twice(url, name):
    def faults_of(queue, seed):
        url.set_faults("repeat=0.3,lost-response=0.3,overload=0.3", seed=seed)

        def insist(*request):
            while True:
                try:
                    status, text = forward(url, *request)
                except RemoteDisconnected:
                    return None
                if status < 300:
                    return text and json.loads(text)

        for number in range(10):
            item = {"queue": queue, "payload": number, "transactionId": str(number)}
            insist("POST", "/api/v1/push", json.dumps({"items": [item]}))
        while popped := insist("GET", f"/api/v1/pop/queue/{queue}?batch=1"):
            insist("POST", "/api/v1/ack", json.dumps(popped["messages"][0]))
        return [(event["fault"], event["message"], event["detail"]) for event in happened(url, queue)]

    first = faults_of(f"{name}-1", 7)
    assert {fault for fault, _, _ in first} == {"repeat", "lost-response", "overload"}
    assert first == faults_of(f"{name}-2", 7)
    assert first != faults_of(f"{name}-3", 8)


def test_probes_administration_and_the_console_get_no_faults(url, name):
    url.set_faults("overload=1", seed=7)
    call(url, "GET", "/readyz")
    call(url, "POST", "/v1/queues", {"name": name})
    page = {"Referer": f"{url}/console/queue"}
    assert forward(url, "POST", f"/v1/queues/{name}/receive", '{"waitTime": 0}', page)[0] == 200
    assert b"<code>overload=1</code>, with seed 7" in forward(url, "GET", "/console/views/queues")[1]
    url.set_faults("none")
    assert b"Faults are on" not in forward(url, "GET", "/console/views/queues")[1]


@pytest.mark.parametrize("header", [{"Origin": "http://other.invalid"}, {"X-Forwarded-For": "192.0.2.1"}])
def test_the_routes_are_guarded_like_other_admin_routes(url, header):
    assert forward(url, "PUT", "/admin/v1/dev/faults", '{"faults": "all"}', header)[0] == 403
    assert forward(url, "POST", "/admin/v1/dev/advance", '{"ms": 1}', header)[0] == 403


def test_wrong_settings_get_clear_errors(url, tmp_path):
    for faults, error in [
        ("repaet", 'unknown fault "repaet": choose all, none, or some of repeat, '),
        ("slow=1.5", "must be a number from 0 to 1"),
        ("kill", "needs laneway dev --nodes 3"),
    ]:
        code, text = run("dev", "--listen", "127.0.0.1:0", "--data", tmp_path / "data", "--faults", faults)
        assert (code, error in text, (tmp_path / "data").exists()) == (1, True, False), text
        with pytest.raises(ValueError, match=error):
            url.set_faults(faults)
    assert "kill and freeze are left out" in run("ctl", "--url", url, "dev", "faults", "all")[1]
    with pytest.raises(ValueError, match="at most 100 years"):
        url.advance(101 * 365 * DAY)
    with pytest.raises(ValueError, match="only move forward"):
        url.advance(-1)


def test_a_long_delay_a_daily_schedule_and_ten_backoffs(url, client, name):
    later, daily, retried = (Queue(client, "standard", f"{name}-{each}", None) for each in "abc")
    later.api.send("later", delay=timedelta(days=30))
    url.advance(timedelta(days=29))
    assert later.stored() == 0
    client.schedule(name).put("daily", queue=daily.api.name, every=DAY)
    url.advance(timedelta(days=1))
    assert (later.stored(), daily.stored()) == (1, 1)
    url.advance(timedelta(days=1))
    assert daily.stored() == 2
    client.schedule(name).delete()

    path = f"/v1/queues/{retried.api.name}"
    call(url, "PATCH", path, {"retry": {"delay": 600, "maxDelay": 600}})
    retried.fill(["retried"])
    for attempt in range(1, 11):
        [message] = receive(url, retried.api.name)
        assert message["receiveCount"] == attempt
        call(url, "POST", f"{path}/nack", {"receipts": [{"receipt": message["receipt"]}]})
        url.advance(300)
        assert retried.stored() == 0
        url.advance(300)


def test_short_delays_timers_and_lane_backoffs_follow_the_clock(url, client, name):
    Queue(client, "standard", name).api.send(1, delay=600)
    lanes = client.lane_queue(f"{name}-lanes")
    lanes.create(retry_delay=600)
    lanes.send("failed")
    call(url, "POST", "/api/v1/ack", {**pop(url, lanes.name)[0], "status": "failed"})
    client.timers(f"{name}-timers").schedule("key", "fired", delay=600)
    for count in (0, 1):
        url.advance(300)
        found = bodies(url, name), pop(url, lanes.name), pop(url, f"{name}-timers")
        assert [len(each) for each in found] == [count] * 3


def test_expiry_and_retention_follow_the_clock_and_leases_do_not(url, client, name):
    def stored():
        return [call(url, "GET", f"/v1/queues/{each}/messages")["messages"] for each in (name, f"{name}-old")]

    queue, lanes = Queue(client, "standard", name).api, client.lane_queue(f"{name}-lanes")
    queue.send("leased")
    [message] = receive(url, name, visibilityTimeout=600)
    queue.send("expires", ttl=3600)
    client.message_queue(f"{name}-old").create(retention=3600)
    client.message_queue(f"{name}-old").send("old")
    client.kv(name).put("key", 1, ttl=3600)
    lanes.create(completed_retention=3600)
    lanes.send("completed")
    call(url, "POST", "/api/v1/ack", pop(url, lanes.name)[0])
    lanes.send("leased")
    [popped] = pop(url, lanes.name)
    assert [len(each) for each in stored()] == [2, 1]

    url.advance(7200)
    assert [[each["state"] for each in messages] for messages in stored()] == [["inFlight"], []]
    assert client.kv(name).get("key") is None
    assert lanes.info()["totals"]["total"] == 1
    assert call(url, "POST", f"/v1/queues/{name}/ack", {"receipts": [message["receipt"]]})["results"][0]["ok"]
    assert call(url, "POST", "/api/v1/ack", popped)[0]["success"]


@contextmanager
def running(*arguments):
    address = f"127.0.0.1:{free_port()}"
    with subprocess.Popen([BINARY, *arguments, "--listen", address]) as process:
        try:
            wait_until(lambda: process.poll() is not None or run("ctl", "--url", address, "ready")[0] == 0)
            yield f"http://{address}"
        finally:
            process.terminate()


def test_serve_has_no_faults_and_no_movable_clock(tmp_path):
    with running("serve", "--data-dir", tmp_path) as url:
        assert forward(url, "GET", "/admin/v1/dev/faults")[0] == 404
        code, text = run("ctl", "--url", url, "dev", "advance", "1d")
        assert (code, "started with `laneway dev`" in text) == (1, True)
    assert run("serve", "--faults", "all")[0] == 2


def test_the_offset_survives_a_restart_and_serve_refuses_it(tmp_path):
    with running("dev", "--data", tmp_path) as url:
        assert "the clock is 30d ahead" in run("ctl", "--url", url, "dev", "advance", "30d")[1]
    with running("dev", "--data", tmp_path) as url, laneway.Client(url) as client:
        Queue(client, "standard", "q").fill([1])
        sent = datetime.fromisoformat(receive(url, "q")[0]["sentAt"].replace("Z", "+00:00"))
        assert abs(sent - datetime.now(timezone.utc) - timedelta(days=30)) < timedelta(hours=1)
        assert b"clock is 30d ahead" in forward(url, "GET", "/console/views/queues")[1]
    code, text = run("serve", "--data-dir", tmp_path, "--listen", "127.0.0.1:0")
    assert (code, "was moved by `laneway ctl dev advance`" in text) == (1, True)


def test_a_failed_test_prints_the_seed_and_the_faults(tmp_path):
    (tmp_path / "test_it.py").write_text(
        """
import laneway, pytest

@pytest.mark.laneway(faults="slow=1", seed=1)
def test_it(laneway_broker):
    laneway.Client().lane_queue("orders").send(1, dedup_id="order-1")
    assert False
"""
    )
    command = [sys.executable, "-m", "pytest", "--strict-markers", "-W", "error"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert "faults='slow=1', seed=1: " in output
    assert "slow, queue 'orders', message 'order-1': the response waited" in output


def test_a_test_fails_if_its_fault_never_happened(tmp_path):
    (tmp_path / "test_it.py").write_text(
        """
import laneway, pytest

@pytest.mark.laneway(faults="repeat,overload=0.000001")
def test_without_an_ack(laneway_broker):
    laneway.Client().lane_queue("orders").send(1)

@pytest.mark.laneway(faults="repeat", require_faults=False)
def test_allowed(laneway_broker):
    pass
"""
    )
    command = [sys.executable, "-m", "pytest", "--strict-markers", "-W", "error"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert "1 failed, 1 passed in" in output
    assert "AssertionError: the fault repeat never happened: it needs an ack of a message. Make" in output


def test_a_block_fails_if_no_fault_happened():
    with pytest.raises(AssertionError, match="no fault happened"), dev_broker(faults="all"):
        pass


def test_one_node_has_no_leader_to_lose(url):
    with pytest.raises(ValueError, match="needs laneway dev --nodes 3"):
        url.kill_leader()
