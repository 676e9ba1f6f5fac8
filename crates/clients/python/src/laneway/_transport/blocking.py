"""First attempts at a blocking call's request, on the caller's own thread.

Handing a request to the event loop and aiohttp takes several times the CPU. The loop still watches the nodes,
makes every retry, and explains a failure to connect. A connection takes its IP address and TLS context from
the loop's last request, so both trust the same servers, and no caller waits for a resolver without a timeout.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import selectors
import signal
import socket
import ssl
from collections.abc import Mapping
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from time import monotonic
from types import SimpleNamespace
from typing import Any, cast

import aiohttp
from yarl import URL

from .. import _json, _uwsgi
from .._errors import UnavailableError
from .._signals import is_from_signal_handler
from . import Response, Settings, Transport, error_of, is_404_page
from .connections import AVOID_HEADER, IDLE_SECONDS_MAX, Route
from .nodes import LATE_SECONDS, Attempt, Health, Node, health_of

_CONNECTIONS_MAX = 16
# After a failure, the event loop makes the node's requests for this long. Only it tries every address of a
# name whose first one accepts connections.
_RECONNECT_SECONDS = 10.0


def _connect(route: Route, url: URL) -> HTTPConnection:
    host, tls = url.raw_host or "", route.tls
    # A context from before gevent's patches cannot wrap its sockets.
    if url.scheme == "https" and not isinstance(tls, ssl.SSLContext):
        raise ConnectionError("only the event loop can use this TLS context")
    http = HTTPSConnection(host, url.port, context=tls) if tls else HTTPConnection(host, url.port)
    sock = socket.socket(route.family)
    try:
        # Connecting cannot be aborted, so a node that is slow at it is left to the event loop.
        sock.settimeout(LATE_SECONDS)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.connect(route.address)
        http.sock = tls.wrap_socket(sock, server_hostname=host.rstrip(".")) if tls else sock
    except BaseException:
        sock.close()
        raise
    return http


class _Connection:
    def __init__(self, node: Node, route: Route, settings: Settings) -> None:
        self.node, self._opened_at = node, monotonic()
        url = URL(node.url)
        self._http = _connect(route, url)
        self.sock: socket.socket = self._http.sock
        self._reader = self.sock.makefile("rb")
        self._selector = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        self._selector.register(self.sock, selectors.EVENT_READ)
        self._prefix = url.raw_path.rstrip("/")
        # A proxy's rules must see the same headers as from aiohttp.
        common = {"Host": url.raw_authority, "Accept": "*/*", "User-Agent": aiohttp.http.SERVER_SOFTWARE}
        if url.is_default_port():
            common["Host"] = common["Host"].removesuffix(f":{url.port}")
        self._headers = common | settings.headers
        self._header_lines = _lines(self._headers)
        # `None` unless it can take another request.
        self.idle_since: float | None = None

    @property
    def is_stale(self) -> bool:
        return (
            self._opened_at <= self.node.endpoint.renewed_at
            or monotonic() - (self.idle_since or 0) > IDLE_SECONDS_MAX
            # The other end has closed it.
            or bool(self._selector.select(0))
        )

    def round_trip(self, path: str, body: bytes, headers: Mapping[str, str]) -> Response:
        self.idle_since = None
        deadline = monotonic() + (self.sock.gettimeout() or 0)
        method, length = ("POST", f"Content-Length: {len(body)}\r\n") if body else ("GET", "")
        if _is_instrumented():
            self._http.request(method, self._prefix + path, body or None, {**self._headers, **headers})
            return self._read(self._http.getresponse(), deadline)
        head = f"{method} {self._prefix}{path} HTTP/1.1\r\n{self._header_lines}{_lines(headers)}{length}\r\n"
        self.sock.sendall(head.encode() + body)
        # `http.client` parses headers slowly, so it gets all but a success that has arrived in one piece.
        start, separator, content = (data := self._reader.peek()).partition(b"\r\n\r\n")
        if separator and (found := _parse_success(start, len(content))):
            self._reader.read(len(data))
            self.idle_since = monotonic()
            return Response(*found, content)
        # The response closes its reader.
        reader, self._reader = self._reader, self.sock.makefile("rb")
        return self._read(HTTPResponse(cast(Any, SimpleNamespace(makefile=lambda _: reader))), deadline)

    def _read(self, response: HTTPResponse, deadline: float) -> Response:
        with response:
            response.begin()
            # `http.client` skips no interim response but 100. Without its headers, `begin` reads the next.
            while response.status < 200:
                if (seconds := deadline - monotonic()) <= 0:
                    raise TimeoutError
                self.sock.settimeout(seconds)
                response.headers = cast(Any, None)
                response.begin()
            content = response.read()
        self.idle_since = None if response.will_close else monotonic()
        return Response(response.status, cast("Mapping[str, str]", response.headers), content)

    def close(self) -> None:
        self._reader.close()
        self.sock.close()

    def abort(self) -> None:
        with contextlib.suppress(OSError):
            # A TLS socket's own method turns off encryption first, while another thread may be sending.
            socket.socket.shutdown(self.sock, socket.SHUT_RDWR)


class BlockingTransport(Transport):
    def __init__(self, settings: Settings, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(settings)
        self.loop = loop
        self._connect_at: dict[Node, float] = {}
        # A caller takes one of these places, each of which may have an idle connection.
        self._places: list[_Connection | None] = [None] * _CONNECTIONS_MAX
        self._busy: set[_Connection] = set()

    def can_skip_loop(self, node: Node) -> bool:
        """Whether a program can tell `request_here` from `request` only by its speed."""
        return (
            # Otherwise it may be down, and the loop is better at finding that out.
            node.responded_at > max(node.demoted_at, monotonic() - IDLE_SECONDS_MAX)
            and not self.stand_in
            and asyncio._get_running_loop() is not self.loop
            and not _uwsgi.is_master_without_threads()
            # gevent's sockets belong to one thread.
            and socket.socket.__module__ == "socket"
            # Tracing and mocking libraries replace these.
            and _is_original(aiohttp.ClientSession.__init__)
            and _is_original(aiohttp.ClientSession._request)
        )

    def request_here(
        self,
        path: str,
        body: bytes,
        headers: Mapping[str, str],
        wait: float = 0,
        seconds_max: float = math.inf,
        node: Node | None = None,
    ) -> Any:
        """Makes a GET, or a POST with a body that is safe to repeat. `None` if nothing was applied."""
        try:
            connection = self._places.pop()
        except IndexError:
            return None
        node = node or self.nodes.pick()
        attempt = Attempt(
            node, lambda: connection.abort() if connection else None, wait, (path, body or None)
        )
        seconds = min(self.settings.attempt_timeout + wait, seconds_max)
        health: Health | None = None
        try:
            self.nodes.begin(attempt, self.loop)
            if connection and (connection.node is not node or connection.is_stale):
                connection.close()
                connection = None
            if not connection:
                route = self._pools.route(node.endpoint)
                if not route or monotonic() < self._connect_at.get(node, 0):
                    return None
                connection = _Connection(node, route, self.settings)
            self._busy.add(connection)
            if attempt.is_aborted or self.is_closed:
                return None
            if connection.sock.gettimeout() != seconds:
                connection.sock.settimeout(seconds)
            response = connection.round_trip(path, body, headers)
            self._unreachable.clear()
            health = health_of(response.status, AVOID_HEADER in response.headers)
            if 200 <= response.status < 300:
                node.endpoint.on_broker_response(response.headers)
                return _json.decode(response.content)
            if is_404_page(response):
                return None
            error = error_of(node, response, is_final=False)
        except (HTTPException, OSError, ValueError) as cause:
            # A program's alarm may raise `TimeoutError` too.
            if is_from_signal_handler(cause, signal.valid_signals()):
                raise
            if not connection:
                self._connect_at[node] = monotonic() + _RECONNECT_SECONDS
                return None
            if self.is_closed or (isinstance(cause, TimeoutError) and seconds <= wait):
                raise UnavailableError(f"{node.url} did not respond in time", "timeout", None, True) from None
            error, health = self._no_response(node, cause, seconds)
        finally:
            if health not in (None, Health.UP):
                self._connect_at[node] = monotonic() + _RECONNECT_SECONDS
            self.nodes.end(attempt, health)
            self._release(connection)
        raise self._on_error(error, attempt, path)

    def _release(self, connection: _Connection | None) -> None:
        if connection:
            self._busy.discard(connection)
            if connection.idle_since is None or self.is_closed:
                connection.close()
                connection = None
        self._places.append(connection)

    async def close(self) -> None:
        self.is_closed = True
        places, self._places = self._places, []
        for connection in filter(None, places):
            connection.close()
        for connection in self._busy.copy():
            connection.abort()
        await super().close()


@functools.lru_cache(maxsize=16)
def _parse_success(head: bytes, length: int) -> tuple[int, Mapping[str, str]] | None:
    """The status and headers, if the body has this length and the connection stays open."""
    first, *lines = head.decode("latin-1").lower().split("\r\n")
    headers = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
    is_plain = headers.get("content-length") == str(length) and "close" not in headers.get("connection", "")
    return (int(first[9:12]), headers) if is_plain and first.startswith("http/1.1 20") else None


def _lines(headers: Mapping[str, str]) -> str:
    return "".join([f"{name}: {value}\r\n" for name, value in headers.items()])


def _is_instrumented() -> bool:
    """Whether a tracing library has replaced a method of `http.client`, and so must see each request."""
    methods = HTTPConnection.request, HTTPConnection.putrequest, HTTPConnection.getresponse
    return not all(_is_original(each, "http.client") for each in methods)


def _is_original(method: object, module: str = "aiohttp.client") -> bool:
    return method.__module__ == module and not hasattr(method, "__wrapped__")
