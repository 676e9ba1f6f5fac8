"""A first attempt at a request, made on the caller's own thread.

Celery sends each task and stores each result in a blocking call. Handing that to the event loop takes several
times the CPU. Only a plain success counts here; the library's transport repeats everything else.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from time import monotonic
from typing import Any

from yarl import URL

from .. import _json
from .._transport import Node, Transport

# After a timeout, the next attempt must go to another node.
_AVOID_SECONDS = 30


class Shortcut:
    def __init__(self, transport: Transport) -> None:
        self._transport, self._lock = transport, threading.Lock()
        self._connection: tuple[Node, URL, HTTPConnection] | None = None

    def post(self, path: str, body: bytes, headers: Mapping[str, str]) -> Any:
        """`None` if there was no success, though the request may have been applied."""
        if not self._lock.acquire(blocking=False):
            return None
        node, response = self._transport.pick(), None
        try:
            response = self._exchange(node, path, body, headers)
        except TimeoutError:
            node.avoid_until = monotonic() + _AVOID_SECONDS
        except (HTTPException, OSError, ValueError):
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
        fields = {**self._transport.settings.headers, **headers}
        connection.request("POST", url.raw_path.rstrip("/") + path, body, fields)
        with connection.getresponse() as response:
            return _json.decode(response.read()) if response.status in (200, 201) else None

    def _connect(self, node: Node) -> tuple[URL, HTTPConnection]:
        if not self._connection or self._connection[0] is not node:
            self.close()
            url, settings = URL(node.url), self._transport.settings
            host, timeout = url.raw_host or "", settings.attempt_timeout
            connection = (
                HTTPSConnection(host, url.port, timeout=timeout, context=settings.tls or None)
                if url.scheme == "https"
                else HTTPConnection(host, url.port, timeout=timeout)
            )
            self._connection = node, url, connection
        return self._connection[1:]
