"""One run's memos, output and suspension, for blocking and async handlers."""

from __future__ import annotations

import asyncio
import copy
import inspect
import json
import time
import weakref
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from time import monotonic
from typing import TYPE_CHECKING, Any, NoReturn

from .. import _json
from .._errors import DeadLetter, JobCancelled, Suspended
from .._worker.dispatcher import error_of
from . import memo_values
from .arguments import encode_output
from .log import running_log
from .memo_calls import Call, Spans

if TYPE_CHECKING:
    from .functions import BaseJob
    from .run_store import MemoryStore, Pending, RunStore

# The broker's limits.
_KEYS_MAX = 10_000
_KEY_BYTES_MAX = 256

# How long a run waits for its calls in flight, and the first and the longest pause between two checks.
_DRAIN_SECONDS_MAX = 300
_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX = 0.01, 0.1
# The only key of a stored value that stands for one without a JSON form. It has the error.
_UNSTORABLE = "laneway.unstorable"

# The innermost memo call around the running code. In a test mode, a job can run inside another's call.
_current: ContextVar[tuple[Run, Call] | None] = ContextVar("laneway_memo_call", default=None)


class Run:
    def __init__(self, store: RunStore | MemoryStore, job: BaseJob[Any]) -> None:
        # The job refers to its run, and a cycle would keep the memos in memory.
        self.store, self._job = store, weakref.ref(job)
        self._root = Call()
        self._used: dict[str, Call] = {}
        self._running: set[Call] = set()
        # The keys of the running calls that will add a memo.
        self._new_keys: set[str] = set()
        # By key, the wire form of the waits that have no outcome.
        self.waits: dict[str, dict[str, object]] = {}
        self.is_suspended = self._has_function_ended = self._is_ending = False
        self._ended_calls = 0
        # Followers have got output of a call that has failed.
        self._must_reset = False
        # A handler that caught this error could repeat a call, or go on with a changed value.
        self._fatal: str | None = None

    def emit(self, value: object) -> Pending:
        text = b'{"value":%b}' % encode_output(value)
        with self.store.lock:
            if not (call := self._caller()):
                self._fail(
                    "a thread has emitted while several memos were running, and it is unknown for which; "
                    "start it with asyncio.to_thread or contextvars.copy_context().run"
                )
            self.check_open(call)
            return self._add_output(call, text)

    def memo(self, key: str, function: Callable[..., Any], invoke: Callable[[], Any]) -> Any:
        for seconds in self._while_orphan_runs(key):
            time.sleep(seconds)
        with self.using(key) as call, self._inside(call, key):
            self.wait(self.store.load("memos"))
            if self._is_stored(key):
                return self._recall(call, key, function)
            if inspect.isawaitable(result := invoke()):
                getattr(result, "close", lambda: None)()
                raise TypeError(f"the memo {key!r} returned an awaitable, so pass an `async def` function")
            value, storing = self._keep(call, key, function, result)
            self.wait(storing)
            return value

    async def memo_async(self, key: str, function: Callable[..., Any], invoke: Callable[[], Any]) -> Any:
        for seconds in self._while_orphan_runs(key):
            await asyncio.sleep(seconds)
        with self.using(key) as call, self._inside(call, key):
            call.task = asyncio.current_task()
            await self.wait_async(self.store.load("memos"))
            if self._is_stored(key):
                return self._recall(call, key, function)
            if inspect.isawaitable(result := invoke()):
                result = await result
            value, storing = self._keep(call, key, function, result)
            await self.wait_async(storing)
            return value

    def wait(self, future: Pending) -> None:
        self.store.check(future.result() if future else None)

    async def wait_async(self, future: Pending) -> None:
        error = await asyncio.wrap_future(future) if future else None
        self.store.check(error)

    @contextmanager
    def using(self, key: str) -> Iterator[Call]:
        """A call that fails frees its key and those of its nested calls, so that it can be tried again."""
        if not isinstance(key, str) or not 0 < len(key.encode()) <= _KEY_BYTES_MAX:
            raise ValueError(f"the key of a memo or a wait must be text of 1 to {_KEY_BYTES_MAX} bytes")
        with self.store.lock:
            if (earlier := self._used.get(key)) and (earlier.is_running or not earlier.is_dropped()):
                state = "is still running" if earlier.is_running else "is over"
                raise ValueError(
                    f"this run has already used the key {key!r} for a call that {state}; give each memo and "
                    "wait its own key"
                )
            call = self._used[key] = Call(self._caller() or self._root)
            call.is_running = True
            self._running.add(call)
        try:
            yield call
        except BaseException:
            with self.store.lock:
                call.has_failed = True
                self._must_reset |= call.has_output and not (call.is_waiting and self.is_suspended)
            raise
        finally:
            with self.store.lock:
                call.is_running, call.task = False, None
                self._running.remove(call)
                self._ended_calls += 1

    def check_open(self, caller: Call | None) -> None:
        """Only the calls in flight go on in a run that is over, so a caught suspension approves nothing."""
        if self._fatal:
            raise DeadLetter(self._fatal)
        is_over = self.is_suspended or self._is_ending
        if is_over and not (caller and any(each.is_in_flight for each in caller.lineage())):
            raise Suspended if self.is_suspended else JobCancelled

    def add_wait(self, call: Call, key: str, wait: dict[str, object]) -> None:
        with self.store.lock:
            self.waits[key] = wait
            for each in call.lineage():
                each.is_waiting = True

    def suspend(self) -> NoReturn:
        # A task that the function has left behind must not hide its outcome.
        self.is_suspended |= not self._has_function_ended
        raise Suspended

    async def suspend_async(self, key: str) -> NoReturn:
        """The other branches first get as far as they can, because a `TaskGroup` will cancel them."""
        if task := asyncio.current_task():
            # Only the first wait's exception is awaited, and asyncio would log the others as errors.
            task.add_done_callback(error_of)
        ended = -1

        def is_busy() -> bool:
            # The error of a call that has just ended may still be on its way to the handler.
            nonlocal ended
            before, ended = ended, self._ended_calls
            return before != ended or self._has_calls_in_flight()

        try:
            for seconds in self._while(is_busy):
                await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            if not self.is_suspended:
                self.waits.pop(key, None)
            raise
        self.suspend()

    def begin_function(self) -> None:
        """A middleware may call it again."""
        self._has_function_ended = False
        self.check_open(None)

    def end_function(self) -> None:
        """Raises what the function may have caught, so that middleware sees the real outcome."""
        self._has_function_ended = True
        self.check_open(None)

    def finish(self, has_failed: bool) -> None:
        """The outcome ends the lease, so the calls in flight and the output must be stored first."""
        for seconds in self._drain(has_failed):
            time.sleep(seconds)
        if future := self.store.flush():
            future.result()
        self._check_outcome()

    async def finish_async(self, has_failed: bool) -> None:
        with closing(self._drain(has_failed)) as pauses:
            for seconds in pauses:
                await asyncio.sleep(seconds)
        if future := self.store.flush():
            await asyncio.wrap_future(future)
        self._check_outcome()

    def _drain(self, has_failed: bool) -> Generator[float]:
        self._is_ending = self._has_function_ended = True
        # No later run will read the memos of a job that succeeds.
        if has_failed or self.is_suspended or self._fatal:
            try:
                yield from self._while(self._has_calls_in_flight)
            finally:
                # They would overlap the next run.
                for task in filter(None, [each.task for each in self._running.copy()]):
                    with suppress(RuntimeError):
                        task.get_loop().call_soon_threadsafe(task.cancel)
        # After a failure, the next attempt makes followers discard everything.
        if not has_failed or self.is_suspended:
            with self.store.lock, suppress(Exception, JobCancelled):
                self._take_back()

    def _check_outcome(self) -> None:
        self.store.check_outcome()
        if self._fatal:
            raise DeadLetter(self._fatal)

    def _has_calls_in_flight(self) -> bool:
        with self.store.lock:
            return any(each.is_in_flight for each in self._running)

    def _while_orphan_runs(self, key: str) -> Iterator[float]:
        """A nested call may outlive the failure of the call around it, whose retry needs its value."""
        call = self._used.get(key) if isinstance(key, str) else None
        return self._while(lambda: bool(call and call.is_in_flight and call.is_dropped()))

    def _while(self, condition: Callable[[], bool]) -> Iterator[float]:
        """Yields pauses, which suit any thread and event loop."""
        deadline, seconds = monotonic() + _DRAIN_SECONDS_MAX, _PAUSE_SECONDS_MIN
        while condition() and not self.store.is_cancelled and monotonic() < deadline:
            yield seconds
            seconds = min(2 * seconds, _PAUSE_SECONDS_MAX)

    def _has_context(self) -> bool:
        return getattr(running_log.get(), "__self__", self) is self._job()

    def _caller(self) -> Call | None:
        """A thread without the job's context works for the handler's memo. `None` if there are several."""
        if (current := _current.get()) and current[0] is self:
            return current[1]
        if self._has_context():
            return self._root
        calls = {each for each in self._running if each.may_own_threads}
        innermost = calls - {each.parent for each in calls}
        return None if len(innermost) > 1 else next(iter(innermost), self._root)

    @contextmanager
    def _inside(self, call: Call, key: str) -> Iterator[None]:
        self.check_open(call.parent)
        call.may_own_threads, outer = self._has_context(), _current.get()
        _current.set((self, call))
        try:
            yield
            if call.parent is self._root:
                # Nothing can free its key, so its value need not stay in memory.
                self.store.memos[key] = {}
        finally:
            self._new_keys.discard(key)
            _current.set(outer)

    def _fail(self, reason: str) -> NoReturn:
        self._fatal = self._fatal or reason
        raise DeadLetter(reason) from None

    def _is_stored(self, key: str) -> bool:
        if key in self.store.memos:
            return True
        with self.store.lock:
            if len(self.store.memos) + len(self._new_keys) >= _KEYS_MAX:
                raise DeadLetter(f"the memo {key!r} is beyond the limit of {_KEYS_MAX} keys for a job")
            self._new_keys.add(key)
            self._take_back()
        return False

    def _recall(self, call: Call, key: str, function: Callable[..., Any]) -> Any:
        stored = self.store.memos[key]
        if isinstance(value := stored.get("value"), dict) and value.keys() == {_UNSTORABLE}:
            self._fail(f"{value[_UNSTORABLE]}, under a new key")
        if spans := stored.get("output"):
            with self.store.lock:
                self._add_output(call, _json.encode({"repeat": spans}), spans)
        # A retry of the call around it reads it again.
        return memo_values.decode(function, value if call.parent is self._root else copy.deepcopy(value))

    def _keep(
        self, call: Call, key: str, function: Callable[..., Any], result: object
    ) -> tuple[Any, Pending]:
        """Stores the value before it judges it, so that neither a retry nor a replay repeats the call."""
        if call.is_waiting and self.is_suspended:
            raise Suspended
        try:
            text = memo_values.encode(key, result)
        except DeadLetter as error:
            if self.store.keeps_retrying:
                self._add_memo(call, key, _json.encode({_UNSTORABLE: error.reason}))
            self._fail(error.reason)
        storing = self._add_memo(call, key, text)
        value = memo_values.decode(function, json.loads(text))
        if reason := memo_values.describe_loss(key, result, value):
            self._fail(reason)
        return value, storing

    def _add_memo(self, call: Call, key: str, value: bytes) -> Pending:
        with self.store.lock:
            output = b',"output":%b' % _json.encode(spans) if (spans := call.spans()) else b""
            entry = b'{"key":%b,"value":%b%b}' % (_json.encode(key), value, output)
            self.store.memos[key] = json.loads(entry)
            self._new_keys.remove(key)
            return self.store.add("memos", entry)

    def _add_output(self, call: Call, entry: bytes, repeated: Spans | None = None) -> Pending:
        if call.has_failed:
            return None
        if call.is_dropped():
            # Its own memo needs the output, and followers must not keep it.
            self._must_reset = True
        else:
            self._take_back()
        call.note(repeated or [[self.store.next_place, self.store.next_place + 1]])
        return self.store.add("output", entry)

    def _take_back(self) -> None:
        """Followers discard all output, and get the rest again. It is put off in case the run fails."""
        if self._must_reset and self.store.may_reset:
            self._must_reset = False
            self.store.add("output", b'{"reset":true}')
            if spans := self._root.spans():
                self.store.add("output", _json.encode({"repeat": spans}))


def is_async(function: Callable[..., Any]) -> bool:
    layers = function, inspect.unwrap(function), type(function).__call__
    return any(map(inspect.iscoroutinefunction, layers))
