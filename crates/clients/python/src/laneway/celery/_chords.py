"""The state of chords. A member is counted in the commit that stores it, and so only once."""

from __future__ import annotations

import math
import sys
from dataclasses import dataclass

from .._transport import escape
from ._results import Results
from ._session import DAY, Operation, Session, lasting, operation

# Parts cannot be renewed together, so they must outlast the slowest member. A finished chord deletes them.
_SECONDS_MIN = 30 * DAY


@dataclass(frozen=True)
class Parts:
    header: bytes | None
    """Only a header with nested groups is stored."""
    members: list[bytes]


class Chord:
    def __init__(self, session: Session, group_id: str, seconds: float | None) -> None:
        self._session, self._results = session, session.part(Results)
        self._prefix = session.key(f"chord/{escape(group_id)}/")
        self._done = session.key(f"chord-done/{group_id}")
        self._seconds = seconds and max(seconds, _SECONDS_MIN)

    def _write(self, op: str, name: str, **fields: object) -> Operation:
        return operation(op, self._prefix + name, **fields, **lasting(self._seconds))

    def _unless_done(self) -> Operation:
        return operation("check", self._done, expect=0, required=True)

    async def set_size(self, size: int) -> None:
        await self._session.commit([self._unless_done(), self._write("put", "size", value=size)])

    async def set_header(self, payload: bytes) -> None:
        record = await self._results.pack(payload, self._seconds)
        await self._session.commit([self._unless_done(), self._write("put", "header", value=record)])

    async def add(self, task_id: str) -> None:
        """Waits for one more member."""
        once = self._write("putIfAbsent", f"added/{task_id}", value={}, required=True)
        await self._session.commit([self._unless_done(), once, self._write("incr", "count", delta=-1)])

    async def report(self, task_id: str, index: int | None, payload: bytes) -> Parts | None:
        """Returns the parts if the chord is complete, also to a repeat: the first may have died with them."""
        record = {**await self._results.pack(payload, self._seconds), "index": index}
        # A frozen signature can be in a header twice, with one id.
        once = self._write("putIfAbsent", f"member/{task_id}/{index}", value=record, required=True)
        size = operation("get", f"{self._prefix}size")
        count = self._write("incr", "count", delta=1)
        response = await self._session.commit([self._unless_done(), once, count, size])
        if "reason" not in response:
            counted, wanted = response["results"][2:]
        else:
            if response["value"] != record:
                await self._results.discard([record])
            counted, wanted = await self._session.operate([operation("get", f"{self._prefix}count"), size])
        if wanted.get("value") is None or counted.get("value") != wanted["value"]:
            return None
        return await self._read()

    async def _read(self) -> Parts | None:
        entries = await self._session.kv.list(self._prefix, limit=sys.maxsize)
        records = {entry.key.removeprefix(self._prefix): entry.value for entry in entries}
        members = [record for name, record in records.items() if name.startswith("member/")]
        members.sort(key=lambda record: math.inf if record["index"] is None else record["index"])
        payloads = [await self._results.unpack(record) or b"" for record in members]
        header = await self._results.unpack(records.get("header", {}))
        # Another worker may have finished the chord, and deleted parts during this read.
        return None if await self._session.kv.get(self._done) else Parts(header, payloads)

    async def finish(self) -> None:
        await self._session.operate([operation("put", self._done, value=True, **lasting(DAY))])
        entries = await self._session.kv.list(self._prefix, limit=sys.maxsize)
        await self._results.discard([entry.value for entry in entries if isinstance(entry.value, dict)])
        await self._session.operate([operation("delete", entry.key) for entry in entries])
