"""HTTP requests to the nodes, with failover."""

from __future__ import annotations

import asyncio
import io
import logging
import math
import os
import random
import re
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import nullcontext
from contextvars import ContextVar
from datetime import timedelta
from functools import partial
from time import monotonic
from typing import Any, ClassVar, NamedTuple, Protocol, TypeVar, cast
from urllib.parse import quote, unquote

import aiohttp
from yarl import URL

from .. import _durations, _errors, _json, _tracing
from .._errors import LanewayError, NotFoundError, UnavailableError
from . import heartbeats
from .connections import AVOID_HEADER, CLUSTER_HEADER, WHILE_CONNECTING, Pool, Pools, Trust
from .nodes import Attempt, Health, Node, Nodes, health_of

T = TypeVar("T")
R = TypeVar("R")

_log = logging.getLogger("laneway")

URL_DEFAULT = "127.0.0.1:6632"
# The broker remembers a message queue's idempotency keys for twice as long.
DELIVERY_TIMEOUT_MAX = 300
# The most keys or timers that the broker lists in one response.
PAGE_MAX = 1000

_PROBE_SECONDS_MAX = 3.0
# A timeout passes in steps, so that a stall of the event loop uses only one of them.
_TIMEOUT_STEPS = 10
# A write that met a full disk is retried for this long, while that node's leaders move.
_DISK_FULL_SECONDS = 2.0

# Each needs a connection. Sends, transactions, workers and the renewals of locks never wait for these.
_CALLS_MAX = 128
_LONG_POLLS_MAX = 64
# For the waits that get no long poll, which take turns to read their status.
_SHORT_POLLS_MAX = 8

# aiohttp warns of a larger body, unless it can read that in pieces.
_WHOLE_BODY_BYTES_MAX = 2**20

_BACKOFF_MIN = 0.05
_BACKOFF_MAX = 2.0

_NO_BROKER = "start a broker with `laneway dev`, or set LANEWAY_URL to the address of one"

# An idle worker makes these by itself, so HTTP instrumentation makes no spans of them.
_UNTRACED_PATH = re.compile(r"/v1/queues/[^/]+/(?:receive|watch)|/api/v1/pop/|/v1/routing|/health")
_UNRESERVED = re.compile(r"[\w.-]*", re.ASCII)
_QUEUE_IN_PATH = re.compile(r"(?:/queues/|[?&]queue=)([^/?&]+)")

# A running job's worker hears of each call first, because a pause or purge concerns its prefetched jobs.
before_call: ContextVar[Callable[[str, str], Awaitable[None]] | None] = ContextVar(
    "laneway_before_call", default=None
)


def backoff(failures: int, last: LanewayError | None = None) -> float:
    """Seconds to wait after so many failures in a row."""
    if failures == 1 and last and last._fails_over:
        return 0
    return min(_BACKOFF_MAX, _BACKOFF_MIN * 2.0 ** min(failures - 1, 10)) * random.uniform(0.5, 1)


class Retries:
    """Decides whether and when one operation is tried again."""

    def __init__(self, nodes: Nodes, deadline: float) -> None:
        self._nodes, self._deadline = nodes, deadline
        self._disk_full_deadline = math.inf
        self._failures = 0
        self._last: LanewayError | None = None

    def allow(self, error: LanewayError) -> bool:
        now, self._last = monotonic(), error
        if _errors.is_disk_full(error) and self._nodes.can_fail_over:
            self._disk_full_deadline = min(self._disk_full_deadline, now + _DISK_FULL_SECONDS, self._deadline)
            return now < self._disk_full_deadline
        return _errors.is_worth_retrying(error) and now < self._deadline

    async def pause(self) -> None:
        if self._last and self._last._is_moved:
            return
        self._failures += 1
        seconds = backoff(self._failures, self._last)
        if self._last and _errors.is_disk_full(self._last):
            seconds = min(seconds, _DISK_FULL_SECONDS / 8)
        await asyncio.sleep(seconds)


