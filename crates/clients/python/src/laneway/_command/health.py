"""The worker command's probes. A thread of their own serves them, because a job may block the main loop."""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import socket
import threading
from collections.abc import Callable, Sequence
from http import HTTPStatus
from time import monotonic

from .._greenlets import own_running_loop
from .._worker import AsyncWorker
from .discovery import UsageError

_TICK_SECONDS = 0.25
_REQUEST_SECONDS_MAX = 2.0
_REQUEST_BYTES_MAX = 8 << 10
_CONNECTIONS_MAX = 64


class _PlainSocket(socket.socket):
    """Its connections are plain sockets too, even after a module has applied gevent's patches.

    Creating a gevent socket imports modules, which can deadlock the probes' thread during the patches.
    """

    def accept(self) -> tuple[socket.socket, object]:
        descriptor, address = self._accept()  # type: ignore[attr-defined]  # `accept` itself calls this.
        return _PlainSocket(fileno=descriptor), address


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
        listener = _PlainSocket(fileno=_listen(host, port).detach())
        loop, has_ended = asyncio.SelectorEventLoop(), threading.Event()
        closing: asyncio.Future[None] = loop.create_future()

        def run() -> None:
            with own_running_loop(), contextlib.closing(loop):
                loop.run_until_complete(self._serve_until(listener, closing))
            has_ended.set()

        def close() -> None:
            loop.call_soon_threadsafe(closing.set_result, None)
            has_ended.wait(_REQUEST_SECONDS_MAX)

        # A module cannot apply gevent's patches once `threading` knows of a second thread.
        _thread.start_new_thread(run, ())
        return close

    async def _serve_until(self, listener: socket.socket, closing: asyncio.Future[None]) -> None:
        server = await asyncio.start_server(self._serve, sock=listener, limit=_REQUEST_BYTES_MAX)
        await closing
        server.close()
        for writer in self._connections:
            writer.transport.abort()
        if others := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(others)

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
