"""A job that is sent over plain HTTP is the same as one that the library sends."""

import json
import os
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from conftest import forward
from test_manual import ROOT, reader  # noqa: F401

PAGE = ROOT / "docs/any-language.md"


class _LoginProxy(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200 if self.path == "/login" else 302)
        self.send_header("Location", "/login")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self) -> None:
        self.do_GET()


@contextmanager
def behind_a_login() -> Iterator[dict[str, str]]:
    """Yields the environment of a program whose requests are all redirected to a login page."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _LoginProxy) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            yield {**os.environ, "LANEWAY_URL": url, "LANEWAY_TOKEN": "dummy", "no_proxy": "*"}
        finally:
            server.shutdown()


def test_each_curl_command_fails_after_a_redirect() -> None:
    commands = re.findall(r"^curl .*", PAGE.read_text(), re.MULTILINE)
    with behind_a_login() as env:
        statuses = {subprocess.run(["sh", "-c", command], env=env).returncode for command in commands}
    assert statuses == {47}  # Too many redirects.


def test_the_page_does_what_it_shows_without_go(reader):  # noqa: F811
    reader.follow(PAGE.read_text().split("\n## A sender in Go\n")[0])


def test_a_worker_cannot_tell_the_senders_apart(url, client, name):
    def call(method, path, body=None):
        status, text = forward(url, method, f"/v1/queues/{path}", body and json.dumps(body, indent=2))
        assert status < 300, text
        return json.loads(text)

    def seen(queue):
        [message] = call("POST", f"{queue}/receive", {"waitTime": 20})["messages"]
        settings = call("GET", queue)
        del message["job"]["id"], settings["redrive"]["deadLetterQueue"]
        own = {"messageId", "receipt", "seq", "sentAt", "firstReceivedAt", "visibleAt"}
        own |= {"id", "name", "createdAt", "updatedAt", "approximate"}
        return {key: value for key, value in {**settings, **message}.items() if key not in own}

    arguments = {"url": "a b.png", "sizes": [1, 2.5]}
    resize = client.message_queue(name).declare("resize", max_attempts=3)(lambda url, sizes: None)
    resize.send(**arguments)
    call("POST", f"{name}-http/jobs", {"name": "resize", "arguments": arguments, "maxAttempts": 3})
    assert seen(f"{name}-http") == seen(name)
