"""Results in KV, and waiting for them.

A result's entry is a record: its payload or the name of its chunks, and the queues of the processes that wait
for it. One transaction writes the record and sends it to those queues, so no waiter can miss it.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import queue as queues
import threading
from base64 import b64decode, b64encode
from collections import OrderedDict
from collections.abc import Collection, Iterator, Sequence
from time import monotonic
from typing import Any

import msgspec
from celery import states

from .._errors import LanewayError, NotFoundError, TransactionError
from .._sources import MessageSource, Settlement
from .._transport import backoff, new_id
from ._session import DAY, EXPIRES_AFTER_MIN, WAIT, Session, lasting, operation

_log = logging.getLogger("laneway")

Record = dict[str, Any]
# Each record comes with its key. `None` says that all keys have been read once.
Inbox = queues.SimpleQueue[tuple[str, Record] | LanewayError | None]

# In base64, and with the watchers, it fits into a value of 64 KiB.
_CHUNK_BYTES = 40_000
_CHUNKS_PER_CALL = 50
_KEYS_PER_READ = 4096
_WATCHERS_MAX = 100
# A larger record is announced without its payload.
_PUSHED_CHARS_MAX = 4096
_EXPECTED_MAX = 10_000
# A result that is pushed sooner than this needs no request of its waiter.
_PUSH_PATIENCE = 0.25
# Repairs what removes a watcher, such as `forget` in another process.
_RECHECK_SECONDS = 60
_LEASE_SECONDS = 60
_ACKS_PER_REQUEST = 50


class Results:
    def __init__(self, session: Session) -> None:
        self._session = session

    async def pack(self, payload: bytes, seconds: float | None) -> Record:
        if len(payload) <= _CHUNK_BYTES:
            with contextlib.suppress(UnicodeDecodeError):
                text = payload.decode()
                # Escapes can make text several times as long.
                if len(msgspec.json.encode(text)) <= _CHUNK_BYTES:
                    return {"text": text}
            return {"base64": b64encode(payload).decode()}
        record = {"chunks": new_id(), "count": -(-len(payload) // _CHUNK_BYTES)}
        # They are written before their record, and must not expire before it.
        expiry = lasting(seconds and seconds + 2 * self._session.transport.settings.delivery_timeout)
        writes = [
            operation("put", key, value=b64encode(payload[at : at + _CHUNK_BYTES]).decode(), **expiry)
            for key, at in zip(self._chunks(record), range(0, len(payload), _CHUNK_BYTES), strict=True)
        ]
        for start in range(0, len(writes), _CHUNKS_PER_CALL):
            await self._session.operate(writes[start : start + _CHUNKS_PER_CALL])
        return record

    async def unpack(self, record: Record) -> bytes | None:
        """`None` if the record has no payload, or has been replaced or deleted since it was read."""
        keys = self._chunks(record)
        if not keys:
            return inline(record)
        chunks = await self._session.kv.get_many(keys)
        return b"".join(b64decode(chunks[key].value) for key in keys) if len(chunks) == len(keys) else None

    async def discard(self, records: Collection[Record]) -> None:
        keys = [key for record in records for key in self._chunks(record)]
        await self._session.operate([operation("delete", key) for key in keys])

    def _chunks(self, record: Record) -> list[str]:
        return [self._session.key(f"chunk/{record['chunks']}/{at}") for at in range(record.get("count", 0))]

    async def read(self, keys: Sequence[str]) -> dict[str, tuple[Record, int]]:
        """Those that exist, each with its version."""
        found = {}
        for start in range(0, len(keys), _KEYS_PER_READ):
            entries = await self._session.kv.get_many(keys[start : start + _KEYS_PER_READ])
            found |= {key: (entry.value, entry.version) for key, entry in entries.items()}
        return found

    async def get(self, keys: Sequence[str]) -> list[bytes | None]:
        found, payloads = await self.read(keys), []
        for key in keys:
            record = found.get(key, ({}, 0))[0]
            if (payload := await self.unpack(record)) is None and "chunks" in record:
                # A later state has replaced it.
                payload = await self.unpack((await self.read([key])).get(key, ({}, 0))[0])
            payloads.append(payload)
        return payloads

    async def put(
        self, key: str, payload: bytes, seconds: float | None, state: str = "", watcher: str | None = None
    ) -> None:
        """A success is never replaced, so a repeated task cannot change a result that may have been read."""
        new, gone = await self.pack(payload, seconds), set[str]()
        old: Record = {}
        version = 0
        while old.get("state") != states.SUCCESS:
            watchers = sorted({*old.get("watchers", ()), *filter(None, [watcher])} - gone)
            record = {**new, "state": state, "number": old.get("number", 0) + 1}
            is_small = len(new.get("text") or new.get("base64") or "") <= _PUSHED_CHARS_MAX
            message = {"body": json.dumps([key, record if is_small else None])}
            if state not in states.READY_STATES:
                record["watchers"] = watchers[:_WATCHERS_MAX]
            write = operation("put", key, value=record, expect=version, required=True, **lasting(seconds))
            sends = [{"queue": name, "message": message} for name in watchers]
            response = await self._session.commit([write], sends)
            if (reason := response.get("reason")) == "kv_precondition":
                old, version = response["value"] or {}, response["version"] or 0
            elif reason == "queue_not_found":
                gone |= {name for name in watchers if name in response["error"]} or set(watchers)
            elif reason:
                raise TransactionError(response["error"], reason)
            else:
                new, old = old, new
                break
        # After a lost response, both are this call's.
        if new.get("chunks") != old.get("chunks"):
            await self.discard([new])

    async def delete(self, key: str) -> None:
        old, _ = await self._session.operate([operation("get", key), operation("delete", key)])
        await self.discard([old.get("value") or {}])

    async def watch(self, keys: Sequence[str], watcher: str, seconds: float | None) -> dict[str, Record]:
        """Adds the watcher to each record that is not final, and returns all records."""
        found, records = await self.read(keys), {}
        while keys:
            writes = []
            for key in keys:
                record, version = found.get(key, ({}, 0))
                records[key], watchers = record, record.get("watchers", [])
                if record.get("state") not in states.READY_STATES and watcher not in watchers:
                    value = {**record, "watchers": [watcher, *watchers][:_WATCHERS_MAX]}
                    expiry = lasting(seconds if record.get("state") else DAY)
                    writes.append(operation("put", key, value=value, expect=version, **expiry))
            failed = [result for result in await self._session.operate(writes) if not result["applied"]]
            found = {each["key"]: (each.get("value") or {}, each.get("version") or 0) for each in failed}
            keys = list(found)
        return records


def inline(record: Record) -> bytes | None:
    """The payload, if it is in the record itself."""
    if "text" in record:
        return str(record["text"]).encode()
    return b64decode(record["base64"]) if "base64" in record else None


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
        # The tasks that were sent with the queue's name, each with its latest record if one has come.
        self._expected: OrderedDict[str, Record | None] = OrderedDict()

    def expect(self, key: str) -> str | None:
        """The queue to push a new task's result to. A process that has not waited lately has none."""
        if not self._has_queue or monotonic() - self._waited > WAIT:
            return None
        with self._lock:
            self._expected[key] = None
            if len(self._expected) > _EXPECTED_MAX:
                self._expected.popitem(last=False)
        return self._queue

    def forget(self, key: str) -> None:
        with self._lock:
            self._expected.pop(key, None)

    @contextlib.contextmanager
    def watching(self, keys: Collection[str], seconds: float | None) -> Iterator[Inbox]:
        """Yields an inbox that gets the keys' records, possibly repeated and out of order."""
        inbox: Inbox = queues.SimpleQueue()
        self._waited = monotonic()
        with self._lock:
            patience = _PUSH_PATIENCE if self._has_queue and all(key in self._expected for key in keys) else 0
            pending = []
            for key in keys:
                self._inboxes.setdefault(key, []).append(inbox)
                if record := self._expected.pop(key, None):
                    inbox.put((key, record))
                if not record or record["state"] not in states.READY_STATES:
                    pending.append(key)
        tasks: list[asyncio.Task[None]] = []
        if pending:
            spawn = self._session.transport.spawn
            self._session.soon(lambda: tasks.append(spawn(self._register(pending, seconds, patience, inbox))))
        try:
            yield inbox
        finally:
            self._waited = monotonic()
            with self._lock:
                for key in keys:
                    self._inboxes[key].remove(inbox)
                    if not self._inboxes[key]:
                        del self._inboxes[key]
            if pending:
                self._session.soon(lambda: tasks[0].cancel())

    async def _register(self, keys: list[str], seconds: float | None, patience: float, inbox: Inbox) -> None:
        await asyncio.sleep(patience)
        failures = 0
        while keys:
            try:
                # Results that are ready need no queue.
                records = {key: record for key, (record, _) in (await self._results.read(keys)).items()}
                keys = _report(keys, records, inbox)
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
                elif key in self._expected and record["number"] > (self._expected[key] or {}).get(
                    "number", 0
                ):
                    self._expected[key] = record


def _report(keys: list[str], records: dict[str, Record], inbox: Inbox) -> list[str]:
    """Hands over the records, and returns the keys that have no final one."""
    for item in records.items():
        inbox.put(item)
    inbox.put(None)
    return [key for key in keys if records.get(key, {}).get("state") not in states.READY_STATES]
