"""Results in KV.

A result's entry is a record: its payload or the name of its chunks, and the queues of the processes that wait
for it. One transaction writes the record and sends it to those queues, so no waiter can miss it.
"""

from __future__ import annotations

import contextlib
import json
from base64 import b64decode, b64encode
from collections.abc import Collection, Sequence
from typing import Any

import msgspec
from celery import states

from .._errors import LanewayError, TransactionError
from .._kv import Entry
from .._transport import escape, new_id
from ._session import DAY, Session, commit_request, lasting, operation

Record = dict[str, Any]

# In base64, and with the watchers, it fits into a value of 64 KiB.
_CHUNK_BYTES = 40_000
_CHUNKS_PER_CALL = 50
_KEYS_PER_READ = 4096
_WATCHERS_MAX = 100
# A larger record is announced without its payload, and is not kept for a later `get`.
_SMALL_CHARS_MAX = 4096


class Results:
    """Its methods block, unless they are coroutines."""

    def __init__(self, session: Session) -> None:
        self._session = session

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
            self._session.operate(writes[start : start + _CHUNKS_PER_CALL])
        return record

    def payload(self, record: Record) -> bytes | None:
        """`None` if the record has no payload, or has been replaced or deleted since it was read."""
        if "text" in record:
            return str(record["text"]).encode()
        if not (keys := self._chunks(record)):
            return b64decode(record["base64"]) if "base64" in record else None
        chunks = self._session.run(self.read(keys))
        return b"".join(b64decode(chunks[key].value) for key in keys) if len(chunks) == len(keys) else None

    def discard(self, records: Collection[Record]) -> None:
        """Deletes their chunks."""
        self._session.operate([operation("delete", key) for each in records for key in self._chunks(each)])

    def _chunks(self, record: Record) -> list[str]:
        return [self._session.key(f"chunk/{record['chunks']}/{at}") for at in range(record.get("count", 0))]

    async def read(self, keys: Sequence[str]) -> dict[str, Entry]:
        """Those that exist."""
        found: dict[str, Entry] = {}
        for start in range(0, len(keys), _KEYS_PER_READ):
            found |= await self._session.kv.get_many(keys[start : start + _KEYS_PER_READ])
        return found

    def get_record(self, key: str) -> Record:
        return self._session.post(*commit_request([operation("get", key)]))["results"][0].get("value") or {}

    def get(self, key: str) -> bytes | None:
        """Reads again if a later state replaces the chunks meanwhile."""
        replaced = None
        while (record := self.get_record(key)) != replaced:
            if (payload := self.payload(record)) or "chunks" not in record:
                return payload
            replaced = record
        return None

    def put(
        self, key: str, payload: bytes, seconds: float | None, state: str = "", sender: str | None = None
    ) -> None:
        """A success is never replaced, so a repeated task cannot change what may have been read.

        The queue `sender` gets one attempt at a notice. If none arrives, its process becomes a watcher.
        """
        new, gone = self.pack(payload, seconds), set[str]()
        old: Record = {}
        version = 0
        while old.get("state") != states.SUCCESS:
            watchers = [name for name in old.get("watchers", ()) if name not in gone]
            record = {**new, "state": state, "number": old.get("number", 0) + 1}
            notice = {"body": json.dumps([key, record if is_small(record) else None])}
            if watchers and state not in states.READY_STATES:
                record["watchers"] = watchers
            write = operation("put", key, value=record, expect=version, required=True, **lasting(seconds))
            sends = [{"queue": name, "message": notice} for name in watchers]
            response = self._session.post(*commit_request([write], sends))
            if (reason := response.get("reason")) == "kv_precondition":
                old, version = response["value"] or {}, response["version"] or 0
            elif reason == "queue_not_found":
                gone |= {name for name in watchers if name in response["error"]} or set(watchers)
            elif reason:
                raise TransactionError(response["error"], reason)
            else:
                if sender and sender not in watchers and state in states.READY_STATES:
                    with contextlib.suppress(LanewayError):
                        self._session.attempt(f"/v1/queues/{escape(sender)}/messages", {"messages": [notice]})
                new, old = old, new
                break
        # `new` is now the record that is not stored. After a lost response, both are this call's.
        if new.get("chunks") not in (None, old.get("chunks")):
            self.discard([new])

    def delete(self, key: str) -> None:
        old, _ = self._session.operate([operation("get", key), operation("delete", key)])
        self.discard([old.get("value") or {}])

    async def watch(self, keys: Sequence[str], watcher: str, seconds: float | None) -> dict[str, Record]:
        """Adds the watcher to each record that is not final, and returns all records."""
        found = {key: (entry.value, entry.version) for key, entry in (await self.read(keys)).items()}
        records = {}
        while keys:
            writes = []
            for key in keys:
                record, version = found.get(key, ({}, 0))
                records[key], watchers = record, record.get("watchers", [])
                if not is_ready(record) and watcher not in watchers:
                    value = {**record, "watchers": [watcher, *watchers][:_WATCHERS_MAX]}
                    expiry = lasting(seconds if record.get("state") else DAY)
                    writes.append(operation("put", key, value=value, expect=version, **expiry))
            failed = [result for result in await self._session.apply(writes) if not result["applied"]]
            found = {each["key"]: (each.get("value") or {}, each.get("version") or 0) for each in failed}
            keys = list(found)
        return records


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
