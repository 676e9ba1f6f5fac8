"""How clients choose a node. Proxies of one broker pose as the nodes.

Request timeouts and leases are longer than a test may take, so a call that ends has not waited for one.
"""

import asyncio
import json
import multiprocessing
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
from celery_rig import Site
from conftest import WAIT, Proxy, ProxyHandler, Queue, each_kind, wait_until

import laneway
from laneway._receives import Receives
from laneway._transport import Transport

PATIENT = {"timeout": 600, "delivery_timeout": 300}
FULL = {"error": {"code": "storage_full", "message": "the disk is full", "retryable": False}}
AVOID = {"x-laneway-avoid": "no quorum"}


class KeepAliveHandler(ProxyHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        self.server.connections += 1
        with suppress(ConnectionError):
            super().handle()


class Node(Proxy):
    request_queue_size = 128

    def __init__(self, target):
        super().__init__(target)
        self.RequestHandlerClass, self.connections = KeepAliveHandler, 0
        self.thawed = threading.Event()

    def freeze(self, spared=()):
        self.respond = lambda request: (request.path in spared or self.thawed.wait()) and request.forward()

    def seen(self, *parts):
        return [request for request in self.requests if any(part in request.path for part in parts)]

    def sends(self):
        return self.seen("/messages", "/push", "/transaction")


@pytest.fixture
def nodes(url, monkeypatch):
    """Clients begin with the first."""
    monkeypatch.setattr(random, "sample", lambda urls, _: list(urls))
    monkeypatch.setattr("laneway._transport.routing.Router.refresh_if_due", lambda _: None)
    with ExitStack() as stack:
        nodes = [stack.enter_context(Node(url)) for _ in range(2)]
        yield nodes
        for node in nodes:
            node.thawed.set()


@pytest.fixture
def patient(nodes):
    with laneway.Client([node.url for node in nodes], **PATIENT) as client:
        yield client


@pytest.fixture
def site(nodes, tmp_path, monkeypatch):
    # A busy machine must not decide which node is first.
    monkeypatch.setattr("laneway.celery._session._CHECK_STAGGER_SECONDS", 1)
    options = {
        "broker_transport_options": {**PATIENT, "lease_seconds": 600},
        "result_backend_transport_options": PATIENT,
    }
    with Site(",".join(node.url for node in nodes), tmp_path, **options) as site:
        yield site


@pytest.fixture(params=["library", "celery"])
def send(request, name):
    if request.param == "celery":
        send = request.getfixturevalue("site").task("echo").delay
    else:
        send = Queue(request.getfixturevalue("patient"), "standard", name).api.send
    send("first")
    return send


def started(call, *args, **options):
    pool = ThreadPoolExecutor(1)
    try:
        return pool.submit(call, *args, **options)
    finally:
        pool.shutdown(wait=False)


def test_a_silent_node_stalls_one_send_which_is_repeated_under_its_key(nodes, send):
    frozen, other = nodes
    frozen.freeze()
    for number in range(3):
        started(send, number).result(WAIT)
    _, stalled = frozen.sends()
    assert stalled.headers["Idempotency-Key"] == other.sends()[0].headers["Idempotency-Key"]
    assert stalled.headers["x-laneway-fail-fast"] == "1"
    assert stalled.headers["Idempotency-Key"].startswith("laneway-slot-")


def test_a_busy_producer_moves_on_to_the_next_node(nodes, patient, name, monkeypatch):
    monkeypatch.setattr("laneway._transport.sticky._MESSAGES_PER_NODE", 2)
    queue = Queue(patient, "standard", name)
    for number in range(4):
        queue.api.send(number)
    for node in nodes:
        keys = [send.headers["Idempotency-Key"] for send in node.sends()]
        assert [key.startswith("laneway-slot-") for key in keys] == [False, True]


def test_a_silent_node_is_left_even_for_one_that_asks_to_be_avoided(nodes, patient, name):
    nodes[0].freeze()
    nodes[1].response_headers = AVOID
    patient.lane_queue(name).submit(1).result(WAIT)


def test_a_waiting_request_leaves_a_node_whose_probe_asks_for_that(nodes, patient, name):
    nodes[0].freeze(spared=["/livez"])
    nodes[0].response_headers = AVOID
    patient.lane_queue(name).submit(1).result(WAIT)


def test_a_slow_node_gets_probes_and_nothing_is_repeated(nodes, name, monkeypatch, request):
    slow, other = nodes
    probe, answered = Transport._probe, asyncio.Event()

    async def probe_in_order(transport, node):
        """On a busy machine the other node could respond first, and so make the slow one seem silent."""
        if node.url == slow.url:
            answered.clear()
        health = await probe(transport, node)
        if node.url == slow.url:
            answered.set()
        await answered.wait()
        return health

    monkeypatch.setattr(Transport, "_probe", probe_in_order)
    monkeypatch.setattr("laneway._transport._PROBE_SECONDS_MAX", 600)
    patient = request.getfixturevalue("patient")
    slow.respond = lambda request: (
        (404, b"") if request.path == "/livez" else slow.thawed.wait() and request.forward()
    )
    sent = patient.lane_queue(name).submit(1)
    wait_until(lambda: len(slow.seen("/livez")) >= 4)
    slow.thawed.set()
    sent.result(WAIT)
    assert (len(slow.sends()), other.sends()) == (1, [])


def test_a_node_that_asks_to_be_avoided_gets_no_more_sends(nodes, send):
    nodes[0].response_headers = AVOID
    for number in range(3):
        send(number)
    assert [len(node.sends()) for node in nodes] == [2, 2]


def test_only_a_probe_brings_a_node_back(nodes, patient, name):
    nodes[0].fail_once("/kv", lambda request: (503, b""))
    patient.kv(name).get("k")
    wait_until(lambda: patient.kv(name).get("k") or not patient._settings.urls_down)
    assert nodes[0].requests[1].path == "/livez"


@pytest.mark.parametrize("is_transaction", [False, True])
def test_a_write_that_is_not_safe_to_repeat_outlasts_a_pause(nodes, patient, name, is_transaction):
    kv, transaction = patient.kv(name), patient.transaction()
    transaction.kv_incr(name, "k", 1, forever=True)
    nodes[0].freeze()
    write = started(transaction.commit) if is_transaction else started(kv.incr, "k", forever=True)
    wait_until(lambda: nodes[0].requests)
    assert started(kv.get, "k").result(WAIT) is None
    nodes[0].thawed.set()
    write.result(WAIT)
    assert kv.get("k").value == 1


def test_a_lock_is_released_at_another_node(nodes, patient, name):
    permit = patient.lock(name).acquire(ttl=600)
    nodes[0].freeze()
    assert started(permit.release).result(WAIT)


class Alarm(BaseException):
    """Like Airflow's timeout."""


# Celery's own socket can raise `TimeoutError` too.
@pytest.mark.parametrize(("send", "kind"), [("library", Alarm), ("celery", TimeoutError)], indirect=["send"])
def test_a_node_is_left_although_an_alarm_has_interrupted_the_caller(nodes, send, kind):
    def on_alarm(*_):
        raise kind("the alarm")

    def hang(request):
        if request.path.endswith("/messages"):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGALRM)
        nodes[0].thawed.wait()

    def is_sent():
        try:
            return send(1)
        except kind as error:
            errors.append(str(error))

    nodes[0].respond, errors = hang, []
    previous = signal.signal(signal.SIGALRM, on_alarm)
    try:
        wait_until(is_sent)
    finally:
        signal.signal(signal.SIGALRM, signal.SIG_IGN if previous == signal.SIG_DFL else previous)
    assert set(errors) == {"the alarm"}


