"""The state of chords. A member is counted in the commit that stores it, and so only once."""

from __future__ import annotations

import math
import sys
from dataclasses import dataclass
from typing import Any

from .._errors import UnavailableError
from .._kv import Entry
from .._transport import escape, new_id
from ._results import Results
from ._session import DAY, Operation, Session, lasting, operation

# Parts cannot be renewed together, so they must outlast the slowest member. A finished chord deletes them.
_SECONDS_MIN = 30 * DAY
# One counter holds a chord's whole progress, so that members contend for one key. Each adds 1, and the size,
# which may be known only later, adds the rest up to `_COMPLETE`.
_COMPLETE = 10**12
_FINISHED = 2 * _COMPLETE


@dataclass(frozen=True)
class Parts:
    header: bytes | None
    """Only a header with nested groups is stored."""
    members: list[bytes]
    run: str
    """It is empty unless the chord has been applied again."""
    version: int
    """Of the counter."""


class Chord:
    """Its methods block."""

    def __init__(self, session: Session, group_id: str, seconds: float | None) -> None:
        self._session, self._results = session, session.part(Results)
        self._prefix = session.key(f"chord/{escape(group_id)}/")
        self._counter = session.key(f"chord-count/{group_id}")
        self._origins = session.key(f"chord-origin/{escape(group_id)}/")
        self._seconds = seconds and max(seconds, _SECONDS_MIN)

    def _commit(self, name: str, value: object, delta: int, version: int = 0, *more: Operation) -> Any:
        """Writes a part if it has this version, and adds to the counter, unless the chord is finished."""
        conditions = {"required": True, **lasting(self._seconds)}
        count = operation("incr", self._counter, delta=delta, max=(_COMPLETE + _FINISHED) // 2, **conditions)
        write = operation("put", self._prefix + name, value=value, expect=version, **conditions)
        if name.startswith("member/"):
            return self._results.commit([count, write])
        return self._session.post(*self._session.commit_request([count, write, *more]))

    def begin(self, origin: str | None) -> None:
        """A frozen chord keeps its id. Applying it again after its end starts another run.

        A task that runs twice applies it twice with one `origin`, which starts no other run within a day.
        """
        marks = [f"{self._origins}{origin}"] if origin else []
        counter, *found = self._session.operate([operation("get", key) for key in (self._counter, *marks)])
        if any(each.get("value") for each in found):
            return
        # In one commit with the reset, so that a crash between them cannot lose the run.
        writes = [operation("put", key, value=True, expect=0, required=True, **lasting(DAY)) for key in marks]
        if counter.get("value") in (_COMPLETE, _FINISHED) and (version := self.finish(counter["version"])):
            expiry = lasting(self._seconds)
            writes.append(operation("put", self._counter, value=0, expect=version, required=True, **expiry))
            writes.append(operation("put", self._prefix + "run", value=new_id(), **expiry))
        if writes:
            self._session.post(*self._session.commit_request(writes))

    def set_size(self, size: int) -> None:
        response = self._commit("size", size, _COMPLETE - size)
        while response.get("failedIndex") == 1 and (old := response["value"]) != size:
            response = self._commit("size", size, (old or _COMPLETE) - size, response["version"] or 0)

    def set_header(self, payload: bytes) -> None:
        self._commit("header", self._results.pack(payload, self._seconds), 0)

    def add(self, task_id: str) -> None:
        """Waits for one more member."""
        count = operation("incr", self._prefix + "added", delta=1, **lasting(self._seconds))
        self._commit(f"added/{task_id}", {}, -1, 0, count)

    def report(self, task_id: str, index: int | None, payload: bytes) -> Parts | None:
        """Returns the parts if the chord is complete, also to a repeat: the first may have died with them."""
        record = {**self._results.pack(payload, self._seconds), "index": index}
        # A frozen signature can be in a header twice, with one id.
        response = self._commit(f"member/{task_id}/{index}", record, 1)
        if "reason" in response and response["value"] != record:
            self._results.discard([record])
        if "reason" not in response and response["results"][0]["value"] != _COMPLETE:
            return None
        return self._read()

    def finish(self, version: int) -> int | None:
        """Ends the run whose counter has this version. Returns the new one, or None if another has begun."""
        # Listed first and deleted by version, so that the parts of a later run stay.
        entries = self._entries()
        end = operation("put", self._counter, value=_FINISHED, expect=version, required=True, **lasting(DAY))
        response = self._session.post(*self._session.commit_request([end]))
        if "reason" in response and response["value"] != _FINISHED:
            return None
        self._results.discard([entry.value for entry in entries if isinstance(entry.value, dict)])
        self._session.operate([operation("delete", entry.key, expect=entry.version) for entry in entries])
        return int((response if "reason" in response else response["results"][0])["version"])

    def _entries(self) -> list[Entry]:
        return self._session.run(self._session.kv.list(self._prefix, limit=sys.maxsize))

    def _get(self, *names: str) -> list[Any]:
        """The counter's version if the chord is complete, and the values of these parts, at one moment."""
        keys = [self._counter, *(self._prefix + name for name in names)]
        counter, *parts = self._session.operate([operation("get", key) for key in keys])
        return [
            counter.get("value") == _COMPLETE and counter["version"],
            *(part.get("value") for part in parts),
        ]

    def _members(self) -> list[Any]:
        return [entry.value for entry in self._entries() if entry.key.startswith(f"{self._prefix}member/")]

    def _read(self) -> Parts | None:
        version, size, added, header, run = self._get("size", "added", "header", "run")
        if not version:
            return None
        members = self._members()
        if len(members) < size + (added or 0):
            if self._get()[0] != version:
                return None
            raise UnavailableError(f"a member is missing under {self._prefix}", "retry", None, True)
        members.sort(key=lambda record: math.inf if record["index"] is None else record["index"])
        payloads = [self._results.payload(record) or b"" for record in members]
        parts = Parts(self._results.payload(header or {}), payloads, run or "", version)
        # Another worker may have finished the chord, and deleted parts during this read.
        return parts if self._get()[0] == version else None
