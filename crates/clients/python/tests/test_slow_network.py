"""Interim responses of a proxy, and a resolver that hangs."""

import asyncio
import socket
import subprocess
import sys
import threading
from http.client import HTTPConnection

import pytest
from celery_rig import Site
from conftest import WAIT
from kombu.exceptions import OperationalError
from test_failover import PATIENT, KeepAliveHandler, Node, started

import laneway
from laneway._transport import blocking as _blocking
from laneway.celery._session import Session

HINTS = b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n"


class HintingHandler(KeepAliveHandler):
    def parse_request(self):
        is_valid = super().parse_request()
        self.wfile.write(self.server.interim)
        return is_valid


@pytest.fixture
def proxy(url, monkeypatch):
    monkeypatch.setattr(_blocking, "LATE_SECONDS", WAIT)
    with Node(url) as node:
        node.RequestHandlerClass, node.interim = HintingHandler, b""
        yield node
        node.thawed.set()


@pytest.fixture
def direct(monkeypatch):
    """The connection of each request that a caller's thread has made."""
    used, round_trip = [], _blocking._Connection.round_trip
    monkeypatch.setattr(
        _blocking._Connection, "round_trip", lambda *args: used.append(args[0]) or round_trip(*args)
    )
    return used


@pytest.mark.parametrize("is_instrumented", [False, True])
@pytest.mark.parametrize(
    "interim",
    [b"", HINTS, b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 102 Processing\r\n\r\n" + HINTS * 2],
    ids=["none", "one", "several"],
)
def test_each_send_gets_its_own_id_over_one_connection(
    proxy, client, name, direct, monkeypatch, interim, is_instrumented
):
    if is_instrumented:
        putrequest = HTTPConnection.putrequest
        monkeypatch.setattr(HTTPConnection, "putrequest", lambda *args, **more: putrequest(*args, **more))
    client.message_queue(name).create()
    proxy.interim = interim
    with laneway.Client(proxy.url, **PATIENT) as proxied:
        queue = proxied.message_queue(name)
        queue.send("first")
        # A call through the loop lets it finish with that send.
        queue.info()
        ids = [queue.send(number).id for number in range(5)]
    assert [client.find_message(id)["body"] for id in ids] == list("01234")
    assert (len(proxy.sends()), len(direct), len(set(direct))) == (6, 5, 1)


def test_celery_and_probes_skip_interim_responses(proxy, tmp_path, direct):
    proxy.interim = HINTS
    with Site(proxy.url, tmp_path) as site:
        for _ in range(3):
            site.task("echo").delay(1)
    assert len(proxy.sends()) == 3 and direct

    async def probe():
        async with laneway.AsyncClient(proxy.url) as client:
            return await client._transport._probe(client._transport.nodes.pick())

    assert asyncio.run(probe()).name == "UP"


def test_endless_interim_responses_do_not_extend_a_timeout(proxy, name):
    class Endless(KeepAliveHandler):
        def do_GET(self):
            if "waitTime" not in self.path:
                return super().do_GET()
            while not proxy.thawed.wait(0.05):
                self.wfile.write(b"HTTP/1.1 102 Processing\r\n\r\n")

    proxy.RequestHandlerClass = Endless
    with laneway.Client(proxy.url, **PATIENT) as client:
        handle = client.message_queue(name).job(name="job")(lambda job: 7).send()
        assert "has not ended after 1 s" in str(started(handle.result, 1).exception(WAIT))


@pytest.mark.parametrize("sender", ["library", "celery"])
def test_a_send_does_not_wait_for_a_resolver_that_hangs(proxy, name, tmp_path, monkeypatch, sender):
    hangs, released, resolve = threading.Event(), threading.Event(), socket.getaddrinfo

    def getaddrinfo(host, *args, **options):
        if host == "broker.test" and hangs.is_set():
            released.wait()
        return resolve("127.0.0.1" if host == "broker.test" else host, *args, **options)

    def check(send, settings):
        try:
            send(1)
            proxy.response_headers = {"Connection": "close"}
            send(2), send(3)
            hangs.set()
            # The address that it knows still works.
            started(send, 4).result(WAIT)
            settings.timeout = settings.attempt_timeout = settings.delivery_timeout = 0.2
            # These make the client resolve the name again.
            proxy.respond = lambda _: (503, b"")
            assert isinstance(started(send, 5).exception(WAIT), (laneway.LanewayError, OperationalError))
        finally:
            released.set()

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    url = proxy.url.replace("127.0.0.1", "broker.test")
    if sender == "library":
        with laneway.Client(url, **PATIENT) as client:
            check(client.lane_queue(name).send, client._settings)
    else:
        with Site(url, tmp_path, broker_transport_options=PATIENT) as site:
            session = Session.of(site.app.connection().transport.address)
            check(site.task("echo").delay, session.transport.settings)


AFTER_MAIN = """
import socket, sys, threading
import laneway

resolve = socket.getaddrinfo
def getaddrinfo(host, *args, **options):
    if host == "hangs.test":
        threading.Event().wait()
    return resolve("127.0.0.1", *args, **options)
socket.getaddrinfo = getaddrinfo

working = laneway.Client(sys.argv[1].replace("127.0.0.1", "broker.test"))
hanging = laneway.Client("hangs.test:1", timeout=0.2, delivery_timeout=0.2)
working._backend(), hanging._backend()

def send():
    threading.main_thread().join()
    working.lane_queue(sys.argv[2]).send(1)
    try:
        hanging.lane_queue("q").send(1)
    except laneway.UnavailableError:
        print("timed out")

threading.Thread(target=send).start()
"""


def test_the_timeout_holds_once_the_main_thread_has_ended(url, name):
    command = [sys.executable, "-c", AFTER_MAIN, url, name]
    assert subprocess.check_output(command, timeout=WAIT) == b"timed out\n"
