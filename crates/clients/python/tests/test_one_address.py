"""A client whose only address is that of a proxy."""

import json
import os
import re
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from celery_rig import Site
from conftest import WAIT, Queue, Request, wait_until
from test_failover import AVOID, PATIENT, Node

import laneway
from laneway._transport import nodes as _nodes
from laneway._transport import one_address as _one_address

CLUSTER = "x-laneway-cluster"
PAGES = [b"404 page not found", b'{"error": "Not Found"}', b'{"error": {"code": 404}}']


@pytest.fixture
def proxy(url):
    with Node(url) as node:
        yield node
        node.thawed.set()


def refusal(status, code):
    return status, json.dumps({"error": "refused", "code": code}).encode()


def reload(proxy):
    pages = iter(PAGES)
    proxy.respond = lambda request: (404, page) if (page := next(pages, None)) else request.forward()


@pytest.mark.parametrize("report", ["silent-node", "absent-node"])
def test_a_late_send_is_repeated_only_while_a_node_is_silent(proxy, name, report):
    proxy.response_headers = {CLUSTER: "1"}
    proxy.freeze(spared=["/livez"])
    with laneway.Client(proxy.url, **PATIENT) as client:
        sent = client.lane_queue(name).submit(1)
        wait_until(lambda: len(proxy.seen("/livez")) >= 3)
        assert len(proxy.sends()) == 1
        proxy.respond = Request.forward
        proxy.response_headers = {CLUSTER: report}
        sent.result(WAIT)


class AbsentNode:
    """A client's view of a cluster with an absent node, on a virtual clock."""

    def __init__(self, monkeypatch):
        self.now = 0
        monkeypatch.setattr(_one_address, "monotonic", lambda: self.now)
        self.nodes = _nodes.Nodes(["url"], set(), None)
        self.nodes.all[0].endpoint.is_cluster = True

    def moves(self, body, seconds, wait=0):
        """Whether a request is repeated before its response, which takes so long."""
        attempt = _nodes.Attempt(self.nodes.all[0], lambda: None, wait, ("/", body), self.now)
        attempt.node.attempts.add(attempt)
        end = self.now + seconds
        while self.now < end and not attempt.is_aborted:
            self.now = end if wait else min(self.now + 1 / 64, end)
            self.nodes.one_address.on_report("absent-node")
        self.nodes.end(attempt, _nodes.Health.UP)
        return attempt.is_aborted


def test_nine_attempts_at_a_frozen_node_take_under_three_seconds(monkeypatch):
    client = AbsentNode(monkeypatch)
    for body in range(20):
        started = client.now
        assert all(client.moves(body, 10) for _ in range(9))
        assert client.now - started < 2.6
        assert not any(client.moves(body, 0.01) for _ in range(5))


def test_a_slow_request_ends_and_the_next_is_not_repeated(monkeypatch):
    client = AbsentNode(monkeypatch)
    for _ in range(13):
        assert client.moves(b"slow", 5)
        assert client.moves(b"quick", 0.75)
        assert not client.moves(b"quick", 0)
    for body in (b"slow", b"next"):
        assert not client.moves(body, 5)
        assert not client.moves(b"quick", 0)


def test_a_slow_cluster_gets_two_repeats_for_each_response(monkeypatch):
    client, repeats = AbsentNode(monkeypatch), 0
    for body in range(100):
        # A write takes 2 s, however often it is repeated meanwhile.
        end = client.now + 2
        while client.moves(body, end - client.now):
            repeats += 1
    assert repeats < 250


@pytest.mark.parametrize(
    ("report", "ticks", "is_moved"),
    [("absent-node", [0.25, 0.5], True), ("1", [0.25, 0.5], False), ("absent-node", [0.5], False)],
)
def test_a_report_spares_the_probe_until_it_is_revoked_or_the_loop_stalls(
    monkeypatch, report, ticks, is_moved
):
    nodes = AbsentNode(monkeypatch).nodes
    address = nodes.one_address
    address._probe_if_due = lambda now: now
    address.watch(0)
    address.on_report("absent-node")
    address.on_report(report)
    attempt = _nodes.Attempt(nodes.all[0], lambda: None, 0, started=0)
    attempt.node.attempts.add(attempt)
    for now in ticks:
        address.watch(now)
    assert attempt.is_aborted == is_moved


def test_a_repeat_has_no_backoff(proxy, name, monkeypatch):
    monkeypatch.setattr("laneway._transport.backoff", lambda *_: 600)
    proxy.response_headers = {CLUSTER: "absent-node"}

    def respond(request):
        if 0 < len(proxy.sends()) < 4 and request.path != "/livez":
            return proxy.thawed.wait() and None
        return request.forward()

    proxy.respond = respond
    with laneway.Client(proxy.url, **PATIENT) as client:
        client.lane_queue(name).submit(1).result(WAIT)


def test_a_first_job_creates_its_queue_and_keeps_its_key_after_a_lost_response(proxy, proxied, name):
    proxy.fail_once("/messages", lambda _: (504, b""))
    proxied.message_queue(name).declare("job")(lambda: None).send()
    assert len({request.headers["Idempotency-Key"] for request in proxy.sends()}) == 1


def test_an_absent_node_moves_long_polls_only_after_one_has_hung(monkeypatch):
    client = AbsentNode(monkeypatch)
    moves = [client.moves(b"", seconds, wait=20) for seconds in (20, 21, 1, 20, 20)]
    assert moves == [False, True, True, True, False]