def test_a_cancelled_call_leaves_its_suspicion_behind(nodes, name):
    async def main():
        async with laneway.AsyncClient([node.url for node in nodes], **PATIENT) as client:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(client.kv(name).get("k"), 0.01)
            assert await asyncio.to_thread(wait_until, lambda: client._settings.urls_down) == {nodes[0].url}

    nodes[0].freeze()
    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_sends_nothing_to_a_silent_node(nodes, send):
    nodes[0].freeze()
    started(send, "parent").result(WAIT)
    child = multiprocessing.get_context("fork").Process(target=send, args=["child"], daemon=True)
    child.start()
    child.join(WAIT)
    assert (child.exitcode, [len(node.sends()) for node in nodes]) == (0, [2, 2])


def test_a_full_node_fails_no_send(nodes, send):
    nodes[0].respond = lambda request: (507, json.dumps(FULL).encode())
    nodes[1].fail_once("/messages", nodes[0].respond)
    send(1)
    assert len(nodes[1].sends()) == 2


def test_an_item_that_meets_a_full_disk_is_retried_until_that_persists(nodes, patient, name, monkeypatch):
    queue = Queue(patient, "standard", name)
    nodes[0].respond = lambda request: (200, json.dumps({"messages": [FULL]}).encode())
    queue.fill([1])
    monkeypatch.setattr("laneway._transport._DISK_FULL_SECONDS", 0.1)
    nodes[1].respond = nodes[0].respond
    assert queue.submit(2).exception(WAIT).code == "storage_full"


def test_with_one_url_a_full_disk_is_raised_at_once(proxy, proxied, name):
    proxy.respond = lambda request: (507, json.dumps(FULL).encode())
    assert proxied.lane_queue(name).submit(1).exception(WAIT).status == 507
    assert len(proxy.requests) == 1


@each_kind
def test_a_delivery_that_a_silent_node_has_lost_comes_from_another(nodes, patient, kind, name, short_polls):
    queue, handled = Queue(patient, kind, name, attempts=1), []
    queue.fill([1])

    def lose_response(request):
        request.forward()
        nodes[0].thawed.wait()

    nodes[0].respond = lambda each: each.forward() if each.path == "/health" else lose_response(each)
    with queue.working(handled.append, lease_seconds=600):
        wait_until(lambda: handled and len(nodes[1].seen("/receive", "/pop")) > 1)
    [lost], [first, second, *_] = (node.seen("/receive", "/pop") for node in nodes)
    assert first.headers["x-laneway-lost-receives"] == lost.headers["x-laneway-receive-id"]
    assert "x-laneway-lost-receives" not in second.headers
    assert [message.data for message in handled] == [1]


def test_refusals_do_not_displace_a_lost_receive():
    receives, ids = Receives(), []
    for code, status in [("timeout", None), *[("connect", None), ("no_leader", 503)] * 10]:
        with suppress(laneway.UnavailableError), receives.attempt() as headers:
            ids.append(headers["x-laneway-receive-id"])
            raise laneway.UnavailableError("", code, status, True)
    assert headers["x-laneway-lost-receives"].split(",") == ids[:16:2]


def test_celery_does_not_reuse_a_connection_that_was_idle_for_long(nodes, site, monkeypatch):
    site.task("echo").delay(1)
    monkeypatch.setattr("laneway._transport.blocking.IDLE_SECONDS_MAX", 0)
    before = sum(node.connections for node in nodes)
    site.task("echo").delay(2)
    assert sum(node.connections for node in nodes) > before
