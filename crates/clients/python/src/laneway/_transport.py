"""HTTP requests to the nodes, with failover."""

from __future__ import annotations

import asyncio
import io
import logging
import math
import os
import random
import re
import ssl
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from time import monotonic
from typing import Any, ClassVar, Protocol
from urllib.parse import quote, unquote

import aiohttp
from yarl import URL

from . import _durations, _errors, _json
from ._errors import LanewayError, NotFoundError, UnavailableError

_log = logging.getLogger("laneway")

URL_DEFAULT = "127.0.0.1:6632"
# The broker remembers a message queue's idempotency keys for twice as long.
DELIVERY_TIMEOUT_MAX = 300
# The most keys or timers that the broker lists in one response.
PAGE_MAX = 1000

# Seconds for which a node is used only if all others have failed too.
_AVOID_AFTER_TIMEOUT = 30.0
_AVOID_AFTER_ERROR = 2.0

# Each needs a connection. Sends, transactions, workers and the renewals of locks never wait for these.
_CALLS_MAX = 128
_LONG_POLLS_MAX = 64
# For the waits beyond `_LONG_POLLS_MAX`, which take turns to read their status.
_SHORT_POLLS_MAX = 8

# aiohttp warns of a larger body, unless it can read that in pieces.
_WHOLE_BODY_BYTES_MAX = 2**20

_BACKOFF_MIN = 0.05
_BACKOFF_MAX = 2.0

_NO_BROKER = "start a broker with `laneway dev`, or set LANEWAY_URL to the address of one"

_QUEUE_IN_PATH = re.compile(r"(?:/queues/|[?&]queue=)([^/?&]+)")


def backoff(failures: int) -> float:
    """Seconds to wait after so many failures in a row."""
    return min(_BACKOFF_MAX, _BACKOFF_MIN * 2.0 ** min(failures - 1, 10)) * random.uniform(0.5, 1)


def escape(name: str) -> str:
    return quote(name, safe="")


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
        self.tls = ssl.create_default_context(cafile=ca_file) if ca_file else None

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
        if token:
            self.headers["Authorization"] = f"Bearer {token}"

        # The lane queues that this client has given a `retry_delay` of 0. The broker stores that as no delay
        # set, for which it tells workers to back off.
        self.retried_at_once: set[str] = set()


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


@dataclass(eq=False)
class Node:
    url: str
    avoid_until: float = 0.0


class StandIn(Protocol):
    """Takes the place of the brokers of all clients, in a test."""

    # It keeps jobs by itself, and has every queue and feature.
    is_in_memory: bool

    async def request(self, method: str, path: str, body: bytes | None, **options: Any) -> Any:
        """Like `Transport.request`."""

    def run_jobs(self, is_waiting: bool) -> None:
        """Runs the jobs that were sent. Inside a job it does so only if that `is_waiting` for one."""

    async def run_jobs_async(self, is_waiting: bool) -> None: ...


