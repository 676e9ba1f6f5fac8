"""What all of a process's Celery connections to one cluster share: the event loop and the HTTP transport."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import math
import os
import re
import threading
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import Any, TypeVar
from urllib.parse import unquote

import msgspec
from celery.exceptions import ImproperlyConfigured
from kombu.exceptions import OperationalError
from xxhash import xxh3_64_hexdigest

from .._errors import AuthError, LanewayError, UnavailableError
from .._kv import AsyncKv
from .._threads import LoopThread
from .._transport import Settings, in_halves, new_id
from .._transport.blocking import BlockingTransport
from .._transport.nodes import Health, Node
from . import _urls

T = TypeVar("T")
Operation = dict[str, Any]

DAY = 86_400
# The seconds of a long poll.
WAIT = 10
# The shortest life of an unused temporary queue. Celery asks for 10 s, which a failover could use up.
EXPIRES_AFTER_MIN = 60

_PORT_DEFAULT = 6632
_OPERATIONS_MAX = 256
# A new connection asks the next node too after this long. Airflow allows a new process a second to send.
_CHECK_STAGGER_SECONDS = 0.1
_MISROUTED_PAUSE = 0.5
# A queue's name may have 80 characters, and its dead-letter queue needs a suffix.
_NAME_MAX = 75
_ID = re.compile("[0-9a-fA-F-]{32,36}")
# How often a send that is to fail fast checks whether any node is left to try.
_FAIL_FAST_POLL_SECONDS = 0.05
_LATE = "no node of Laneway responded in time"


@dataclass(frozen=True)
class SendAttempt:
    """One attempt at a send whose application has chosen how to retry it."""

    deadline: float
    keys: dict[str, str]
    """The idempotency key for each queue. A send's attempts share them, so the task is stored once."""


send_attempt: ContextVar[SendAttempt | None] = ContextVar("send_attempt", default=None)
# How long each step of a control command may take, if its caller has given a timeout.
step_seconds: ContextVar[float | None] = ContextVar("step_seconds", default=None)


@dataclass(frozen=True)
class Address:
    """A cluster, and how to call it. Without `urls` or `token`, the library's variables apply."""

    urls: tuple[str, ...]
    token: str | None = field(repr=False)
    prefix: str
    namespace: str
    needs_tls: bool
    ca_file: str | None
    timeout: float
    delivery_timeout: float

    @classmethod
    def parse(
        cls, texts: Sequence[str], options: Mapping[str, Any], tls: object = None, token: str | None = None
    ) -> Address:
        """`tls` is Celery's `broker_use_ssl`, and `token` applies unless a URL has one."""
        parts = _urls.split(texts)
        ports = [part.port for part in parts]
        needs_tls = bool(tls) or any(part.scheme == "laneways" for part in parts)
        scheme = "https://" if needs_tls else ""
        hosts = [part.netloc.rpartition("@")[2] for part in parts]
        return cls(
            tuple(
                scheme + (host if port else f"{host}:{_PORT_DEFAULT}")
                for host, port in zip(hosts, ports, strict=True)
                if host
            ),
            next((unquote(part.password) for part in parts if part.password), token),
            next((unquote(part.path).strip("/") for part in parts if part.path.strip("/")), ""),
            _urls.namespace(texts),
            needs_tls,
            options.get("ca_file") or (tls.get("ca_certs") if isinstance(tls, dict) else None),
            options.get("timeout", 10),
            options.get("delivery_timeout", 60),
        )

    def with_key_prefix(self, key_prefix: object) -> Address:
        """Adds `global_keyprefix` without its final separator, which keeps the queues' names readable."""
        if not isinstance(key_prefix, str):
            raise ValueError("the transport option global_keyprefix must be text")
        parts = self.prefix, re.sub(r"(?<=.)[:.]$", "", key_prefix)
        return replace(self, prefix=".".join(filter(None, parts)))

    def queue_name(self, name: str) -> str:
        """The broker's name for one of Celery's queues."""
        name = f"{self.prefix}.{name}" if self.prefix else name
        valid = re.sub(r"[^\w.-]", "-", name, flags=re.ASCII)
        if valid == name and len(name) <= _NAME_MAX:
            return name
        return f"{valid[: _NAME_MAX - 17]}.{xxh3_64_hexdigest(name.encode())}"

    def settings(self) -> Settings:
        try:
            settings = Settings(
                self.urls or None, self.token, self.ca_file, self.timeout, self.delivery_timeout
            )
        except (ValueError, OSError) as error:
            raise ImproperlyConfigured(f"cannot use the settings for Laneway: {error}") from None
        if self.needs_tls and not all(url.startswith("https://") for url in settings.urls):
            raise ImproperlyConfigured("laneways:// needs a host, or https:// URLs in LANEWAY_URL")
        return settings


