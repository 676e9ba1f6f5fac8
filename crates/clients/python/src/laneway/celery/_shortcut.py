"""A first attempt at a request, made on the caller's own thread.

Celery sends each task and stores each result in a blocking call. Handing that to the event loop takes about
six times the CPU. Only a plain success counts here; the library's transport repeats everything else.
"""

from __future__ import annotations

import re
import socket
import ssl
import threading
from collections.abc import Mapping
from time import monotonic
from typing import Any

from yarl import URL

from .. import _json
from .._transport import Node, Transport

_SUCCESS = re.compile(rb"HTTP/1\.1 20[01] .*?\r\ncontent-length: *(\d+)\r\n", re.DOTALL | re.IGNORECASE)
_READ_BYTES = 1 << 16
# After a timeout, the next attempt must go to another node.
_AVOID_SECONDS = 30


class Shortcut:
    def __init__(self, transport: Transport) -> None:
        self._transport, self._lock = transport, threading.Lock()
        self._connection: tuple[Node, URL, socket.socket] | None = None

    def post(self, path: str, body: bytes, headers: Mapping[str, str]) -> Any:
        """`None` if there was no success, though the request may have been applied."""
        if not self._lock.acquire(blocking=False):
            return None
        node, response = self._transport.pick(), None
        try:
            response = self._exchange(node, path, body, headers)
        except TimeoutError:
            node.avoid_until = monotonic() + _AVOID_SECONDS
        except (OSError, ValueError):
            pass
        finally:
            # Also after an exception of a signal handler, such as a soft time limit.
            if response is None:
                self.close()
            self._lock.release()
        return response

    def close(self) -> None:
        if self._connection:
            connection, self._connection = self._connection, None
            connection[2].close()

    def _exchange(self, node: Node, path: str, body: bytes, headers: Mapping[str, str]) -> Any:
        url, connection = self._connect(node)
        fields = {**self._transport.settings.headers, **headers, "Content-Length": len(body)}
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        start = f"POST {url.raw_path.rstrip('/')}{path} HTTP/1.1\r\nHost: {url.raw_authority}\r\n"
        connection.sendall(f"{start}{lines}\r\n".encode() + body)
        head, end, content = connection.recv(_READ_BYTES).partition(b"\r\n\r\n")
        if not end or not (found := _SUCCESS.match(head + end)):
            raise ValueError("no success")
        while len(content) < int(found[1]):
            if not (more := connection.recv(_READ_BYTES)):
                raise ValueError("the response is incomplete")
            content += more
        return _json.decode(content)

    def _connect(self, node: Node) -> tuple[URL, socket.socket]:
        if not self._connection or self._connection[0] is not node:
            self.close()
            url, settings = URL(node.url), self._transport.settings
            connection = socket.create_connection((url.raw_host, url.port or 0), settings.attempt_timeout)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if url.scheme == "https":
                tls = settings.tls or ssl.create_default_context()
                connection = tls.wrap_socket(connection, server_hostname=url.raw_host)
            self._connection = node, url, connection
        return self._connection[1:]