class Transport:
    stand_in: ClassVar[StandIn | None] = None

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        # A random order spreads clients over the nodes.
        self.nodes = [Node(url) for url in random.sample(settings.urls, len(settings.urls))]
        self._session: aiohttp.ClientSession | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_closed = False
        self._calls = asyncio.Semaphore(_CALLS_MAX)
        self.long_polls = asyncio.Semaphore(_LONG_POLLS_MAX)
        self.short_polls = asyncio.Semaphore(_SHORT_POLLS_MAX)
        # The nodes that no connection has reached since any node last responded.
        self._unreachable: set[Node] = set()
        # False in the thread of a blocking client, whose caller runs a test's jobs.
        self.is_in_caller = False

    def check_usable(self) -> None:
        if self._is_closed:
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
        self._is_closed = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._session:
            await self._session.close()

    def pick(self, preferred: Node | None = None) -> Node:
        now = monotonic()
        if preferred and preferred.avoid_until <= now:
            return preferred
        return min(self.nodes, key=lambda node: max(node.avoid_until, now))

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
    ) -> Any:
        """Makes one attempt of at most `seconds`, and returns the JSON body or `None`."""
        if self.stand_in:
            self.check_usable()
            options = {"headers": headers, "seconds": seconds, "is_text": is_text, "also_ok": also_ok}
            return await self.stand_in.request(method, path, body, **options)
        session, node = self._open(), node or self.pick()
        seconds = seconds or self.settings.timeout
        avoid_for = _AVOID_AFTER_ERROR
        try:
            async with session.request(
                method,
                URL(node.url + path, encoded=True),
                data=io.BytesIO(body) if body and len(body) > _WHOLE_BODY_BYTES_MAX else body,
                headers=headers,
                # Connecting times out first, which shows that nothing was sent.
                timeout=aiohttp.ClientTimeout(total=seconds, connect=seconds * 0.9, ceil_threshold=math.inf),
                allow_redirects=False,
            ) as response:
                status, content = response.status, await response.read()
            self._unreachable.clear()
            if 200 <= status < 300 or status == also_ok:
                return None if status == 204 else content.decode() if is_text else _json.decode(content)
            error = _errors.of_response(status, _error_body(content))
        except aiohttp.ClientConnectorCertificateError as cause:
            error = LanewayError(f"{node.url}: {cause.certificate_error}", "certificate")
        except aiohttp.ClientConnectorError as cause:
            error = self._cannot_connect(node, cause.os_error)
        except aiohttp.ConnectionTimeoutError:
            avoid_for = _AVOID_AFTER_TIMEOUT
            error = self._cannot_connect(node, "timed out")
        except asyncio.TimeoutError:
            avoid_for = _AVOID_AFTER_TIMEOUT
            error = UnavailableError(f"{node.url} did not respond in {seconds:g} s", "timeout", None, True)
        except (aiohttp.ClientError, OSError, ValueError) as cause:
            text = f"no valid response from {node.url}: {type(cause).__name__}"
            error = UnavailableError(text, "connection", None, True)
        if isinstance(error, NotFoundError) and (queue := _QUEUE_IN_PATH.search(path)):
            error = NotFoundError(f"queue {unquote(queue[1])!r}: {error}", error.code, error.status)
        if _errors.is_worth_retrying(error):
            node.avoid_until = max(node.avoid_until, monotonic() + avoid_for)
        # Raised here so that it has no context: aiohttp's exceptions can hold the request's token.
        raise error

    def _cannot_connect(self, node: Node, cause: object) -> LanewayError:
        """Warns when the last node fails too, because retries would hide that until the delivery timeout."""
        is_news = node not in self._unreachable
        self._unreachable.add(node)
        if len(self._unreachable) < len(self.nodes):
            return UnavailableError(f"cannot connect to {node.url}: {cause}", "connect", None, True)
        others = "".join(f" or {each.url}" for each in self.nodes if each is not node)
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
        also_ok: int | None = None,
        takes_turn: bool = True,
    ) -> Any:
        """Retries until the delivery timeout. Unless `is_idempotent`, only while nothing was applied.

        With `takes_turn`, each attempt waits until fewer than `_CALLS_MAX` such are under way.
        """
        content = None if body is None else _json.encode(body)
        deadline = monotonic() + self.settings.delivery_timeout
        failures, seconds = 0, seconds or self.settings.attempt_timeout
        while True:
            if takes_turn:
                await self._take_turn(deadline)
            try:
                return await self.request(
                    method, path, content, headers=headers, seconds=seconds, is_text=is_text, also_ok=also_ok
                )
            except LanewayError as error:
                if not is_idempotent and _errors.may_have_applied(error):
                    raise _errors.outcome_unknown("the request may have been applied", error) from None
                if not _errors.is_worth_retrying(error) or monotonic() >= deadline:
                    raise
            finally:
                if takes_turn:
                    self._calls.release()
            failures += 1
            await asyncio.sleep(backoff(failures))

    async def _take_turn(self, deadline: float) -> None:
        self.check_usable()
        must_wait = self._calls.locked()
        await self._calls.acquire()
        if must_wait and monotonic() >= deadline:
            self._calls.release()
            text = f"the client's other {_CALLS_MAX} calls left no connection within the delivery timeout"
            raise UnavailableError(text, "timeout", None, True)

    async def operate(
        self, path: str, operation: object, *, is_idempotent: bool = True, takes_turn: bool = True
    ) -> Any:
        """Calls a KV, lock or timer route with one operation, and returns its result."""
        body = {"operations": [operation]}
        response = await self.call("POST", path, body, is_idempotent=is_idempotent, takes_turn=takes_turn)
        return response["results"][0]

    async def list_all(self, path: str, field: str) -> list[Any]:
        """The items of every page of a `/v1` listing."""
        page = await self.call("GET", f"{path}?limit=100")
        items: list[Any] = page[field]
        while cursor := page["nextCursor"]:
            page = await self.call("GET", f"{path}?limit=100&cursor={escape(cursor)}")
            items += page[field]
        return items

    def _open(self) -> aiohttp.ClientSession:
        self.check_usable()
        if not self._session:
            self._session = aiohttp.ClientSession(
                # One limit for all would let long polls hold up acks. Calls, waits and sends have their own.
                connector=aiohttp.TCPConnector(limit=0, ssl=self.settings.tls or True),
                headers=self.settings.headers,
                cookie_jar=aiohttp.DummyCookieJar(),
                # Neither proxy variables nor ~/.netrc apply.
                trust_env=False,
            )
        return self._session


def run_test_jobs(is_waiting: bool = False) -> None:
    if Transport.stand_in:
        Transport.stand_in.run_jobs(is_waiting)


def closed() -> LanewayError:
    return LanewayError("the client is closed", "closed")


def _error_body(content: bytes) -> object:
    try:
        return _json.decode(content)
    except ValueError:
        return None
