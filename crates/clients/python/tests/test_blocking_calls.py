"""What holds for a blocking send or `result`, whichever thread makes its request."""

import multiprocessing
import signal
import socket
import subprocess
import sys
import threading
from functools import partial
from http.client import HTTPConnection

import aiohttp
import pytest
from conftest import WAIT, Queue, Request, each_kind, ordered_kinds, wait_until
from test_failover import PATIENT, KeepAliveHandler, Node, started

import laneway


class DroppingHandler(KeepAliveHandler):
    def parse_request(self):
        is_valid, self.close_connection = super().parse_request(), True
        return is_valid

    def send_response(self, status):
        self.close_connection = False
        super().send_response(status)


@pytest.fixture
def proxy(url):
    with Node(url) as node:
        node.RequestHandlerClass = DroppingHandler
        yield node
        node.thawed.set()


@pytest.fixture
def proxied(proxy, short_polls):
    with laneway.Client(proxy.url, **PATIENT) as client:
        yield client
        proxy.thawed.set()


def in_use(client, kind, name):
    """A queue and its `send`, which has sent 0."""
    queue = Queue(client, kind, name)
    send = partial(queue.api.send, **{"lane": {"lane": "a"}, "fifo": {"group": "a"}, "standard": {}}[kind])
    send(0)
    return queue, send


@pytest.fixture
def job(proxied, name):
    job = proxied.message_queue(name).job(name="job")(lambda job: 7)
    job.send()
    return job


@pytest.fixture
def interrupt(proxy):
    """Runs a signal handler during the next request, which never reaches the broker."""

    def respond(request):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        proxy.thawed.wait()

    def interrupt(handler):
        signal.signal(signal.SIGUSR1, handler)
        proxy.fail_once("/", respond)

    previous = signal.getsignal(signal.SIGUSR1)
    yield interrupt
    signal.signal(signal.SIGUSR1, previous)


@each_kind
def test_sends_of_many_threads_share_requests(proxy, proxied, kind, name):
    queue, send = in_use(proxied, kind, name)
    proxy.freeze()
    sends = [started(send, number) for number in range(40)]
    wait_until(lambda: proxied._backend()[1]._buffer._messages >= 39)
    proxy.thawed.set()
    assert len({each.result(WAIT).id for each in sends}) == 40
    assert len(proxy.sends()) <= 12
    assert queue.stored() == 41


@ordered_kinds
def test_no_send_overtakes_one_that_is_retried(proxy, proxied, kind, name):
    queue, send = in_use(proxied, kind, name)
    proxy.fail_once("/", lambda _: queue.submit(2) and (503, b""))
    send(1)
    queue.submit(3)
    send(4)
    assert [each.data for each in queue.take(5)] == [0, 1, 2, 3, 4]


@each_kind
def test_a_lost_response_stores_nothing_twice(proxy, proxied, kind, name):
    queue, send = in_use(proxied, kind, name)
    proxy.fail_once("/")
    send(1)
    assert (queue.stored(), len(proxy.sends())) == (2, 3)


def test_a_refusal_after_a_lost_response_leaves_the_outcome_unknown(proxy, job):
    responses = [(403, b""), None, (403, b"")]
    proxy.respond = lambda _: responses.pop(0)
    for kind in (laneway.AuthError, laneway.OutcomeUnknownError):
        with pytest.raises(kind):
            job.send()


def test_a_connection_that_was_closed_while_idle_is_not_used(proxy, proxied, name):
    sockets = []
    proxy.verify_request = lambda sock, _: sockets.append(sock) or True
    _, send = in_use(proxied, "standard", name)
    send(1)
    for sock in sockets:
        sock.shutdown(socket.SHUT_RDWR)
    proxied.kv(name).get("k")
    proxy.respond = lambda _: (403, b"")
    with pytest.raises(laneway.AuthError):
        send(2)


@ordered_kinds
def test_an_interrupted_send_goes_on_and_keeps_its_place(proxy, proxied, kind, name, interrupt):
    queue, send = in_use(proxied, kind, name)
    interrupt(signal.default_int_handler)
    with pytest.raises(KeyboardInterrupt):
        send(1)
    proxy.thawed.set()
    send(2)
    assert [each.data for each in queue.take(3)] == [0, 1, 2]


@pytest.mark.parametrize("closes", [False, True])
def test_a_signal_handler_can_send_or_close_during_a_send(proxy, proxied, client, name, interrupt, closes):
    _, send = in_use(proxied, "fifo", name)
    interrupt(lambda *_: proxy.thawed.set() or (proxied.close() if closes else send(2)))
    send(1)
    assert Queue(client, "fifo", name).stored() == (2 if closes else 3)


