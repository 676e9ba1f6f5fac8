"""The memos, output, waits and children of one run of a job, on their way to and from the broker."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import logging
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from typing import Any, Literal, NamedTuple

from .. import _errors, _json, _workflows
from .._errors import DeadLetter, JobCancelled, LanewayError, Postpone
from .._message import Message
from .._transport import Transport, backoff, escape, in_halves
from .._worker.source import VALUE_REFUSALS, is_undecided
from . import memo_values
from .queues import with_queues

_log = logging.getLogger("laneway.jobs")

# The broker's limits.
_ENTRIES_MAX = 1000
_ITEMS_MAX = 100
# A larger entry travels alone. A request then stays below nginx's default limit of 1 MiB.
_REQUEST_BYTES = 512 << 10
# Beyond this, `emit` waits.
_UNSTORED_BYTES_MAX = 1 << 20
# All jobs send their output at multiples of this time, and so share requests.
_TICK_SECONDS = 0.01

Results = list[LanewayError | None]
# What a caller must wait for, if anything. Its result is for `check`.
Pending = Future[BaseException | None] | None
# What a run reads from the broker once, when it first needs it.
Listing = Literal["memos", "outcomes", "children"]


class _Entry(NamedTuple):
    field: str
    text: bytes
    stored: Pending


class MemoryStore:
    """Takes the place of a `RunStore` for a job that a test has made."""

    is_lost = is_cancelled = keeps_retrying = False
    may_reset = True
    pending_children: frozenset[str] = frozenset()
    refused_children: frozenset[str] = frozenset()

    def __init__(self, values: dict[str, Any], emitted: list[Any]) -> None:
        self._values, self._emitted = values, emitted
        self.memos = {
            key: {"value": json.loads(memo_values.encode(key, each))} for key, each in values.items()
        }
        self.outcomes = {(key, kind): each for key, each in self.memos.items() for kind in ("wake", "sleep")}
        self.children: dict[str, Any] = {}
        self._output: list[Any] = []
        self.lock = threading.RLock()

    @property
    def next_place(self) -> int:
        return len(self._output)

    def add(self, field: str, text: bytes) -> None:
        entry = json.loads(text)
        if field == "memos":
            self._values[entry["key"]] = entry["value"]
            return
        if "reset" in entry:
            self._emitted.clear()
        self._output.append(entry.get("value"))
        if "value" in entry:
            self._emitted.append(entry["value"])
        for start, end in entry.get("repeat", []):
            self._emitted += self._output[start:end]

    def check(self, *_: object) -> None:
        """It never fails."""

    load = flush = check_outcome = send_children = check


class RunStore:
    """Any thread may add entries. A task stores them in order, and its first failure ends the store.

    The futures always succeed, so that any thread or event loop can wait for one, and then call `check`.
    """

    def __init__(self, transport: Transport, loop: asyncio.AbstractEventLoop, message: Message) -> None:
        self._transport, self._loop, self._message = transport, loop, message
        self._path = f"/v1/queues/{escape(message.queue)}"
        record = message._attempt.record
        self._lengths = {"output": record.get("outputs") or 0, "memos": record.get("memos") or 0}
        self.next_place: int = self._lengths["output"]
        self.memos: dict[str, Any] = {}
        # By key and kind, and by key and index.
        self.outcomes: dict[tuple[str, str], Any] = {}
        self.children: dict[str, dict[int, Any]] = {}
        # The keys whose children were all sent, and have not all ended.
        self.pending_children: set[str] = set()
        # The keys whose children found no room. The job sleeps, and its next run sends them.
        self.refused_children: set[str] = set()
        self._loads: dict[Listing, Pending] = {} if record.get("memos") else {"memos": None}
        self.keeps_retrying = not message._attempt.can_dead_letter
        self.may_reset = message._attempt.may_reset_output
        self._unstored: deque[_Entry] = deque()
        self._unstored_bytes = 0
        self._error: BaseException | None = None
        self.is_lost = False
        self.lock = threading.RLock()

    @property
    def is_cancelled(self) -> bool:
        return self.is_lost or self._message.lease_lost

    def check(self, error: BaseException | None = None) -> None:
        if error := self._error or error:
            raise error.with_traceback(None)

    def check_outcome(self) -> None:
        """Raises what takes the place of the handler's outcome."""
        if self.is_lost:
            # The broker refuses this too, and the worker logs the job as cancelled and not as failed.
            raise Postpone(0)
        if not self._message.lease_lost:
            self.check()

    def load(self, listing: Listing) -> Pending:
        with self.lock:
            if listing not in self._loads:
                self._loads[listing] = self._start(lambda: self._read(listing), _new_future())
            future = self._loads[listing]
            return None if future and future.done() and not future.result() else future

    def send_children(self, key: str, jobs: list[dict[str, Any]]) -> Pending:
        return self._start(lambda: self._send_children(key, jobs), _new_future())

    def add(self, field: str, text: bytes) -> Pending:
        """The caller must wait for a memo, and for output that is far ahead of the broker."""
        with self.lock:
            self.check()
            self._unstored_bytes += len(text)
            must_wait = field == "memos" or self._unstored_bytes > _UNSTORED_BYTES_MAX
            self._unstored.append(entry := _Entry(field, text, _new_future() if must_wait else None))
            self.next_place += field == "output"
            if len(self._unstored) == 1:
                self._start(self._write)
            return entry.stored

    def flush(self) -> Pending:
        with self.lock:
            if not self._unstored or self._message.lease_lost:
                return None
            last = self._unstored[-1]
            self._unstored[-1] = last._replace(stored=last.stored or _new_future())
            return self._unstored[-1].stored

    def _start(self, work: Callable[[], Awaitable[None]], future: Pending = None) -> Pending:
        """With a `future`, an error is only its caller's, so that the calls in flight can still be stored."""

        async def run() -> None:
            failure: BaseException | None = None
            try:
                await work()
            except LanewayError as error:
                self.is_lost |= error.code in ("receipt_expired", "invalid_receipt")
                failure = JobCancelled() if self.is_lost else _explained(error)
            except BaseException as error:
                # The worker has given the job up, or the client is closing.
                failure = error if isinstance(error, Exception) else JobCancelled()
            if failure and (not future or self.is_lost):
                self._fail(failure)
            _resolve(future, failure)

        self._loop.call_soon_threadsafe(lambda: self._transport.spawn(run()))
        return future

    def _fail(self, error: BaseException) -> None:
        with self.lock:
            self._error = self._error or error
            for entry in self._unstored:
                _resolve(entry.stored)
            self._unstored.clear()

    async def _post(self, route: str, fields: dict[str, object]) -> Any:
        body = _json.encode({"receipt": self._message._receipt, **fields})
        path, waits_for_room = f"{self._path}/{route}", route != "children"
        return await self._retry(lambda: self._transport.request("POST", path, body), waits_for_room)

    async def _read(self, listing: Listing) -> None:
        fields: dict[str, object] = {"waits": True} if listing == "outcomes" else {}
        while True:
            page = await self._post("child-results" if listing == "children" else "memos", fields)
            self.pending_children.update(page.get("pending", ()))
            for each in page.get(listing, ()):
                if listing == "memos":
                    self.memos[each["key"]] = each
                elif listing == "outcomes":
                    self.outcomes[each["key"], each["kind"]] = each
                else:
                    self.children.setdefault(each["key"], {})[each["index"]] = each
            if not page["nextCursor"]:
                return
            fields["cursor"] = page["nextCursor"]

    async def _send_children(self, key: str, jobs: list[dict[str, Any]]) -> None:
        sent = 0

        async def post(page: Sequence[dict[str, Any]]) -> list[None]:
            nonlocal sent
            fields = {"key": key, "count": len(jobs), "at": sent, "jobs": page}
            queues = (job["queue"] for job in page)
            await with_queues(self._transport, queues, lambda: self._post("children", fields))
            sent += len(page)
            return []

        try:
            for page in _workflows.pages(jobs):
                await in_halves(page, post)
        except LanewayError as error:
            if not is_undecided(error):
                raise
            # To wait here could keep every handler from the children that would make room.
            _log.warning("%r sleeps until there is room for its children: %s", self._message, error)
            self.refused_children.add(key)

    async def _write(self) -> None:
        while True:
            with self.lock:
                is_awaited = any(each.stored for each in self._unstored)
            if not is_awaited and not self._transport.stand_in:
                await asyncio.sleep(_TICK_SECONDS - self._loop.time() % _TICK_SECONDS)
            with self.lock:
                self.check()
                entries = list(itertools.islice(self._unstored, _ENTRIES_MAX))
            sizes = itertools.accumulate(len(each.text) for each in entries)
            del entries[max(1, sum(size <= _REQUEST_BYTES for size in sizes)) :]
            await self._store(entries)
            with self.lock:
                self.check()
                for _ in entries:
                    entry = self._unstored.popleft()
                    self._unstored_bytes -= len(entry.text)
                    self._lengths[entry.field] += 1
                    _resolve(entry.stored)
                if not self._unstored:
                    return

    async def _store(self, entries: list[_Entry]) -> None:
        receipt = _json.encode(self._message._receipt)
        # Output comes first, because a memo refers to it.
        items = [
            b'{"receipt":%b,"at":%d,"%b":[%b]}' % (receipt, at, field.encode(), texts)
            for field, at in self._lengths.items()
            if (texts := b",".join(each.text for each in entries if each.field == field))
        ]

        async def append() -> None:
            for error in await _Append.join(self._transport, self._path, items):
                if error:
                    raise error

        await self._retry(append)

    async def _retry(self, request: Callable[[], Awaitable[Any]], waits_for_room: bool = True) -> Any:
        """Even a job that was told to stop makes one attempt, which may save a call."""
        has_warned = False
        for failures in itertools.count(1):
            try:
                return await request()
            except LanewayError as error:
                if not (is_undecided(error) if waits_for_room else _errors.is_worth_retrying(error)):
                    raise
                if self._message.lease_lost:
                    raise JobCancelled from None
                if not has_warned and not _errors.is_worth_retrying(error):
                    has_warned = True
                    _log.warning("%r waits for room for its memos or output: %s", self._message, error)
                await asyncio.sleep(backoff(failures, error))


