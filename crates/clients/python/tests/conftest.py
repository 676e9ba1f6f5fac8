import atexit
import http.client
import json
import os
import socket
import sys
import threading
import time
import uuid
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import laneway
from laneway.testing import dev_broker, inline

WAIT = 60


def wait_until(condition):
    deadline = time.monotonic() + WAIT
    while not (value := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return value


def free_port():
    """An accepted connection keeps the system from assigning the port again. A server can still listen."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        atexit.register(server.accept()[0].close)
        return server.getsockname()[1]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    # Some tests log a lone surrogate, which pytest-xdist cannot send to its main process.
    report = yield
    report.sections = [
        (title, text.encode(errors="backslashreplace").decode()) for title, text in report.sections
    ]
    return report


@pytest.fixture(autouse=True)
def _no_settings_from_the_environment(monkeypatch):
    for name in os.environ.keys() - {"LANEWAY_BINARY"}:
        if name.startswith("LANEWAY_"):
            monkeypatch.delenv(name)


@pytest.fixture(scope="session")
def url():
    with dev_broker() as url:
        yield url


@pytest.fixture
def client(url):
    with laneway.Client(url) as client:
        yield client


@pytest.fixture
def short_polls(monkeypatch):
    """A worker that stops gives a new long poll a moment to respond."""
    monkeypatch.setattr("laneway._worker._POLL_SECONDS", 0)


@pytest.fixture
def name():
    return uuid.uuid4().hex


def forward(url, method, path, body=None, headers=None):
    with closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=WAIT)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()


@dataclass
class Request:
    url: str
    method: str
    path: str
    headers: dict
    body: bytes

    def forward(self):
        return forward(self.url, self.method, self.path, self.body, self.headers)

    @property
    def json(self):
        return json.loads(self.body or "{}")


class Proxy(ThreadingHTTPServer):
    """Records requests. `respond` gives each one's status and body, or `None` to drop the connection."""

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.target, self.url = target, f"http://127.0.0.1:{self.server_port}"
        self.requests, self.respond, self.response_headers = [], Request.forward, {}

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.01]).start()
        return self

    def __exit__(self, *error):
        self.shutdown()
        self.server_close()

    def handle_error(self, request, address):
        # A worker that stops does not wait for the response to its poll.
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, address)

    def fail_once(self, part, respond=lambda request: request.forward() and None):
        """By default, the broker applies the first request with `part` in it, and the response is lost."""

        def once(request):
            if part not in request.path + request.body.decode():
                return request.forward()
            self.respond = Request.forward
            return respond(request)

        self.respond = once


class ProxyHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = Request(self.server.target, self.command, self.path, dict(self.headers), body)
        self.server.requests.append(request)
        if response := self.server.respond(request):
            self.send_response(response[0])
            for header in {"Content-Length": len(response[1]), **self.server.response_headers}.items():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(response[1])

    do_POST = do_PUT = do_PATCH = do_DELETE = do_GET

    def log_message(self, *args):
        pass


@pytest.fixture
def proxy(url):
    with Proxy(url) as proxy:
        yield proxy


@pytest.fixture
def proxied(proxy):
    with laneway.Client(proxy.url) as client:
        yield client


@contextmanager
def running(worker):
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        yield worker
    finally:
        worker.stop()
        thread.join()


def working(queue, **options):
    """Runs the queue's jobs during a `with` block."""
    return running(queue.job_worker(**options))


def text_of(events):
    text = ""
    for event in events:
        text = "" if event.kind == "start" else text + (event.value if event.kind == "output" else "")
    return text


@pytest.fixture(params=["broker", "inline"])
def run(request, client, name):
    """Runs a function as a job, and returns its events."""

    def run(function, **options):
        queue = client.message_queue(name)
        job = queue.job(backoff=0, **options)(function)
        with inline(raise_errors=False) if request.param == "inline" else working(queue):
            events = list((handle := job.send()).follow())
            for at, event in list(enumerate(events))[-5:]:
                rest = [each for each in handle.follow(event.id) if each.kind in ("output", "end")]
                assert rest == [each for each in events[at + 1 :] if each.kind in ("output", "end")]
        return events

    return run


class Queue:
    """One interface for lane, FIFO and standard queues."""

    def __init__(self, client, kind, name, attempts=3):
        self.kind = kind
        if kind == "lane":
            self.api = client.lane_queue(name)
            self.api.create(retry_limit=attempts - 1, dedup_window=0)
        elif attempts is None:
            self.api = client.message_queue(name)
            self.api.create(fifo=kind == "fifo")
        else:
            self.api = client.message_queue(name)
            self.api.create(fifo=kind == "fifo", dead_letter_queue=f"{name}-dead", max_receives=attempts)

    def submit(self, data, lane="a", **options):
        key = {"lane": {"lane": lane}, "fifo": {"group": lane}, "standard": {}}[self.kind]
        return self.api.submit(data, **key, **options)

    def fill(self, values, lane="a"):
        for future in [self.submit(value, lane) for value in values]:
            future.result(WAIT)

    def working(self, handler, **options):
        group = {"group": "g"} if self.kind == "lane" else {}
        return running(self.api.worker(handler, **options, **group))

    def take(self, count):
        """Handles at least `count` messages, and returns all that were handled."""
        messages = []
        with self.working(messages.append):
            wait_until(lambda: len(messages) >= count)
        return messages

    def stored(self):
        info = self.api.info()
        return info["totals"]["total"] if self.kind == "lane" else info["approximate"]["visible"]


each_kind = pytest.mark.parametrize("kind", ["lane", "fifo", "standard"])
ordered_kinds = pytest.mark.parametrize("kind", ["lane", "fifo"])
