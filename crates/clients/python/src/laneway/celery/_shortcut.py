"""First attempts at the requests that every task makes, on plain sockets.

They take a sixth of the CPU of a blocking call through aiohttp, and a third of `http.client`'s. Only a
success with a `Content-Length` is understood here. The library's transport repeats the rest, and explains it.
"""

from __future__ import annotations

import asyncio
import json
import re
import socket
import ssl
from collections.abc import Mapping
from time import monotonic
from typing import Any

from yarl import URL

from .._errors import UnavailableError
from .._transport import Node, Settings, Transport

_CONNECTIONS_MAX = 16
_READ_BYTES = 65_536
# After a timeout, the next attempt must go to another node.
_AVOID_SECONDS = 30
_SUCCESS = re.compile(rb"http/1\.\d 20[01] ")
_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)")


class ShortcutTransport(Transport):
    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._urls = {node: URL(node.url) for node in self.nodes}
        has_tls = any(url.scheme == "https" for url in self._urls.values())
        self._tls = settings.tls or (ssl.create_default_context() if has_tls else None)
        self._has_shortcut = True
        # A caller takes one of these places, each of which may have an idle connection.
        self._sockets: list[tuple[Node, socket.socket] | None] = [None] * _CONNECTIONS_MAX
        self._streams: dict[Node, list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]
        self._streams = {node: [] for node in self.nodes}

    def post_here(self, path: str, body: bytes, headers: Mapping[str, str], wait: float = 0) -> Any:
        """Blocks. Returns `None` if it made no attempt, and raises `UnavailableError` if that failed."""
        if not self._has_shortcut:
            return None
        try:
            idle = self._sockets.pop()
        except IndexError:
            return None
        node, connection, kept = self.pick(), idle and idle[1], None
        try:
            if connection and idle != (node, connection):
                connection.close()
                connection = None
            connection = connection or self._connect(node)
            connection.settimeout(self.settings.attempt_timeout + wait)
            connection.sendall(self._encode(node, path, body, headers))
            data = _receive(connection)
            while b"\r\n\r\n" not in data and len(data) < _READ_BYTES:
                data += _receive(connection)
            head, _, data = data.partition(b"\r\n\r\n")
            length, stays_open = self._parse(head)
            while len(data) < length:
                data += _receive(connection)
            kept = (node, connection) if stays_open else None
            return json.loads(data)
        except (OSError, ValueError) as error:
            raise _failed(node, isinstance(error, TimeoutError)) from None
        finally:
            # Also after an exception of a signal handler, such as a soft time limit.
            if connection and not kept:
                connection.close()
            self._sockets.append(kept)

    async def request(self, method: str, path: str, body: bytes | None = None, **options: Any) -> Any:
        if self._has_shortcut and body and path.endswith(("/receive", "/ack")):
            node, seconds = self.pick(), options.get("seconds") or self.settings.timeout
            deadline, headers = monotonic() + seconds * 0.9, options.get("headers") or {}
            try:
                return await self._post(node, self._encode(node, path, body, headers), seconds)
            except (OSError, ValueError, EOFError, asyncio.LimitOverrunError, asyncio.TimeoutError) as error:
                if isinstance(error, asyncio.TimeoutError) or monotonic() >= deadline:
                    raise _failed(node, is_timeout=True) from None
        return await super().request(method, path, body, **options)

    async def _post(self, node: Node, request: bytes, seconds: float) -> Any:
        idle, url, is_kept = self._streams[node], self._urls[node], False
        if not idle:
            tls = self._tls if url.scheme == "https" else None
            connecting = asyncio.open_connection(url.raw_host, url.port, ssl=tls)
            idle.append(await asyncio.wait_for(connecting, min(seconds, self.settings.timeout)))
        reader, writer = idle.pop()
        timer = asyncio.get_running_loop().call_later(seconds, writer.transport.abort)
        try:
            writer.write(request)
            length, stays_open = self._parse(await reader.readuntil(b"\r\n\r\n"))
            response = json.loads(await reader.readexactly(length))
            is_kept = stays_open and len(idle) < _CONNECTIONS_MAX
            return response
        finally:
            timer.cancel()
            if is_kept:
                idle.append((reader, writer))
            else:
                writer.transport.abort()

    async def close(self) -> None:
        self._has_shortcut = False
        await super().close()
        for _, connection in filter(None, self._sockets):
            connection.close()
        for idle in self._streams.values():
            for _, writer in idle:
                writer.transport.abort()

    def _connect(self, node: Node) -> socket.socket:
        url = self._urls[node]
        connection = socket.create_connection((url.raw_host, url.port or 0), self.settings.attempt_timeout)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        if self._tls and url.scheme == "https":
            return self._tls.wrap_socket(connection, server_hostname=url.raw_host)
        return connection

    def _encode(self, node: Node, path: str, body: bytes, headers: Mapping[str, str]) -> bytes:
        url = self._urls[node]
        fields = {"Host": url.raw_authority, "Content-Length": len(body), **self.settings.headers, **headers}
        lines = "".join([f"{name}: {value}\r\n" for name, value in fields.items()])
        return f"POST {url.raw_path.rstrip('/')}{path} HTTP/1.1\r\n{lines}\r\n".encode() + body

    def _parse(self, head: bytes | bytearray) -> tuple[int, bool]:
        """The length of a successful response's body, and whether the connection stays open."""
        if not _SUCCESS.match(head := head.lower()):
            raise ValueError("no success")
        if not (length := _LENGTH.search(head)):
            # Behind a proxy that sends chunks, every request would go twice.
            self._has_shortcut = False
            raise ValueError("no length")
        stays_open = head.startswith(b"http/1.1") and b"\r\nconnection: close" not in head
        return int(length[1]), stays_open and self._has_shortcut


def _receive(connection: socket.socket) -> bytearray:
    if not (data := connection.recv(_READ_BYTES)):
        raise ConnectionError
    return bytearray(data)


def _failed(node: Node, is_timeout: bool) -> UnavailableError:
    if not is_timeout:
        return UnavailableError(f"no valid response from {node.url}", "connection", None, True)
    node.avoid_until = monotonic() + _AVOID_SECONDS
    return UnavailableError(f"{node.url} did not respond in time", "timeout", None, True)