class _Append:
    """A request that the jobs of one queue share within a turn of the event loop."""

    def __init__(self, transport: Transport, path: str) -> None:
        self._transport, self._path = transport, path
        self._items: list[bytes] = []
        self._results: Results = []
        self._key = transport, path, asyncio.get_running_loop()
        self._task = transport.spawn(self._send())

    @classmethod
    async def join(cls, transport: Transport, path: str, items: list[bytes]) -> Results:
        request = _open_appends.get((transport, path, asyncio.get_running_loop()))
        if not request or not request._has_room(items):
            request = cls(transport, path)
            _open_appends[request._key] = request
        first = len(request._items)
        request._items += items
        await asyncio.shield(request._task)
        return request._results[first : first + len(items)]

    def _has_room(self, items: list[bytes]) -> bool:
        together = self._items + items
        return len(together) <= _ITEMS_MAX and sum(map(len, together)) <= _REQUEST_BYTES

    async def _send(self) -> None:
        try:
            await asyncio.sleep(0)
        finally:
            if _open_appends.get(self._key) is self:
                del _open_appends[self._key]
        self._results = await in_halves(self._items, self._post, VALUE_REFUSALS)

    async def _post(self, items: Sequence[bytes]) -> Results:
        body = b'{"receipts":[%b]}' % b",".join(items)
        try:
            response = await self._transport.request("POST", f"{self._path}/append", body)
        except LanewayError as error:
            if error.status in VALUE_REFUSALS and len(items) > 1:
                raise
            return [error] * len(items)
        return [
            _errors.of_detail(each["error"]) if each.get("error") else None for each in response["results"]
        ]


_open_appends: dict[tuple[Transport, str, asyncio.AbstractEventLoop], _Append] = {}


def _explained(error: LanewayError) -> Exception:
    if error.code == "payload_too_large" or error.status == 413:
        # Another attempt would meet the same limit.
        return DeadLetter(f"payload_too_large: {error}")
    # Such as a value that the broker cannot parse, or a wait in a FIFO queue.
    return DeadLetter(str(error)) if error.status == 400 else error


def _new_future() -> Future[BaseException | None]:
    future: Future[BaseException | None] = Future()
    # A waiter that is cancelled must not cancel it for the others.
    future.set_running_or_notify_cancel()
    return future


def _resolve(future: Pending, error: BaseException | None = None) -> None:
    if future and not future.done():
        # An event loop that waited for it may be closed.
        with contextlib.suppress(RuntimeError):
            future.set_result(error)