# By process id, because a fork copies no threads. A child keeps its parent's entries, since freeing them
# would close connections that the parent still uses.
_sessions: dict[tuple[int, Address], Session] = {}
_locks: dict[int, threading.RLock] = {}


class Session:
    """Its coroutines run on its own thread, so leases are renewed whatever the worker's threads do."""

    def __init__(self, address: Address) -> None:
        settings = address.settings()
        self._thread = LoopThread(works_at_exit=True)
        self.transport = BlockingTransport(settings, self._thread.loop)
        self.pid, self.id = os.getpid(), new_id()[:12]
        self.namespace = address.namespace
        self.kv = AsyncKv(self.transport, self.namespace)
        # Awaited when the process exits.
        self.closers: list[Callable[[], Awaitable[None]]] = []
        self._address, self._parts = address, dict[object, Any]()
        self.queue_name = address.queue_name
        atexit.register(self.close)

    @classmethod
    def of(cls, address: Address) -> Session:
        key = os.getpid(), address
        if key not in _sessions:
            with _locks.setdefault(key[0], threading.RLock()):
                if key not in _sessions:
                    _sessions[key] = cls(address)
        return _sessions[key]

    def part(self, kind: Callable[[Session], T]) -> T:
        """The session's one instance of `kind`."""
        if kind not in self._parts:
            with _locks[self.pid]:
                if kind not in self._parts:
                    self._parts[kind] = kind(self)
        part: T = self._parts[kind]
        return part

    @property
    def is_usable(self) -> bool:
        """False after a fork, and once the process is exiting."""
        return _sessions.get((os.getpid(), self._address)) is self

    def soon(self, call: Callable[..., object], *args: object) -> None:
        """Makes a call on the session's thread, without waiting for it."""
        if self.is_usable:
            self._thread.loop.call_soon_threadsafe(call, *args)

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Blocks while the coroutine runs on the session's thread."""
        if attempt := send_attempt.get():
            coroutine = self._fail_fast(coroutine, attempt.deadline)
        elif seconds := step_seconds.get():
            coroutine = _within(seconds, coroutine, OperationalError(_LATE))
        return self._thread.run(coroutine)

    async def _fail_fast(self, coroutine: Coroutine[Any, Any, T], deadline: float) -> T:
        """Raises `OperationalError`, because kombu does not retry that by itself."""
        task, started, nodes = asyncio.create_task(coroutine), monotonic(), self.transport.nodes.all
        try:
            while not (await asyncio.wait([task], timeout=_FAIL_FAST_POLL_SECONDS))[0]:
                if all(node.health is Health.UNREACHABLE and node.demoted_at >= started for node in nodes):
                    raise OperationalError(f"cannot reach {' or '.join(node.url for node in nodes)}")
                if monotonic() >= deadline:
                    raise OperationalError("no node confirmed the task within fail_fast_timeout")
            return task.result()
        except UnavailableError as error:
            raise OperationalError(str(error)) from error
        finally:
            task.cancel()

    def key(self, name: str) -> str:
        return f"{self._address.prefix}/{name}" if self._address.prefix else name

    async def check(self) -> None:
        """Raises `ImproperlyConfigured` for what no retry can fix, and `UnavailableError` for an outage."""
        problems, nodes = [], self.transport.nodes.by_preference()
        checks = [
            asyncio.create_task(self._check(node, at * _CHECK_STAGGER_SECONDS))
            for at, node in enumerate(nodes)
        ]
        try:
            for check in asyncio.as_completed(checks):
                try:
                    for slower in nodes[: nodes.index(await check)]:
                        self.transport.nodes.demote(slower)
                    return
                except UnavailableError as error:
                    problems.append(str(error))
        finally:
            for task in checks:
                task.cancel()
            await asyncio.gather(*checks, return_exceptions=True)
        remedy = "check that Laneway runs there, and that the URL begins with laneways:// only if it has TLS"
        raise UnavailableError(f"{'; '.join(problems)}: {remedy}", "connect", None, True)

    async def _check(self, node: Node, delay: float) -> Node:
        await asyncio.sleep(delay)
        try:
            await self.transport.request("GET", "/v1/routing", node=node)
        except UnavailableError as error:
            if error.code == "misrouted" and node.endpoint.is_cluster is None:
                # It soon shows whether a proxy was reloading, or the URL is wrong.
                return await self._check(node, _MISROUTED_PAUSE)
            # It is a broker, and the requests that follow are retried through its election.
            if error.code != "no_leader":
                raise
        except AuthError as error:
            remedy = "give a key with the role read-write, as laneway://:TOKEN@HOST or in LANEWAY_TOKEN"
            raise ImproperlyConfigured(f"{node.url} refused the token ({error}): {remedy}") from None
        except LanewayError as error:
            remedy = "use Laneway's HTTP port, with laneways:// if it has TLS"
            if error.code == "certificate":
                remedy = "set LANEWAY_CA_FILE"
            raise ImproperlyConfigured(f"cannot use {node.url} ({error}): {remedy}") from None
        return node

    async def create_queue(self, settings: Mapping[str, object]) -> None:
        """A queue that exists keeps its settings."""
        try:
            await self.transport.call("POST", "/v1/queues", settings)
        except LanewayError as error:
            if error.code != "queue_exists":
                raise

    def commit_request(
        self, operations: Sequence[Operation], sends: Sequence[Operation] = ()
    ) -> tuple[str, object]:
        """A path and a body that apply all or nothing. If nothing, the response has a `reason`."""
        operations = [{**each, "ns": self.namespace} for each in operations]
        if not sends:
            return "/api/v1/kv", {"operations": operations}
        messages = [{"type": "sendMessage", **send} for send in sends]
        return "/api/v1/transaction", {"operations": messages, "kv": operations}

    async def apply(self, operations: Sequence[Operation], query: str = "") -> list[dict[str, Any]]:
        """Applies KV operations that are safe to repeat, in as many calls as they need."""

        async def post(part: Sequence[Operation]) -> Any:
            path, body = self.commit_request(part)
            return (await self.transport.call("POST", path + query, body))["results"]

        results: list[dict[str, Any]] = []
        for start in range(0, len(operations), _OPERATIONS_MAX):
            results += await in_halves(operations[start : start + _OPERATIONS_MAX], post)
        return results

    def operate(self, operations: Sequence[Operation], query: str = "") -> list[dict[str, Any]]:
        """A blocking `apply`."""
        return self.run(self.apply(operations, query)) if operations else []

    def post(
        self, path: str, body: object, headers: Mapping[str, str] | None = None, seconds: float = math.inf
    ) -> Any:
        """Blocks for a request that is safe to repeat. `seconds` can shorten the delivery timeout."""
        deadline = monotonic() + seconds
        content = msgspec.json.encode(body)
        with contextlib.suppress(LanewayError):
            if response := self.transport.request_here(path, content, headers or {}, seconds_max=seconds):
                return response
        call = self.transport.call("POST", path, body, headers=headers)
        if seconds < math.inf:
            call = _within(deadline - monotonic(), call, UnavailableError(_LATE, "timeout", None, True))
        return self.run(call)

    def close(self) -> None:
        if self.is_usable:
            del _sessions[self.pid, self._address]
            self.run(self._close())
            self._thread.close()

    async def _close(self) -> None:
        closing = asyncio.gather(*(close() for close in self.closers), return_exceptions=True)
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(closing, self._address.timeout)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await self.transport.close()


async def _within(seconds: float, call: Awaitable[T], error: Exception) -> T:
    try:
        return await asyncio.wait_for(call, seconds)
    except asyncio.TimeoutError:
        raise error from None


def queue_reference(name: str) -> str:
    """The broker would take a name that is a UUID, such as that of an `rpc://` queue, for an id."""
    return f"name:{name}" if _ID.fullmatch(name) else name


def operation(op: str, key: str, **fields: object) -> Operation:
    return {"op": op, "key": key, **fields}


def lasting(seconds: float | None) -> dict[str, Any]:
    """The fields of a write that expires after `seconds`, or never."""
    return {"ttlSeconds": max(1, round(seconds))} if seconds else {"forever": True}
