"""The connections to one address. A balancer or a DNS name can lead each new one to another node."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import socket
import ssl
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path
from time import monotonic
from typing import Any, NamedTuple
from weakref import WeakSet

import aiohttp

AVOID_HEADER = "x-laneway-avoid"
CLUSTER_HEADER = "x-laneway-cluster"
# A balancer may have dropped a connection that was idle for longer, without telling either end.
IDLE_SECONDS_MAX = 15.0
# Shorter than a worker's poll, which would otherwise take turns on two connections and keep both for ever.
_POOLED_SECONDS_MAX = 8.0
# asyncio allocates 256 KiB for each read of a socket, for which glibc maps and unmaps memory every time.
_READ_BYTES = 64 << 10
# The attribute that marks the cancellation of a request of which nothing was sent.
WHILE_CONNECTING = "laneway_while_connecting"

# These limit the handshakes while requests fail, and while a node only asks to be avoided, as for a low disk.
_RENEWAL_SECONDS = 0.5
_ADVISED_RENEWAL_SECONDS = 10.0
# An address at which no broker has responded yet counts as wrong after this time.
_MISROUTED_SECONDS_MAX = 10.0


class Trust:
    """The CA file. Without one, `context` is `None` and aiohttp's own applies, with the system's CAs."""

    def __init__(self, path: str | os.PathLike[str] | None) -> None:
        # A pipe can be read only once.
        self._path = Path(os.fsdecode(path)).absolute() if path and os.path.isfile(path) else None
        self._pem = self._path.read_bytes() if self._path else b""
        self.context = ssl.create_default_context(cafile=path) if path else None

    def reload(self) -> None:
        # A file that is being replaced may be missing or incomplete.
        with contextlib.suppress(OSError):
            if self._path and (pem := self._path.read_bytes()) != self._pem:
                self.context = ssl.create_default_context(cafile=self._path)
                self._pem = pem


class Endpoint:
    """What responses have shown of one address. Any thread may use it."""

    def __init__(self) -> None:
        # `None` until a broker has responded.
        self.is_cluster: bool | None = None
        # Since when only something other than a broker has responded.
        self.misrouted_since: float | None = None
        # A connection is not reused once this has changed.
        self.renewed_at = -math.inf

    def renew(self, interval: float = _RENEWAL_SECONDS) -> None:
        """Later requests resolve the name and connect again. Those in flight go on."""
        if monotonic() - self.renewed_at >= interval:
            self.renewed_at = monotonic()

    def on_broker_response(self, headers: Mapping[str, str], code: str = "") -> None:
        self.is_cluster = CLUSTER_HEADER in headers
        self.misrouted_since = None
        if code in ("standby", "superseded") or (code == "storage_full" and self.is_cluster):
            self.renew()
        # A node that closes its own connections spares those to the better nodes.
        elif AVOID_HEADER in headers and headers.get("connection") != "close":
            self.renew(_ADVISED_RENEWAL_SECONDS)

    def on_misrouted(self) -> bool:
        """Returns whether a retry may reach a broker."""
        self.renew()
        since = self.misrouted_since or monotonic()
        self.misrouted_since = since
        return self.is_cluster is not None or monotonic() - since < _MISROUTED_SECONDS_MAX


class _Resolver(aiohttp.ThreadedResolver):
    async def resolve(self, host: str, port: int = 0, family: Any = socket.AF_INET) -> Any:
        # Executors refuse work once the main thread has ended, as in an `atexit` function.
        if threading.main_thread().is_alive():
            with contextlib.suppress(RuntimeError):
                return await super().resolve(host, port, family)
        found = await asyncio.wrap_future(_look_up(host, port, family))
        return [
            {"hostname": host, "host": address[0], "port": port, "family": kind, "proto": proto, "flags": 0}
            for kind, _, proto, _, address in found
        ]


def _look_up(host: str, port: int, family: int) -> Future[Any]:
    """Resolves a name in a thread of its own, so that the event loop can still time the request out."""
    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(socket.getaddrinfo(host, port, family, socket.SOCK_STREAM))
        except Exception as error:
            future.set_exception(error)

    try:
        threading.Thread(target=run, name="laneway-resolver", daemon=True).start()
    except RuntimeError:
        # Python 3.12 starts no thread at exit.
        run()
    return future


class Route(NamedTuple):
    """Where a request of aiohttp went, and the context that verified the server."""

    family: socket.AddressFamily
    address: Any
    tls: ssl.SSLContext | None
    used_at: float


class _Connector(aiohttp.TCPConnector):
    route: Route | None = None

    async def connect(self, *args: Any, **options: Any) -> aiohttp.connector.Connection:
        try:
            connection = await super().connect(*args, **options)
        except asyncio.CancelledError as error:
            setattr(error, WHILE_CONNECTING, True)
            raise
        if transport := connection.transport:
            if hasattr(transport, "max_size"):
                transport.max_size = _READ_BYTES
            info = transport.get_extra_info
            if (sock := info("socket")) and (address := info("peername")):
                self.route = Route(sock.family, address, info("sslcontext"), monotonic())
        return connection


@dataclass(slots=True, eq=False)
class Pool:
    session: aiohttp.ClientSession
    tls: ssl.SSLContext | None
    renewed_at: float
    # Its requests, and one more until it is replaced.
    users: int = 1


class Pools:
    """An aiohttp session for each address. One that was replaced closes with its last request."""

    def __init__(self, trust: Trust, headers: Mapping[str, str]) -> None:
        self._trust, self._headers = trust, headers
        self._current: dict[Endpoint, Pool] = {}
        self._open: set[Pool] = set()
        self._closing: set[asyncio.Task[None]] = set()
        # A session that closes does not wake the readers of its responses.
        self.streams: WeakSet[aiohttp.ClientResponse] = WeakSet()

    def acquire(self, endpoint: Endpoint) -> Pool:
        pool = self._current.get(endpoint)
        if not pool or self._is_outdated(pool, endpoint):
            if pool:
                self.release(pool)
            self._trust.reload()
            pool = Pool(self._new_session(), self._trust.context, endpoint.renewed_at)
            self._current[endpoint] = pool
            self._open.add(pool)
        pool.users += 1
        return pool

    def route(self, endpoint: Endpoint) -> Route | None:
        """That of a recent request, unless the next one would connect anew. Any thread may ask."""
        pool = self._current.get(endpoint)
        if not pool or self._is_outdated(pool, endpoint):
            return None
        route: Route | None = getattr(pool.session.connector, "route", None)
        return route if route and monotonic() - route.used_at < IDLE_SECONDS_MAX else None

    def _is_outdated(self, pool: Pool, endpoint: Endpoint) -> bool:
        return pool.renewed_at != endpoint.renewed_at or pool.tls is not self._trust.context

    def release(self, pool: Pool) -> None:
        pool.users -= 1
        if not pool.users and pool in self._open:
            self._open.remove(pool)
            task = asyncio.create_task(pool.session.close())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        for response in list(self.streams):
            response.close()
        while self._open:
            await self._open.pop().session.close()
        await asyncio.gather(*self._closing, return_exceptions=True)

    def _new_session(self) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(
            # One limit for all would let long polls hold up acks. Calls, waits and sends have their own.
            connector=_Connector(
                limit=0,
                ssl=self._trust.context or True,
                keepalive_timeout=_POOLED_SECONDS_MAX,
                resolver=_Resolver() if aiohttp.DefaultResolver is aiohttp.ThreadedResolver else None,
            ),
            headers=self._headers,
            # The transport times its requests.
            timeout=aiohttp.ClientTimeout(),
            cookie_jar=aiohttp.DummyCookieJar(),
            # Neither proxy variables nor ~/.netrc apply.
            trust_env=False,
        )
