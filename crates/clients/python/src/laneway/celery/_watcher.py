"""Waiting for results without polling."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import queue as queues
import threading
from collections import OrderedDict
from collections.abc import Collection, Iterator
from time import monotonic
from typing import Any

from celery import states

from .._errors import LanewayError, NotFoundError
from .._sources import MessageSource, Settlement
from .._transport import backoff
from ._results import Record, Results, is_small
from ._session import DAY, EXPIRES_AFTER_MIN, WAIT, Session

_log = logging.getLogger("laneway")

# Each record comes with its key. `None` says that all keys have been read once.
Inbox = queues.SimpleQueue[tuple[str, Record] | LanewayError | None]

# Of the tasks that are sent in a row, the first few have their results pushed. Reading the others in batches
# costs less.
_PUSHED_IN_A_ROW_MAX = 4
_READ_AHEAD = 100
_EXPECTED_MAX = 10_000
# A result that is pushed sooner than this needs no request of its waiter.
_PUSH_PATIENCE = 0.1
# Repairs what removes a watcher, such as `forget` in another process.
_RECHECK_SECONDS = 60
_LEASE_SECONDS = 60
_ACKS_PER_REQUEST = 50


class Watcher:
    """Receives the records that this process waits for. It stops after a long poll in which nobody waited."""

    def __init__(self, session: Session) -> None:
        self._session, self._results = session, session.part(Results)
        self._queue = session.queue_name(f"celery-results.{session.id}")
        self._source = MessageSource(session.transport, self._queue)
        self._receiver: asyncio.Task[None] | None = None
        self._has_queue, self._waited = False, 0.0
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
            is_pushed = self._has_queue and self._sent_in_a_row <= _PUSHED_IN_A_ROW_MAX
            _remember(self._expected if is_pushed else self._unread, key, None)
        return self._queue if is_pushed else None

    def forget(self, key: str) -> None:
        with self._lock:
            self._expected.pop(key, None)
            self._unread.pop(key, None)

    @contextlib.contextmanager
    def watching(self, keys: Collection[str], seconds: float | None) -> Iterator[Inbox]:
        """Yields an inbox that gets the keys' records, possibly repeated and out of order."""
        inbox: Inbox = queues.SimpleQueue()
        self._waited, self._sent_in_a_row = monotonic(), 0
        is_pushed, pending = False, []
        with self._lock:
            for key in keys:
                self._inboxes.setdefault(key, []).append(inbox)
                # Results tend to be read in the order of sending, so the earlier ones are not wanted.
                while key in self._unread:
                    self._unread.popitem(last=False)
                is_pushed = len(keys) == 1 and key in self._expected
                if record := self._expected.pop(key, None):
                    inbox.put((key, record))
                else:
                    pending.append(key)
        tasks: list[asyncio.Task[None]] = []
        try:
            if pending and is_pushed and _becomes_ready(inbox):
                pending = []
            if pending:
                spawn = self._session.transport.spawn
                self._session.soon(lambda: tasks.append(spawn(self._register(pending, seconds, inbox))))
            yield inbox
        finally:
            self._waited = monotonic()
            with self._lock:
                for key in keys:
                    self._inboxes[key].remove(inbox)
                    if not self._inboxes[key]:
                        del self._inboxes[key]
            if pending:
                self._session.soon(lambda: [task.cancel() for task in tasks])

    async def _register(self, keys: list[str], seconds: float | None, inbox: Inbox) -> None:
        failures = 0
        while keys:
            try:
                # Results that are ready need no queue.
                keys = _report(keys, await self._read_ahead(keys), inbox)
                if keys:
                    await self._start()
                    keys = _report(keys, await self._results.watch(keys, self._queue, seconds), inbox)
                failures = 0
            except LanewayError as error:
                if not error.retryable:
                    inbox.put(error)
                    return
                failures += 1
            await asyncio.sleep(backoff(failures) if failures else _RECHECK_SECONDS)

    async def _read_ahead(self, keys: list[str]) -> dict[str, Record]:
        with self._lock:
            ahead = list(itertools.islice(self._unread, _READ_AHEAD))
        found = await self._results.read(list({*keys, *ahead}))
        with self._lock:
            for key in ahead:
                record = found.get(key, ({}, 0))[0]
                if key in self._unread and _is_ready(record):
                    del self._unread[key]
                    if is_small(record):
                        _remember(self._expected, key, record)
        return {key: found[key][0] for key in keys if key in found}

    async def _start(self) -> None:
        if not self._has_queue:
            await self._session.create_temporary_queue(self._queue, EXPIRES_AFTER_MIN, retention=60)
            self._has_queue = True
        if not self._receiver or self._receiver.done():
            self._receiver = self._session.transport.spawn(self._receive())

    async def _receive(self) -> None:
        failures, acks = 0, list[Settlement]()
        while self._inboxes or monotonic() - self._waited < WAIT:
            try:
                # Notices may have been lost with a response, or with the queue.
                if failures:
                    await self._start()
                    await self._publish(await self._results.watch([*self._inboxes], self._queue, DAY))
                # Acks cannot wait in a long poll, so they are collected.
                batch, acks = (acks[:100], acks[100:]) if len(acks) >= _ACKS_PER_REQUEST else ([], acks)
                _, messages = await self._source.exchange(batch, 100, _LEASE_SECONDS, WAIT, False)
                acks += [Settlement(message, "ack") for message in messages]
                notices = [message.data for message in messages if message.attempt == 1]
                for key, record in sorted(notices, key=lambda notice: (notice[1] or {}).get("number", 0)):
                    await self._publish({key: record})
                failures = 0
            except LanewayError as error:
                failures += 1
                self._has_queue &= not isinstance(error, NotFoundError)
                _log.debug("cannot receive results: %s", error)
                await asyncio.sleep(backoff(failures))
        self._has_queue = False

    async def _publish(self, records: dict[str, Record]) -> None:
        for key, record in records.items():
            if not record and key in self._inboxes:
                record = (await self._results.read([key])).get(key, ({}, 0))[0]
            with self._lock:
                for inbox in self._inboxes.get(key, ()):
                    inbox.put((key, record))
                if not record:
                    self._expected.pop(key, None)
                elif key in self._expected and _is_ready(record):
                    self._expected[key] = record


def _is_ready(record: Record) -> bool:
    return record.get("state") in states.READY_STATES


def _becomes_ready(inbox: Inbox) -> bool:
    try:
        entry = inbox.get(timeout=_PUSH_PATIENCE)
    except queues.Empty:
        return False
    inbox.put(entry)
    return isinstance(entry, tuple) and _is_ready(entry[1])


def _remember(known: OrderedDict[str, Any], key: str, record: Record | None) -> None:
    known[key] = record
    if len(known) > _EXPECTED_MAX:
        known.popitem(last=False)


def _report(keys: list[str], records: dict[str, Record], inbox: Inbox) -> list[str]:
    """Hands over the records, and returns the keys that have no final one."""
    for item in records.items():
        inbox.put(item)
    inbox.put(None)
    return [key for key in keys if not _is_ready(records.get(key, {}))]
