"""Results in KV. A result's entry is a record: its state, and its payload or the name of its chunks."""

from __future__ import annotations

import contextlib
import logging
import math
import time
from base64 import b64decode, b64encode
from collections import OrderedDict
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, TypeVar

import msgspec
from celery import current_task, states

from .._errors import LanewayError
from .._transport import backoff, new_id
from ._exchanges import is_full
from ._session import Operation, Session, lasting, operation

_log = logging.getLogger("laneway")

T = TypeVar("T")
Record = dict[str, Any]

# In base64, and with the rest of its record, it fits into a value of 64 KiB.
_CHUNK_BYTES = 40_000
_CHUNKS_PER_CALL = 50
# With this query, a call may use the reserves of a full node and a low disk.
_DRAINING = "?draining=true"
# A larger record is not kept for a later `get`.
_SMALL_CHARS_MAX = 4096
# A waiter reads only a key's newest value. So that `on_message` still gets states that follow each other
# quickly, a small record repeats the most recent ones.
_EARLIER_SECONDS = 2.0
_EARLIER_BYTES_MAX = 16_000
_RUNNING_MAX = 128
_NAME_CHARS_MAX = 200
_WARNING_SECONDS = 60


class Results:
    """Its methods block."""

    def __init__(self, session: Session) -> None:
        self._session = session
        # What this process last wrote for its running tasks, with the version. It saves a failed attempt.
        self._running: OrderedDict[str, tuple[Record, int]] = OrderedDict()
        self._warned_at = -math.inf

    def pack(self, payload: bytes, seconds: float | None) -> Record:
        """Also stores the chunks of a large payload."""
        if len(payload) <= _CHUNK_BYTES:
            return _inline_record(payload)
        record = {"chunks": new_id(), "count": -(-len(payload) // _CHUNK_BYTES)}
        # They are written before their record, and must not expire before it.
        expiry = lasting(seconds and seconds + 2 * self._session.transport.settings.delivery_timeout)
        writes = [
            operation("put", key, value=b64encode(payload[at : at + _CHUNK_BYTES]).decode(), **expiry)
            for key, at in zip(self._chunks(record), range(0, len(payload), _CHUNK_BYTES), strict=True)
        ]
        for start in range(0, len(writes), _CHUNKS_PER_CALL):
            part = writes[start : start + _CHUNKS_PER_CALL]
            self._with_room(partial(self._session.operate, part, _DRAINING))
        return record

    def payload(self, record: Record) -> bytes | None:
        """`None` if the record has no payload, or has been replaced or deleted since it was read."""
        if "text" in record:
            return str(record["text"]).encode()
        if not (keys := self._chunks(record)):
            return b64decode(record["base64"]) if "base64" in record else None
        chunks = self._session.run(self._session.kv.get_many(keys))
        return b"".join(b64decode(chunks[key].value) for key in keys) if len(chunks) == len(keys) else None

    def discard(self, records: Collection[Record]) -> None:
        """Deletes their chunks."""
        self._session.operate([operation("delete", key) for each in records for key in self._chunks(each)])

    def _chunks(self, record: Record) -> list[str]:
        return [self._session.key(f"chunk/{record['chunks']}/{at}") for at in range(record.get("count", 0))]

    def get_record(self, key: str, seconds: float = math.inf) -> Record:
        response = self._session.post(*self._session.commit_request([operation("get", key)]), seconds=seconds)
        return response["results"][0].get("value") or {}

    def get(self, key: str, seconds: float = math.inf) -> bytes | None:
        """Reads again if a later state replaces the chunks meanwhile."""
        replaced = None
        while (record := self.get_record(key, seconds)) != replaced:
            if (payload := self.payload(record)) or "chunks" not in record:
                return payload
            replaced = record
        return None

    def put(
        self, key: str, payload: bytes, seconds: float | None, state: str = "", task: object = None
    ) -> None:
        """A success is never replaced, so a repeated task cannot change what may have been read."""
        new, is_final = self.pack(payload, seconds), state in states.READY_STATES
        if isinstance(task, str):
            # For the console.
            new["task"] = task[:_NAME_CHARS_MAX]
        old, version = self._running.pop(key, ({}, 0))
        while True:
            record = _successor(old, new, state)
            write = operation("put", key, value=record, expect=version, required=True, **lasting(seconds))
            try:
                response = (
                    self.commit([write])
                    if is_final
                    else self._session.post(*self._session.commit_request([write]))
                )
            except LanewayError as error:
                if is_final or not state or not is_full(error) or not is_in_task():
                    raise
                self._warn("states such as STARTED are not stored", error)
                self.discard([new])
                return
            if "reason" not in response:
                if state and not is_final:
                    remember(self._running, key, (record, response["results"][0]["version"]), _RUNNING_MAX)
                new, old = old, new
                break
            old, version = response["value"] or {}, response["version"] or 0
            if old.get("state") == states.SUCCESS:
                break
        # `new` is now the record that is not stored. After a lost response, both are this call's.
        if new.get("chunks") not in (None, old.get("chunks")):
            self.discard([new])

    def delete(self, key: str) -> None:
        self._running.pop(key, None)
        old, _ = self._session.operate([operation("get", key), operation("delete", key)])
        self.discard([old.get("value") or {}])

    def commit(self, operations: Sequence[Operation]) -> Any:
        """Stores the outcome of a task, for which a full node has a reserve."""
        path, body = self._session.commit_request(operations)
        return self._with_room(partial(self._session.post, path + _DRAINING, body))

    def _with_room(self, write: Callable[[], T]) -> T:
        """A task waits while the cluster is full, because Celery would take an error for the task's own."""
        failures = 0
        while True:
            try:
                return write()
            except LanewayError as error:
                if not is_full(error) or not is_in_task():
                    raise
                self._warn("a task waits to store its result", error)
            failures += 1
            time.sleep(backoff(failures))

    def _warn(self, what: str, error: LanewayError) -> None:
        if time.monotonic() - self._warned_at > _WARNING_SECONDS:
            self._warned_at = time.monotonic()
            _log.warning("%s: %s; a shorter result_expires keeps fewer results", what, error)


def _successor(old: Record, new: Record, state: str) -> Record:
    record, now = {**new, "state": state, "number": old.get("number", 0) + 1}, time.time()
    if state not in states.READY_STATES:
        record["at"] = now
    if "at" in old and is_small(new):
        last = {name: old[name] for name in ("text", "base64", "state", "number", "at") if name in old}
        earlier = [each for each in (*old.get("earlier", ()), last) if now - each["at"] < _EARLIER_SECONDS]
        while len(msgspec.json.encode(earlier)) > _EARLIER_BYTES_MAX:
            del earlier[0]
        record["earlier"] = earlier
    return record


def is_in_task() -> bool:
    return bool(current_task) and not current_task.request.called_directly


def remember(known: OrderedDict[str, T], key: str, value: T, limit: int) -> None:
    known[key] = value
    if len(known) > limit:
        known.popitem(last=False)


def _inline_record(payload: bytes) -> Record:
    with contextlib.suppress(UnicodeDecodeError):
        text = payload.decode()
        # Escapes can make text several times as long.
        if len(msgspec.json.encode(text)) <= _CHUNK_BYTES:
            return {"text": text}
    return {"base64": b64encode(payload).decode()}


def is_small(record: Record) -> bool:
    return len(record.get("text") or record.get("base64") or "") <= _SMALL_CHARS_MAX


def is_ready(record: Record) -> bool:
    return record.get("state") in states.READY_STATES