async def in_halves(
    items: Sequence[T],
    send: Callable[[Sequence[T]], Awaitable[Sequence[R]]],
    statuses: Sequence[int] = (413,),
) -> list[R]:
    """Splits a batch for as long as it gets one of `statuses`, as from a proxy. Raises if one item does."""
    try:
        return list(await send(items))
    except LanewayError as error:
        if error.status not in statuses or len(items) < 2:
            raise
    middle = len(items) // 2
    return await in_halves(items[:middle], send, statuses) + await in_halves(items[middle:], send, statuses)


def escape(name: str) -> str:
    return name if type(name) is str and _UNRESERVED.fullmatch(name) else quote(name, safe="")


def new_id() -> str:
    return os.urandom(16).hex()


class Settings:
    """A client's checked arguments. Not a dataclass, whose `repr` would show the token."""

    def __init__(
        self,
        urls: str | Sequence[str] | None,
        token: str | None,
        ca_file: str | os.PathLike[str] | None,
        timeout: float | timedelta,
        delivery_timeout: float | timedelta,
    ) -> None:
        timeout, delivery_timeout = _durations.seconds(timeout), _durations.seconds(delivery_timeout)
        if not timeout > 0:
            raise ValueError("timeout must be positive")
        if not 0 < delivery_timeout <= DELIVERY_TIMEOUT_MAX:
            raise ValueError(f"delivery_timeout must be positive and at most {DELIVERY_TIMEOUT_MAX} seconds")
        self.timeout, self.delivery_timeout = timeout, delivery_timeout

        ca_file = os.environ.get("LANEWAY_CA_FILE") if ca_file is None else ca_file
        self.trust = Trust(ca_file)

        urls = (os.environ.get("LANEWAY_URL") or URL_DEFAULT) if urls is None else urls
        texts = urls.split(",") if isinstance(urls, str) else urls
        self.urls = [_base_url(text.strip(), bool(ca_file)) for text in texts if text.strip()]
        if not self.urls:
            raise ValueError("at least one URL is needed")
        # For requests under the delivery timeout: a hung node must leave time to try another.
        self.attempt_timeout = min(timeout, delivery_timeout / 3) if len(self.urls) > 1 else timeout

        token = (os.environ.get("LANEWAY_TOKEN", "") if token is None else token).strip()
        if not re.fullmatch("[!-~]*", token):
            raise ValueError("the token must be ASCII, without spaces or control characters")
        # With the second, the broker creates no lane queue that has the name of a message queue.
        self.headers = {"Content-Type": "application/json", "Laneway-Check-Kind": "1"}
        # A node without a quorum then refuses a request at once, so that it can be retried at another.
        self.headers["x-laneway-fail-fast"] = "1"
        if token:
            self.headers["Authorization"] = f"Bearer {token}"

        # The lane queues that this client has given a `retry_delay` of 0. The broker stores that as no delay
        # set, for which it tells workers to back off.
        self.retried_at_once: set[str] = set()
        # It is kept here so that a forked child, which has a transport of its own, inherits it.
        self.urls_down: set[str] = set()


def _base_url(text: str, has_ca: bool) -> str:
    # The errors do not quote the text, which may hold a password.
    try:
        url = URL(text if "://" in text else f"{'https' if has_ca else 'http'}://{text}")
    except ValueError:
        url = URL()
    if url.scheme not in ("http", "https") or not url.host or url.query_string or url.fragment:
        raise ValueError("a URL must be host:port, or start with http:// or https:// and have no query")
    if url.user or url.password:
        raise ValueError("a URL cannot have a user name or password; pass a token instead")
    if has_ca and url.scheme != "https":
        raise ValueError("with a CA file, every URL must use https://")
    return str(url).rstrip("/")


