"""Waits: memos whose values come from a wake, a timeout or children."""

from __future__ import annotations

import math
from collections.abc import Iterable
from datetime import timedelta
from typing import Any

from .. import _durations, _middleware, _workflows
from .._errors import SLEEP_MAX, DeadLetter, JobError, WaitTimeout
from .calls import JobCall
from .handles import result_of
from .memo_calls import Call
from .memos import Run
from .run_store import Listing, MemoryStore, RunStore

NO_DEFAULT: Any = object()

# The broker's limit.
_CHILDREN_MAX = 100_000
_CHILD_OPTIONS = (*_workflows.STEP_JOB_OPTIONS, "keep", "ttl")


class Wait:
    """What `wait_for` and `sleep` wait for."""

    listing: Listing = "outcomes"

    def __init__(self, key: str, kind: str, timeout: float | timedelta | None, default: object) -> None:
        self.key, self._kind, self._default = key, kind, default
        self._wire: dict[str, object] = {"key": key, "kind": kind}
        if timeout is not None or kind == "sleep":
            seconds = _durations.seconds(timeout or 0)
            if timeout is None or not 0 <= seconds <= SLEEP_MAX:
                raise ValueError(f"the time must be 0 to {SLEEP_MAX} seconds")
            self._wire["timeout"] = math.ceil(seconds)

    def block(self, run: Run, chain: _middleware.Chain) -> Any:
        with run.using(self.key) as call:
            run.wait(run.store.load(self.listing))
            if not (is_over := self._is_over(run.store)):
                if jobs := self._unsent(run, call):
                    _middleware.prepare(chain, jobs)
                    run.wait(run.store.send_children(self.key, jobs))
                run.add_wait(call, self.key, self._wire)
        return self._value(run.store) if is_over else run.suspend()

    async def block_async(self, run: Run, chain: _middleware.Chain) -> Any:
        with run.using(self.key) as call:
            await run.wait_async(run.store.load(self.listing))
            if not (is_over := self._is_over(run.store)):
                if jobs := self._unsent(run, call):
                    await _middleware.prepare_async(chain, jobs)
                    await run.wait_async(run.store.send_children(self.key, jobs))
                run.add_wait(call, self.key, self._wire)
        return self._value(run.store) if is_over else await run.suspend_async(self.key)

    def _is_over(self, store: RunStore | MemoryStore) -> bool:
        return (self.key, self._kind) in store.outcomes

    def _unsent(self, run: Run, call: Call) -> list[dict[str, Any]]:
        return []

    def _value(self, store: RunStore | MemoryStore) -> Any:
        outcome = store.outcomes[self.key, self._kind]
        if not outcome.get("timedOut"):
            return outcome.get("value")
        if self._default is not NO_DEFAULT:
            return self._default
        error = WaitTimeout(f"the wait for {self.key!r} has timed out")
        error.name = self.key
        raise error


class Children(Wait):
    listing: Listing = "children"

    def __init__(self, key: str, calls: Iterable[JobCall], return_errors: bool, is_single: bool) -> None:
        super().__init__(key, "children", None, NO_DEFAULT)
        self._calls, self._returns_errors, self._is_single = list(calls), return_errors, is_single
        if len(self._calls) > _CHILDREN_MAX:
            raise DeadLetter(f"the children {key!r} are beyond the limit of {_CHILDREN_MAX} for a job")
        for call in self._calls:
            _workflows.check_call(call, "a child", _CHILD_OPTIONS)

    def _is_over(self, store: RunStore | MemoryStore) -> bool:
        if isinstance(store, MemoryStore):
            return not self._calls or self.key in store.memos
        ended = store.children.get(self.key, {})
        if ended and (count := next(iter(ended.values()))["count"]) != len(self._calls):
            raise DeadLetter(
                f"the children {self.key!r} had {count} calls in an earlier run, and now have "
                f"{len(self._calls)}; compute the calls in a memo, or use a new key"
            )
        return len(ended) == len(self._calls)

    def _unsent(self, run: Run, call: Call) -> list[dict[str, Any]]:
        if self.key in run.store.pending_children:
            return []
        run.check_open(call.parent)
        return [{"queue": each.queue, **each._item()} for each in self._calls]

    def _value(self, store: RunStore | MemoryStore) -> Any:
        if isinstance(store, MemoryStore) and self._calls:
            value = store.memos[self.key]["value"]
            given = [value] if self._is_single else value
            jobs = [{"id": "", "state": "succeeded", "result": each} for each in given]
        else:
            jobs = [store.children[self.key][index]["job"] for index in range(len(self._calls))]
        results = [self._result(*pair) for pair in zip(self._calls, jobs, strict=True)]
        return results[0] if self._is_single else results

    def _result(self, call: JobCall, job: Any) -> Any:
        try:
            return result_of(job["id"], job, call._job._signature.result if call._job else None)
        except JobError as error:
            if self._returns_errors:
                return error
            raise
