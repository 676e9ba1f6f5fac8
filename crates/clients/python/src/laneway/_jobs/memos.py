"""What `job.memo` and `job.emit` do, for blocking and async handlers."""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from threading import RLock
from typing import TYPE_CHECKING, Any

from .. import _json
from .._errors import DeadLetter
from .arguments import encode_memo, encode_output, typed_result

if TYPE_CHECKING:
    from .run_store import RunStore

# The broker's limits.
_KEYS_MAX = 1000
_KEY_BYTES_MAX = 256

# Half-open ranges of places in the job's output.
Spans = list[list[int]]

# The memo calls around the running code, each with the places of what it has emitted.
_calls: ContextVar[tuple[tuple[Run, Spans], ...]] = ContextVar("laneway_memo_calls", default=())


class MemoryStore:
    """Takes the place of a `RunStore` for a job that a test has made."""

    is_lost = False

    def __init__(self, values: dict[str, Any], emitted: list[Any]) -> None:
        self._values, self._emitted = values, emitted
        self.memos = {key: {"value": json.loads(encode_memo(value))} for key, value in values.items()}
        self.next_place, self.lock = 0, RLock()

    def add(self, field: str, text: bytes) -> None:
        entry = json.loads(text)
        if field == "memos":
            self._values[entry["key"]] = entry["value"]
        else:
            self._emitted.append(entry["value"])

    def check(self) -> None:
        """It never fails."""

    load = flush = check_outcome = check


class Run:
    def __init__(self, store: RunStore | MemoryStore) -> None:
        self.store = store
        self._used: set[str] = set()
        self._new_keys = 0

    def emit(self, value: object) -> Future[None] | None:
        text = b'{"value":%b}' % encode_output(value)
        with self.store.lock:
            self._note([[self.store.next_place, self.store.next_place + 1]])
            return self.store.add("output", text)

    def memo(self, key: str, function: Callable[..., Any], call: Callable[[], Any]) -> Any:
        self.wait(self.store.load())
        with self._using(key) as spans:
            if stored := self.store.memos.get(key):
                return self._recall(stored, function)
            if inspect.isawaitable(result := call()):
                getattr(result, "close", lambda: None)()
                raise TypeError(f"the memo {key!r} returned an awaitable, so pass an `async def` function")
            value, storing = self._keep(key, function, result, spans)
        self.wait(storing)
        return value

    async def memo_async(self, key: str, function: Callable[..., Any], call: Callable[[], Any]) -> Any:
        await self.wait_async(self.store.load())
        with self._using(key) as spans:
            if stored := self.store.memos.get(key):
                return self._recall(stored, function)
            result = call()
            value, storing = self._keep(
                key, function, await result if inspect.isawaitable(result) else result, spans
            )
        await self.wait_async(storing)
        return value

    def wait(self, future: Future[None] | None) -> None:
        if future:
            future.result()
        self.store.check()

    async def wait_async(self, future: Future[None] | None) -> None:
        if future:
            await asyncio.wrap_future(future)
        self.store.check()

    def finish(self) -> None:
        """The outcome ends the lease, so the output must be stored first."""
        if future := self.store.flush():
            future.result()
        self.store.check_outcome()

    async def finish_async(self) -> None:
        if future := self.store.flush():
            await asyncio.wrap_future(future)
        self.store.check_outcome()

    @contextmanager
    def _using(self, key: str) -> Iterator[Spans]:
        """A call that fails frees its key, so that the handler can try it again."""
        if not isinstance(key, str) or not 0 < len(key.encode()) <= _KEY_BYTES_MAX:
            raise ValueError(f"a memo's key must be text of 1 to {_KEY_BYTES_MAX} bytes")
        is_new, outer = key not in self.store.memos, _calls.get()
        with self.store.lock:
            if key in self._used:
                raise ValueError(f"this run has already used the memo {key!r}; give each call its own key")
            if is_new and len(self.store.memos) + self._new_keys >= _KEYS_MAX:
                raise DeadLetter(f"the memo {key!r} is beyond the limit of {_KEYS_MAX} for a job")
            self._used.add(key)
            self._new_keys += is_new
        spans: Spans = []
        _calls.set((*outer, (self, spans)))
        try:
            yield spans
        except BaseException:
            with self.store.lock:
                self._used.remove(key)
                self._new_keys -= is_new
            raise
        finally:
            _calls.set(outer)

    def _recall(self, stored: Mapping[str, Any], function: Callable[..., Any]) -> Any:
        value = typed_result(function, stored.get("value"))
        if spans := stored.get("output"):
            with self.store.lock:
                self._note(spans)
                self.store.add("output", _json.encode({"repeat": spans}))
        return value

    def _keep(
        self, key: str, function: Callable[..., Any], result: object, spans: Spans
    ) -> tuple[Any, Future[None] | None]:
        text = encode_memo(result)
        value = typed_result(function, json.loads(text))
        with self.store.lock:
            output = b',"output":%b' % _json.encode(spans) if spans else b""
            return value, self.store.add(
                "memos", b'{"key":%b,"value":%b%b}' % (_json.encode(key), text, output)
            )

    def _note(self, added: Spans) -> None:
        # In a test mode, a job can run inside another's call.
        for spans in (spans for run, spans in _calls.get() if run is self):
            for start, end in added:
                if spans and spans[-1][1] == start:
                    spans[-1][1] = end
                else:
                    spans.append([start, end])


def is_async(function: Callable[..., Any]) -> bool:
    layers = function, inspect.unwrap(function), type(function).__call__
    return any(map(inspect.iscoroutinefunction, layers))