class StandIn(Protocol):
    """Takes the place of the brokers of all clients, in a test."""

    # It keeps jobs by itself, and has every queue.
    is_in_memory: bool
    # Without one, there is nothing to create.
    has_broker: bool

    async def request(self, method: str, path: str, body: bytes | None, **options: Any) -> Any:
        """Like `Transport.request`."""

    def events(self, path: str, after: str | None) -> AsyncGenerator[list[Mapping[str, Any]]]:
        """The events of the job with this path, as they arrive."""

    def run_jobs(self, is_waiting: bool) -> None:
        """Runs the jobs that were sent. Inside a job it does so only if that `is_waiting` for one."""

    async def run_jobs_async(self, is_waiting: bool) -> None: ...


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str]
    content: bytes


class _Cancellation:
    """Interrupts the current task on request, or after `seconds` in which the event loop has run."""

    def __init__(self, seconds: float) -> None:
        self._task = cast(Any, asyncio.current_task())
        self._earlier = self._task.cancelling() if sys.version_info >= (3, 11) else 0
        self.is_requested = False
        self._count_down(_TIMEOUT_STEPS, seconds / _TIMEOUT_STEPS)

    def _count_down(self, steps: int, seconds: float) -> None:
        if steps:
            self.timer = self._task.get_loop().call_later(seconds, self._count_down, steps - 1, seconds)
        else:
            self.request()

    def request(self) -> None:
        if not self.is_requested:
            self.is_requested = True
            self._task.cancel()

    def withdraw(self) -> bool:
        """Returns false if the program has cancelled the task too."""
        return sys.version_info < (3, 11) or self._task.uncancel() <= self._earlier