@pytest.mark.parametrize(
    ("response", "headers"),
    [(refusal(507, "storage_full"), {CLUSTER: "1"}), (refusal(503, "no_leader"), AVOID), ((503, b""), {})],
)
def test_a_node_that_cannot_serve_loses_its_connection(proxy, proxied, name, response, headers):
    proxy.response_headers = headers
    proxy.respond = lambda request: response if proxy.connections == 1 else request.forward()
    proxied.lane_queue(name).send(1)
    assert len(proxy.sends()) == 2


def test_sends_leave_the_frozen_first_address_of_a_name(url, proxy, name, monkeypatch):
    resolve = socket.getaddrinfo

    def both(host, port, *args, **options):
        ports = [proxy.server_port, second.server_port] if host == "localhost" else [port]
        return [found for each in ports for found in resolve("127.0.0.1", each, *args, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", both)
    monkeypatch.setattr("laneway._transport.blocking._RECONNECT_SECONDS", 600)
    with Node(url) as second, laneway.Client(f"localhost:{proxy.server_port}", **PATIENT) as client:
        proxy.response_headers = second.response_headers = {CLUSTER: "absent-node"}
        queue = client.lane_queue(name)
        queue.send(0)
        proxy.freeze()
        for number in range(10):
            queue.send(number)
        assert len({request.body for request in proxy.sends()}) < 6


def test_the_name_is_resolved_again_at_a_fenced_cluster(url, proxy, name, monkeypatch):
    resolve = socket.getaddrinfo

    def moving(host, port, *args, **options):
        if host == "localhost" and proxy.sends():
            port = int(url.rpartition(":")[2])
        return resolve("127.0.0.1", port, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", moving)
    proxy.respond = lambda _: refusal(503, "superseded")
    with laneway.Client(f"localhost:{proxy.server_port}") as client:
        client.lane_queue(name).send(1)
    assert len(proxy.sends()) == 1


@pytest.mark.usefixtures("short_polls")
def test_only_a_404_of_the_broker_is_final(proxy, proxied, name):
    reload(proxy)
    assert proxied.kv(name).incr("sum", 1, forever=True).value == 1
    with pytest.raises(laneway.NotFoundError):
        proxied.message_queue(name).send(1)
    queue = Queue(proxied, "standard", name)
    queue.fill([7])
    reload(proxy)
    assert queue.take(1)[0].data == 7


def replace_404(request):
    status, body = request.forward()
    return status, b"<html>" if status == 404 else body


def test_queues_are_created_behind_a_proxy_that_replaces_404s(proxy, proxied, name, tmp_path):
    proxy.respond = replace_404
    queue = proxied.message_queue(name)
    with pytest.raises(laneway.NotFoundError):
        queue.info()
    queue.create()
    queue.send(1)
    assert (
        proxied.message_queue(f"{name}-jobs").declare("job")(lambda: None).send().status()["state"] == "ready"
    )
    with Site(proxy.url, tmp_path) as site:
        site.task("echo").delay(1)
        assert site.counts()["visible"] == 1


@pytest.mark.parametrize("count", [1, 2, 3, 4])
@pytest.mark.parametrize(("path", "forward"), [("/", replace_404), ("/api/", Request.forward)])
def test_a_reload_is_not_taken_for_a_replaced_404(proxy, proxied, name, count, path, forward):
    pages = [(404, b"<html>")] * count
    proxy.respond = lambda each: pages.pop() if pages and each.path.startswith(path) else forward(each)
    assert proxied.kv(name).incr("sum", 1, forever=True).value == 1


def test_an_address_that_never_led_to_a_broker_ends_a_worker(proxy, proxied, name, monkeypatch):
    monkeypatch.setattr("laneway._transport.connections._MISROUTED_SECONDS_MAX", 0.1)
    proxy.respond = lambda _: (404, b"")
    with pytest.raises(laneway.NotFoundError):
        proxied.message_queue(name).work(print)


def test_celery_sends_and_stores_while_a_proxy_reloads(proxy, tmp_path):
    with Site(proxy.url, tmp_path) as site:
        reload(proxy)
        result = site.task("echo").delay(1)
        reload(proxy)
        site.app.backend.mark_as_done(result.id, "done")
        assert result.get(WAIT) == "done"


def test_waits_end_behind_a_proxy_that_ends_every_long_poll(proxy, proxied, name):
    def is_long(request):
        return bool(re.search('(waitTime=|"waitMs":)[1-9]', request.path + request.body.decode()))

    proxy.respond = lambda request: (504, b"") if is_long(request) else request.forward()
    with ThreadPoolExecutor() as pool:
        changes = pool.submit(proxied.kv(name).wait, {"k": 0})
        wait_until(lambda: sum(map(is_long, proxy.requests)) >= 2)
        proxied.kv(name).put("k", 7, forever=True)
        assert changes.result()["k"].value == 7
    handle = proxied.message_queue(name).job(name="never")(lambda job: 1).send()
    handle.cancel()
    with pytest.raises(laneway.JobError):
        handle.result(WAIT)


def test_the_ca_file_is_read_again(url, tmp_path, name):
    for folder in ("old", "new"):
        command = [os.environ.get("LANEWAY_BINARY") or "laneway", "init", tmp_path / folder]
        subprocess.run(command, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "new/node-1/tls.crt", tmp_path / "new/node-1/tls.key")
    proxy, ca_file = Node(url), tmp_path / "old/ca.crt"
    proxy.socket = tls.wrap_socket(proxy.socket, server_side=True)
    with proxy, laneway.Client(proxy.url.replace("http", "https"), ca_file=ca_file) as client:
        old = ca_file.read_text()
        ca_file.write_text("half a file")
        with pytest.raises(laneway.LanewayError) as raised:
            client.lane_queue(name).send(1)
        assert raised.value.code == "certificate"
        ca_file.write_text(old + (tmp_path / "new/ca.crt").read_text())
        client.lane_queue(name).send(1)
