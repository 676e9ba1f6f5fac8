"""Waiting for results without polling. Workers send them to a queue that belongs to the waiting process."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import queue as queues
import threading
from collections import OrderedDict
from collections.abc import Collection, Generator
from concurrent.futures import CancelledError
from time import monotonic
from typing import Any

from celery import exceptions

from .._errors import LanewayError
from .._receives import Receives
from ._results import Record, Results, is_ready, is_small
from ._session import EXPIRES_AFTER_MIN, WAIT, Session

# Each record comes with its key. `None` says that records may have been missed.
Inbox = queues.SimpleQueue[tuple[str, Record] | None]

# Of the tasks that are sent in a row, the first few have their results pushed. Reading the others in batches
# costs less.
_PUSHED_IN_A_ROW_MAX = 4
_READ_AHEAD = 100
_EXPECTED_MAX = 10_000
# A result that is pushed sooner than this needs no request of its waiter.
_PUSH_PATIENCE = 0.1
# However short the timeout, a result that is ready gets this long to be read.
_READ_SECONDS_MIN = 2.0
_RETRY_SECONDS = 0.5
# Repairs what removes a watcher, such as `forget` in another process.
_RECHECK_SECONDS = 60
# Notices need no ack, because they expire while they are leased.
_NOTICE_SECONDS = 60


class Watcher:
    """Receives the records that this process waits for. It stops after a long poll in which nobody waited."""

    def __init__(self, session: Session) -> None:
        self._session, self._results = session, session.part(Results)
        self._queue = session.queue_name(f"celery-results.{session.id}")
        self._is_receiving, self._waited = False, 0.0
        self._receives = Receives()
        self._lock = threading.Lock()
        self._inboxes: dict[str, list[Inbox]] = {}
        # The tasks that were sent with the queue's name or read ahead, each with its final record, if known.
        self._expected: OrderedDict[str, Record | None] = OrderedDict()
        # The other tasks that this process has sent, in order.
        self._unread: OrderedDict[str, None] = OrderedDict()
        self._sent_in_a_row = 0

    def expect(self, key: str) -> str | None:
        """The queue to push a new task's result to, if this process is likely to wait for it at once."""
        with self._lock:
            self._sent_in_a_row += 1
            is_pushed = self._is_receiving and self._sent_in_a_row <= _PUSHED_IN_A_ROW_MAX
            _remember(self._expected if is_pushed else self._unread, key, None)
        return self._queue if is_pushed else None

    def forget(self, key: str) -> None:
        with self._lock:
            self._expected.pop(key, None)
            self._unread.pop(key, None)

    def follow(
        self, pending: Collection[str], deadline: float, seconds: float | None
    ) -> Generator[tuple[str, Record] | None, None, None]:
        """Yields records until the caller has emptied `pending`, and `None` after a second without one.

        Records may be repeated and out of order.
        """
        keys, inbox = list(pending), Inbox()
        read_at = min(monotonic() + _PUSH_PATIENCE, deadline) if self._subscribe(keys, inbox) else 0
        try:
            while pending:
                if inbox.empty() and monotonic() >= read_at:
                    read_at = self._session.run(self._refresh(list(pending), inbox, deadline, seconds))
                try:
                    entry = inbox.get(timeout=max(0, min(min(read_at, deadline) - monotonic(), 1)))
                    read_at = read_at if entry else min(read_at, monotonic() + _RETRY_SECONDS)
                except queues.Empty:
                    if read_at > deadline and monotonic() >= deadline:
                        raise exceptions.TimeoutError("The operation timed out.") from None
                    entry = None
                yield entry
        finally:
            self._waited = monotonic()
            with self._lock:
                for key in keys:
                    self._inboxes[key].remove(inbox)
                    if not self._inboxes[key]:
                        del self._inboxes[key]

    def _subscribe(self, keys: list[str], inbox: Inbox) -> bool:
        """Returns whether every record has come already, or is to be pushed."""
        with self._lock:
            self._sent_in_a_row, is_expected = 0, all(key in self._expected for key in keys)
            for key in keys:
                self._inboxes.setdefault(key, []).append(inbox)
                # Results tend to be read in the order of sending, so the earlier ones are not wanted.
                while key in self._unread:
                    self._unread.popitem(last=False)
                if record := self._expected.pop(key, None):
                    inbox.put((key, record))
        return is_expected

    async def _refresh(self, keys: list[str], inbox: Inbox, deadline: float, seconds: float | None) -> float:
        """Reads the records, and watches those that are not final. Returns the time for the next read."""

        async def refresh() -> None:
            # Results that are ready need no queue.
            if unready := _report(keys, await self._read_ahead(keys), inbox):
                await self._start()
                _report(unready, await self._results.watch(unready, self._queue, seconds), inbox)

        try:
            await asyncio.wait_for(refresh(), max(deadline - monotonic(), _READ_SECONDS_MIN))
        except (LanewayError, asyncio.TimeoutError) as error:
            if isinstance(error, LanewayError) and not error.retryable:
                raise
            return monotonic() + _RETRY_SECONDS
        return monotonic() + _RECHECK_SECONDS

    async def _read_ahead(self, keys: list[str]) -> dict[str, Record]:
        with self._lock:
            ahead = list(itertools.islice(self._unread, _READ_AHEAD))
        found = await self._results.read(list({*keys, *ahead}))
        with self._lock:
            for key in ahead:
                if key in self._unread and key in found and is_ready(record := found[key].value):
                    del self._unread[key]
                    if is_small(record):
                        _remember(self._expected, key, record)
        return {key: found[key].value for key in keys if key in found}

    async def _start(self) -> None:
        if not self._is_receiving:
            create = self._session.create_temporary_queue
            await create(self._queue, EXPIRES_AFTER_MIN, retention=_NOTICE_SECONDS)
        # Another waiter may have started it meanwhile.
        if not self._is_receiving:
            self._is_receiving = True
            threading.Thread(target=self._receive, name="laneway-results", daemon=True).start()

    def _receive(self) -> None:
        """It has its own thread, because the event loop would add much to the time of a short task."""
        path = f"/v1/queues/{self._queue}/receive"
        request = {"maxMessages": 100, "visibilityTimeout": _NOTICE_SECONDS, "waitTime": WAIT}
        try:
            # The waiters then read again, which reports an error that lasts. The process's exit cancels.
            with contextlib.suppress(LanewayError, CancelledError):
                while self._inboxes or monotonic() - self._waited < WAIT:
                    with self._receives.attempt() as ids:
                        messages = self._session.attempt(path, request, WAIT, ids)["messages"]
                    notices = [json.loads(each["body"]) for each in messages if each["receiveCount"] == 1]
                    for key, record in sorted(notices, key=lambda notice: (notice[1] or {}).get("number", 0)):
                        self._publish(key, record)
        finally:
            with self._lock:
                self._is_receiving = False
                for inbox in set().union(*self._inboxes.values()):
                    inbox.put(None)

    def _publish(self, key: str, record: Record | None) -> None:
        if not record and key in self._inboxes:
            record = self._results.get_record(key)
        with self._lock:
            for inbox in self._inboxes.get(key, ()):
                inbox.put((key, record) if record else None)
            if not record:
                self._expected.pop(key, None)
            elif key in self._expected and is_ready(record):
                self._expected[key] = record


def _remember(known: OrderedDict[str, Any], key: str, record: Record | None) -> None:
    known[key] = record
    if len(known) > _EXPECTED_MAX:
        known.popitem(last=False)


def _report(keys: list[str], records: dict[str, Record], inbox: Inbox) -> list[str]:
    """Hands over the records, and returns the keys that have no final one."""
    for item in records.items():
        inbox.put(item)
    return [key for key in keys if not is_ready(records.get(key, {}))]