class Transport:
    stand_in: ClassVar[StandIn | None] = None

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        # False in the thread of a blocking client, whose caller runs a test's jobs.
        self.is_in_caller = False
        self.reset()

    def reset(self) -> None:
        """Makes a closed transport usable again, also in another event loop."""
        self.nodes = Nodes(self.settings.urls, self.settings.urls_down, self._probe)
        self._pools = Pools(self.settings.trust, self.settings.headers)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self.is_closed = False
        self._calls = asyncio.Semaphore(_CALLS_MAX)
        self.long_polls = asyncio.Semaphore(_LONG_POLLS_MAX)
        self.short_polls = asyncio.Semaphore(_SHORT_POLLS_MAX)
        # The nodes that no connection has reached since any node last responded.
        self._unreachable: set[Node] = set()

    def check_usable(self) -> None:
        if self.is_closed:
            raise closed()
        if self.stand_in:
            # Each test may have its own event loop.
            return
        loop = asyncio.get_running_loop()
        self._loop = self._loop or loop
        if loop is not self._loop:
            raise RuntimeError(
                "this AsyncClient belongs to another event loop: make one in each asyncio.run, or use "
                "Client, which also takes async jobs"
            )

    @property
    def has_broker(self) -> bool:
        return not self.stand_in or self.stand_in.has_broker

    async def run_test_jobs(self, is_waiting: bool = False) -> None:
        if self.stand_in and self.is_in_caller:
            await self.stand_in.run_jobs_async(is_waiting)

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a task that ends with the client at the latest."""
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def close(self) -> None:
        self.is_closed = True
        for task in self._tasks:
            task.cancel()
        await self.nodes.close()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._pools.close()

    async def request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        *,
        node: Node | None = None,
        headers: Mapping[str, str] | None = None,
        seconds: float | None = None,
        is_text: bool = False,
        also_ok: int | None = None,
        is_idempotent: bool = True,
        wait: float = 0,
        is_optional: bool = False,
        is_hint: bool = False,
    ) -> Any:
        """Makes one attempt of at most `seconds`, and returns the JSON body or `None`.

        If it `is_idempotent`, it fails as soon as the client leaves its node. If the route `is_optional`,
        a proxy may hide it, so a proxy's 404 is final. If it `is_hint`, the node's health ignores it.
        """
        if self.stand_in:
            self.check_usable()
            options = {"headers": headers, "seconds": seconds, "is_text": is_text, "also_ok": also_ok}
            return await self.stand_in.request(method, path, body, **options)
        self.check_usable()
        node, pools = node or self.nodes.pick(), self._pools
        seconds = seconds or self.settings.timeout
        if is_hint:
            return await self._request_hint(node, method, path, body, seconds)
        pool = pools.acquire(node.endpoint)
        cancellation = _Cancellation(seconds)
        attempt = Attempt(node, cancellation.request if is_idempotent else None, wait, (path, body))
        health: Health | None = None
        self.nodes.begin(attempt, asyncio.get_running_loop())
        try:
            if wait:
                headers = {**(headers or {}), **heartbeats.WANT_HEARTBEATS}
            send = partial(_round_trip, pool, node, on_heartbeat=attempt.on_heartbeat if wait else None)
            response = await send(method, path, body, headers)
            is_final = is_optional
            if not is_final and is_404_page(response) and await _proxy_replaces_404(send):
                # The first page may have come from a reload that has just ended.
                response = await send(method, path, body, headers)
                is_final = response.status == 404
            status, _, content = response
            self._unreachable.clear()
            health = health_of(200 if status == also_ok else status, AVOID_HEADER in response.headers)
            if 200 <= status < 300:
                node.endpoint.on_broker_response(response.headers)
            if 200 <= status < 300 or status == also_ok:
                return None if status == 204 else content.decode() if is_text else _json.decode(content)
            error = error_of(node, response, is_final)
        except (asyncio.CancelledError, aiohttp.ClientError, OSError, ValueError) as cause:
            is_cancelled = isinstance(cause, asyncio.CancelledError)
            if is_cancelled and not (cancellation.is_requested and cancellation.withdraw()):
                raise
            if attempt.is_aborted:
                error = UnavailableError(f"{node.url} went down before it responded", "timeout", None, True)
            elif refusal := self._connect_error(node, pool, cause):
                node.endpoint.renew()
                error, health = refusal, Health.UNREACHABLE
            else:
                error, health = self._no_response(node, cause, seconds)
        finally:
            cancellation.timer.cancel()
            self.nodes.end(attempt, health)
            pools.release(pool)
        # Raised here so that it has no context: aiohttp's exceptions can hold the request's token.
        raise self._on_error(error, attempt, path)

    async def _request_hint(
        self, node: Node, method: str, path: str, body: bytes | None, seconds: float
    ) -> Any:
        pools, cancellation = self._pools, _Cancellation(seconds)
        pool = pools.acquire(node.endpoint)
        try:
            status, _, content = await _round_trip(pool, node, method, path, body)
            if status == 200:
                return _json.decode(content)
            error = _errors.of_response(status, _error_body(content))
        except (asyncio.CancelledError, aiohttp.ClientError, OSError, ValueError) as cause:
            is_cancelled = isinstance(cause, asyncio.CancelledError)
            if is_cancelled and not (cancellation.is_requested and cancellation.withdraw()):
                raise
            error = UnavailableError(f"no valid response from {node.url}", "connection", None, True)
        finally:
            cancellation.timer.cancel()
            pools.release(pool)
        raise error

    def _on_error(self, error: LanewayError, attempt: Attempt, path: str) -> LanewayError:
        node, is_poll = attempt.node, attempt.is_poll
        if isinstance(error, NotFoundError) and (queue := _QUEUE_IN_PATH.search(path)):
            error = NotFoundError(f"queue {unquote(queue[1])!r}: {error}", error.code, error.status)
        if _errors.is_worth_retrying(error):
            # After a 429 the node is still up, but another may have room.
            self.nodes.demote(node)
        error._fails_over = error.status != 429 and not node.is_up and self.nodes.pick().is_up
        error._is_moved = attempt.is_aborted and self.nodes.one_address is not None
        is_cut = attempt.is_aborted or error.code in ("connection", "http_502", "http_504")
        error._is_cut_poll = is_poll and is_cut and monotonic() - attempt.started >= attempt.late_seconds
        return error

    async def _probe(self, node: Node) -> Health | None:
        url = URL(f"{node.url}/livez", encoded=True)
        timeout = aiohttp.ClientTimeout(total=_PROBE_SECONDS_MAX)
        pools = self._pools
        pool = pools.acquire(node.endpoint)
        try:
            with _tracing.suppressed():
                async with pool.session.get(url, timeout=timeout, allow_redirects=False) as response:
                    await response.read()
        except asyncio.TimeoutError:
            return None
        except (aiohttp.ClientError, OSError, ValueError) as cause:
            if isinstance(cause, aiohttp.ClientConnectorError):
                node.endpoint.renew()
            return Health.UNREACHABLE
        finally:
            pools.release(pool)
        if response.status == 200 and node.endpoint.is_cluster is None:
            node.endpoint.on_broker_response(response.headers)
        if self.nodes.one_address:
            self.nodes.one_address.on_report(response.headers.get(CLUSTER_HEADER))
        return health_of(response.status, AVOID_HEADER in response.headers)

    def _connect_error(self, node: Node, pool: Pool, cause: BaseException) -> LanewayError | None:
        if isinstance(cause, aiohttp.ClientConnectorCertificateError):
            self.settings.trust.reload()
            if self.settings.trust.context is not pool.tls:
                return UnavailableError(f"{node.url}: the CA file has changed", "connect", None, True)
            return LanewayError(f"{node.url}: {cause.certificate_error}", "certificate")
        if isinstance(cause, aiohttp.ClientConnectorError):
            return self._cannot_connect(node, cause.os_error)
        if isinstance(cause, aiohttp.ConnectionTimeoutError) or hasattr(cause, WHILE_CONNECTING):
            return self._cannot_connect(node, "timed out")
        return None

    def _no_response(self, node: Node, cause: BaseException, seconds: float) -> tuple[LanewayError, Health]:
        if isinstance(cause, (asyncio.CancelledError, TimeoutError)):
            # The idle connections and the cached name may lead to the same node.
            node.endpoint.renew()
            text = f"{node.url} did not respond in {seconds:g} s"
            return UnavailableError(text, "timeout", None, True), Health.UNREACHABLE
        text = f"no valid response from {node.url}: {type(cause).__name__}"
        return UnavailableError(text, "connection", None, True), Health.FAILING

    def _cannot_connect(self, node: Node, cause: object) -> LanewayError:
        """Warns when the last node fails too, because retries would hide that until the delivery timeout."""
        is_news = node not in self._unreachable
        self._unreachable.add(node)
        if len(self._unreachable) < len(self.nodes.all):
            return UnavailableError(f"cannot connect to {node.url}: {cause}", "connect", None, True)
        others = "".join(f" or {each.url}" for each in self.nodes.all if each is not node)
        text = f"cannot connect to {node.url}{others}: {cause}; {_NO_BROKER}"
        if is_news:
            _log.warning("%s", text)
        return UnavailableError(text, "connect", None, True)

    async def call(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        is_idempotent: bool = True,
        headers: Mapping[str, str] | None = None,
        seconds: float | None = None,
        is_text: bool = False,
        takes_turn: bool = True,
        may_abort: bool = False,
    ) -> Any:
        """Retries until the delivery timeout. Unless `is_idempotent`, only while nothing was applied.

        With `takes_turn`, each attempt waits until fewer than `_CALLS_MAX` such are under way.
        With `may_abort`, the caller prefers an unknown outcome to waiting at a silent node.
        """
        if hook := before_call.get():
            await hook(method, path)
        content = None if body is None else _json.encode(body)
        deadline = monotonic() + self.settings.delivery_timeout
        retries = Retries(self.nodes, deadline)
        while True:
            if takes_turn:
                await self._take_turn(deadline)
            try:
                return await self.request(
                    method,
                    path,
                    content,
                    headers=headers,
                    seconds=seconds or self.settings.attempt_timeout,
                    is_text=is_text,
                    is_idempotent=is_idempotent or may_abort,
                )
            except LanewayError as error:
                if not is_idempotent and _errors.may_have_applied(error):
                    raise _errors.outcome_unknown("the request may have been applied", error) from None
                if not retries.allow(error):
                    raise
            finally:
                if takes_turn:
                    self._calls.release()
            await retries.pause()

    async def long_poll(self, method: str, target: Callable[[float], tuple[str, object]], wait: float) -> Any:
        """A read whose path and body `target` makes from the seconds that it may wait.

        A retry does not wait. So it succeeds also behind a proxy that ends every long request.
        """
        if wait > 0:
            path, body = target(wait)
            content = None if body is None else _json.encode(body)
            seconds = wait + self.settings.attempt_timeout
            try:
                return await self.request(method, path, content, seconds=seconds, wait=wait)
            except LanewayError as error:
                if not _errors.is_worth_retrying(error):
                    raise
                await asyncio.sleep(backoff(1, error))
        return await self.call(method, *target(0), takes_turn=False)

    async def _take_turn(self, deadline: float) -> None:
        self.check_usable()
        must_wait = self._calls.locked()
        await self._calls.acquire()
        if must_wait and monotonic() >= deadline:
            self._calls.release()
            text = f"the client's other {_CALLS_MAX} calls left no connection within the delivery timeout"
            raise UnavailableError(text, "timeout", None, True)

    async def operate(self, path: str, operation: object, **options: Any) -> Any:
        """Calls a KV, lock or timer route with one operation, and returns its result."""
        body = {"operations": [operation]}
        response = await self.call("POST", path, body, **options)
        return response["results"][0]

    async def list_all(self, path: str, field: str) -> list[Any]:
        """The items of every page of a `/v1` listing."""
        page = await self.call("GET", f"{path}?limit=100")
        items: list[Any] = page[field]
        while cursor := page["nextCursor"]:
            page = await self.call("GET", f"{path}?limit=100&cursor={escape(cursor)}")
            items += page[field]
        return items


def run_test_jobs(is_waiting: bool = False) -> None:
    if Transport.stand_in:
        Transport.stand_in.run_jobs(is_waiting)


def closed() -> LanewayError:
    return LanewayError("the client is closed", "closed")


async def _round_trip(
    pool: Pool,
    node: Node,
    method: str,
    path: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    on_heartbeat: Callable[[], None] | None = None,
) -> Response:
    with _tracing.suppressed() if _UNTRACED_PATH.match(path) else nullcontext():
        async with pool.session.request(
            method,
            URL(node.url + path, encoded=True),
            data=io.BytesIO(body) if body and len(body) > _WHOLE_BODY_BYTES_MAX else body,
            headers=headers,
            allow_redirects=False,
        ) as response:
            if on_heartbeat:
                return Response(*await heartbeats.read(response, on_heartbeat))
            return Response(response.status, response.headers, await response.read())


async def _proxy_replaces_404(send: Callable[[str, str], Awaitable[Response]]) -> bool:
    """Whether the address leads to a broker now, and a 404 of that broker does not arrive as it was sent."""
    try:
        has_route = _is_from_broker(await send("GET", "/v1/routing"))
        return has_route and is_404_page(await send("GET", "/v1/routing/none"))
    except (aiohttp.ClientError, asyncio.TimeoutError, OSError):
        return False


def _is_from_broker(response: Response) -> bool:
    if response.status < 300 or CLUSTER_HEADER in response.headers:
        return True
    # Every release gives its errors a code, which is text.
    code = _errors.of_response(response.status, _error_body(response.content)).code
    return isinstance(code, str) and code != f"http_{response.status}"


def is_404_page(response: Response) -> bool:
    return response.status == 404 and not _is_from_broker(response)


def error_of(node: Node, response: Response, is_final: bool) -> LanewayError:
    status, endpoint = response.status, node.endpoint
    error = _errors.of_response(status, _error_body(response.content))
    if _is_from_broker(response):
        endpoint.on_broker_response(response.headers, error.code)
    elif status in (502, 503):
        endpoint.renew()
    elif status in (404, 405, 421) and not is_final and endpoint.on_misrouted():
        text = f"the response of {node.url} with status {status} is not a broker's"
        return UnavailableError(text, "misrouted", None, True)
    return error


def _error_body(content: bytes) -> object:
    try:
        return _json.decode(content)
    except ValueError:
        return None
