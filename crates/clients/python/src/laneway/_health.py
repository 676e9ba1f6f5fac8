"""The worker command's probes. A thread of their own serves them, because a job may block the main loop."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from http import HTTPStatus
from time import monotonic

from ._discovery import UsageError
from ._threads import LoopThread
from ._worker import AsyncWorker

_TICK_SECONDS = 0.25
_REQUEST_SECONDS_MAX = 2.0
_REQUEST_BYTES_MAX = 8 << 10
_CONNECTIONS_MAX = 64


class Health:
    def __init__(self, lease_seconds: int) -> None:
        self._lease_seconds = lease_seconds
        self._workers: Sequence[AsyncWorker] = ()
        self._ticked_at = 0.0
        self._connections: list[asyncio.StreamWriter] = []

    async def watch(self, workers: Sequence[AsyncWorker]) -> None:
        """Runs in the workers' loop, to show that it turns."""
        while True:
            self._ticked_at, self._workers = monotonic(), workers
            await asyncio.sleep(_TICK_SECONDS)

    def _why_not_live(self) -> str | None:
        for worker in self._workers:
            if worker._dispatcher.is_hung:
                return f"every handler of {worker._source.queue!r} is past its timeout"
        timeouts = [each._dispatcher.longest_timeout for each in self._workers]
        seconds = monotonic() - self._ticked_at
        if timeouts and seconds > max(self._lease_seconds, *timeouts) + _TICK_SECONDS:
            return f"the event loop has been blocked for {seconds:.0f} s"
        return None

    def _why_not_ready(self) -> str | None:
        if not self._workers:
            return "loading the modules"
        if any(each._stopping.is_set() for each in self._workers):
            return "stopping"
        if not all(each._has_received for each in self._workers):
            return "waiting for the broker's first response"
        return None

    def serve(self, host: str | None, port: int) -> Callable[[], None]:
        """Returns what ends the server."""
        listener, thread = _listen(host, port), LoopThread()
        server = thread.run(asyncio.start_server(self._serve, sock=listener, limit=_REQUEST_BYTES_MAX))

        def close() -> None:
            thread.run(self._close(server))
            thread.close()

        return close

    async def _close(self, server: asyncio.Server) -> None:
        server.close()
        for writer in self._connections:
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # The oldest goes, so that idle connections cannot keep a probe out.
        if len(self._connections) >= _CONNECTIONS_MAX:
            self._connections.pop(0).transport.abort()
        self._connections.append(writer)
        try:
            head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), _REQUEST_SECONDS_MAX)
            writer.write(self._response(head))
        except (OSError, EOFError, asyncio.LimitOverrunError, asyncio.TimeoutError):
            pass
        finally:
            if writer in self._connections:
                self._connections.remove(writer)
            writer.close()

    def _response(self, head: bytes) -> bytes:
        method, _, rest = head.partition(b" ")
        path = rest.partition(b" ")[0].partition(b"?")[0]
        check = {b"/livez": self._why_not_live, b"/readyz": self._why_not_ready}.get(path)
        if not check or method not in (b"GET", b"HEAD"):
            status, text = HTTPStatus.NOT_FOUND, "use GET /livez or GET /readyz"
        elif problem := check():
            status, text = HTTPStatus.SERVICE_UNAVAILABLE, problem
        else:
            status, text = HTTPStatus.OK, "ok"
        body = f"{text}\n".encode()
        return (
            f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: text/plain; charset=utf-8\r\n"
            f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        ).encode() + (b"" if method == b"HEAD" else body)


def _listen(host: str | None, port: int) -> socket.socket:
    try:
        if not host and socket.has_dualstack_ipv6():
            return socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
        family = socket.AF_INET6 if ":" in (host or "") else socket.AF_INET
        return socket.create_server((host or "", port), family=family)
    except (OSError, TypeError, ValueError) as error:
        raise UsageError(f"cannot serve the probes on port {port}: {error}") from None