def test_a_wait_ends_with_an_alarm_its_timeout_or_its_client(proxy, proxied, job, interrupt):
    def alarm(text, *_):
        raise TimeoutError(text)

    handle = job.send()
    interrupt(partial(alarm, "the alarm"))
    with pytest.raises(TimeoutError, match="the alarm"):
        handle.result(WAIT)
    proxy.respond = lambda _: proxy.thawed.wait() and None
    with pytest.raises(TimeoutError, match="has not ended after 1 s"):
        handle.result(1)
    waiting = started(handle.result)
    wait_until(lambda: len(proxy.seen("waitTime=20")) == 2)
    proxied.close()
    assert waiting.exception(WAIT).code == "closed"


def test_a_futures_callback_cannot_send(proxy, proxied, job, name):
    errors = []
    proxy.freeze()
    sent = proxied.lane_queue(f"{name}-lanes").submit(1)
    sent.add_done_callback(lambda _: errors.append(pytest.raises(RuntimeError, job.send)))
    proxy.thawed.set()
    wait_until(lambda: errors)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_leaves_its_parents_connection_alone(proxy, job):
    job.send()
    child = multiprocessing.get_context("fork").Process(target=lambda: [job.send(), job.send()])
    before = proxy.connections
    child.start()
    child.join(WAIT)
    assert child.exitcode == 0 and proxy.connections > before
    job.send()


@pytest.mark.parametrize(
    "frame",
    [
        lambda body: b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body),
        lambda body: b"CONTENT-LENGTH:100000\r\n\r\n" + body.rjust(100_000),
        lambda body: b"Connection: close\r\n\r\n" + body,
    ],
    ids=["chunked", "long", "closed"],
)
def test_a_proxy_may_have_a_path_and_frame_responses_in_its_own_way(url, proxy, name, frame):
    class Handler(KeepAliveHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            proxy.requests.append(Request(url, "POST", self.path[len("/mq") :], dict(self.headers), body))
            framed = frame(proxy.requests[-1].forward()[1])
            self.close_connection = framed.startswith(b"Connection")
            self.wfile.write(b"HTTP/1.1 200 OK\r\n" + framed)

    proxy.RequestHandlerClass = Handler
    with laneway.Client(f"{proxy.url}/mq", **PATIENT) as client:
        assert len({client.lane_queue(name).send(n).id for n in range(3)}) == len(proxy.sends()) == 3
    for header in ("Host", "User-Agent", "Accept", "Content-Type"):
        assert len({each.headers[header] for each in proxy.sends()}) == 1


def test_instrumentation_of_aiohttp_sees_sends_and_waits(proxy, job, monkeypatch):
    seen, request = [], aiohttp.ClientSession._request

    def record(session, method, url, **options):
        seen.append(url.name)
        return request(session, method, url, **options)

    monkeypatch.setattr(aiohttp.ClientSession, "_request", record)
    handle = job.send()
    handle.cancel()
    with pytest.raises(laneway.JobError):
        handle.result()
    assert {"messages", handle.id} <= set(seen)


def test_greenlets_send_while_another_waits(url, name):
    program = f"""
from gevent import monkey; monkey.patch_all()
import gevent, laneway
job = laneway.Client({url!r}).message_queue({name!r}).job(name="job")(lambda job: 7)
waiting = gevent.spawn(job.send().result)
assert len(set(each.get().id for each in [gevent.spawn(job.send) for _ in range(20)])) == 20
assert not waiting.ready()
waiting.kill()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=WAIT)


def test_a_send_and_its_result_need_no_other_thread(proxied, job, monkeypatch):
    monkeypatch.setattr("laneway._transport.blocking.LATE_SECONDS", WAIT)
    handle, released = job.send(), threading.Event()
    handle.cancel()
    proxied._backend()[0].loop.call_soon_threadsafe(released.wait)
    try:
        assert started(job.send).result(WAIT).id != handle.id
        assert started(handle.result).exception(WAIT).state == "cancelled"
    finally:
        released.set()


def test_instrumentation_of_http_client_sees_a_request_that_skips_aiohttp(proxy, job, monkeypatch):
    seen, putrequest = [], HTTPConnection.putrequest

    def record(connection, method, url, **options):
        if connection.port == proxy.server_address[1]:
            seen.append(url.rpartition("/")[2])
        putrequest(connection, method, url, **options)

    monkeypatch.setattr("laneway._transport.blocking.LATE_SECONDS", WAIT)
    monkeypatch.setattr(HTTPConnection, "putrequest", record)
    # A call through the loop lets it finish with the fixture's send first.
    job.send().status()
    seen.clear()
    assert job.send().id != job.send().id
    assert seen == ["messages"] * 2
