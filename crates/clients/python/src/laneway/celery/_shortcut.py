"""First attempts at the requests that every task makes, on the caller's own thread.

Celery sends each task and stores each result in a blocking call. Handing that to the event loop takes twice
the CPU. Only a plain success counts here. The library's transport repeats the rest, and explains it.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import signal
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from time import monotonic
from typing import Any, cast

from yarl import URL

from .._connections import AVOID_HEADER, IDLE_SECONDS_MAX
from .._errors import UnavailableError
from .._nodes import LATE_SECONDS, Attempt, Health, Node, health_of
from .._signals import is_from_signal_handler
from .._transport import Settings, Transport

_CONNECTIONS_MAX = 16
# After a failure to connect, the event loop makes the node's requests for this long.
_RECONNECT_SECONDS = 10.0


@dataclass(slots=True)
class _Connection:
    node: Node
    http: HTTPConnection
    sock: socket.socket | None = None
    used_at: float = 0.0
    opened_at: float = field(default_factory=monotonic)

    @property
    def is_stale(self) -> bool:
        return (
            self.opened_at <= self.node.endpoint.renewed_at or monotonic() - self.used_at > IDLE_SECONDS_MAX
        )

    def abort(self) -> None:
        if self.sock:
            with contextlib.suppress(OSError):
                # A TLS socket's own method turns off encryption first, while another thread may be sending.
                socket.socket.shutdown(self.sock, socket.SHUT_RDWR)


class ShortcutTransport(Transport):
    def __init__(self, settings: Settings, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(settings)
        self._watching_loop = loop
        self._urls = {node: URL(node.url) for node in self.nodes.all}
        self._connect_at = dict.fromkeys(self.nodes.all, 0.0)
        # A caller takes one of these places, each of which may have an idle connection.
        self._places: list[_Connection | None] = [None] * _CONNECTIONS_MAX

    def post_here(
        self,
        path: str,
        body: bytes,
        headers: Mapping[str, str],
        wait: float = 0,
        seconds_max: float = math.inf,
    ) -> Any:
        """Blocks. Returns `None` if it sent nothing, and raises `UnavailableError` if the request failed."""
        try:
            connection = self._places.pop()
        except IndexError:
            return None
        node, kept = self.nodes.pick(), None
        try:
            if connection and (connection.node is not node or connection.is_stale):
                connection.http.close()
                connection = None
            if not connection and monotonic() < self._connect_at[node]:
                return None
            connection = connection or self._connection_to(node)
            response = self._post(connection, path, body, headers, wait, seconds_max)
            if response is not None and connection.http.sock:
                connection.used_at = monotonic()
                kept = connection
            return response
        finally:
            self._places.append(kept)
            # Also after an exception of a signal handler, such as a soft time limit.
            if connection and not kept:
                connection.http.close()

    async def close(self) -> None:
        places, self._places = self._places, []
        await super().close()
        for connection in filter(None, places):
            connection.http.close()

    def _post(
        self,
        connection: _Connection,
        path: str,
        body: bytes,
        headers: Mapping[str, str],
        wait: float,
        seconds_max: float,
    ) -> Any:
        node, http = connection.node, connection.http
        attempt = Attempt(node, connection.abort, is_poll=wait > 0)
        health: Health | None = None
        try:
            self.nodes.begin(attempt, self._watching_loop)
            if not connection.sock:
                http.connect()
                connection.sock = http.sock
            if attempt.is_aborted:
                return None
            http.sock.settimeout(min(self.settings.attempt_timeout + wait, seconds_max))
            target = self._urls[node].raw_path.rstrip("/") + path
            http.request("POST", target, body, {**self.settings.headers, **headers})
            with http.getresponse() as response:
                content = response.read()
            health = health_of(response.status, AVOID_HEADER in response.headers)
            if response.status not in (200, 201):
                text = f"{node.url} responded with status {response.status}"
                raise UnavailableError(text, "connection", None, True)
            node.endpoint.on_broker_response(cast("Mapping[str, str]", response.headers))
            return json.loads(content)
        except (HTTPException, OSError, ValueError) as error:
            # A program's alarm may raise `TimeoutError` too.
            if is_from_signal_handler(error, signal.valid_signals()):
                raise
            if not connection.sock:
                self._connect_at[node] = monotonic() + _RECONNECT_SECONDS
                return None
            if isinstance(error, TimeoutError):
                health = Health.UNREACHABLE
                raise UnavailableError(f"{node.url} did not respond in time", "timeout", None, True) from None
            health = Health.FAILING
            raise UnavailableError(f"no valid response from {node.url}", "connection", None, True) from None
        finally:
            self.nodes.end(attempt, health)

    def _connection_to(self, node: Node) -> _Connection:
        url = self._urls[node]
        host = url.raw_host or ""
        # Connecting cannot be aborted, so a node that is slow at it is left to the event loop.
        if url.scheme == "https":
            tls = self.settings.trust.context
            return _Connection(node, HTTPSConnection(host, url.port, timeout=LATE_SECONDS, context=tls))
        return _Connection(node, HTTPConnection(host, url.port, timeout=LATE_SECONDS))
