"""Functions that are declared as jobs, and what they get when they run."""

from __future__ import annotations

import copy
import functools
import inspect
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypedDict, TypeVar, cast

from . import _durations, _workflows
from ._arguments import Signature, encode_progress
from ._dispatcher import check_handler, check_result
from ._errors import JobCancelled
from ._message import Message
from ._send import MessageSendOptions, check_names
from ._transport import Settings
from ._workflows import AsyncJobHandle, JobCall

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

    from ._async import AsyncClient

P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C")

# Takes a running job's progress as JSON, in any thread.
Report = Callable[[Message, bytes], None]


class JobOptions(TypedDict, total=False):
    name: str
    """What senders and workers know it by. Default the function's name."""
    max_attempts: int
    """Makes it a dead letter sooner than its queue would."""
    timeout: float | timedelta
    """Seconds for one attempt, instead of the worker's `timeout`."""
    cron: str
    """Runs it at these times, with its default arguments. A worker sets the schedule when it starts."""
    every: int | timedelta
    """Like `cron`, at this interval in seconds."""
    time_zone: str
    """The IANA name of the time zone of `cron`. Default UTC."""


class BaseJob(Generic[C]):
    """What the blocking and the asyncio `Job` share. `C` is the client."""

    def __init__(
        self,
        *,
        attempt: int = 1,
        progress: Any = None,
        results: Mapping[str, Iterable[Any]] | None = None,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        self.id: str | None = None
        """`None` if the broker keeps no record of it, as for a run of a schedule."""
        self.workflow: str | None = None
        self.step: str | None = None
        self.attempt = attempt
        """Counts deliveries from 1."""
        self.attributes = attributes or {}
        self.last_progress = progress
        """The latest progress as a JSON value, which at first is that of an earlier attempt."""
        self.added: dict[str, dict[str, JobCall]] = {}
        """In a test, what `add` was given, by step and key."""
        self._results = results or {}
        # All `None` in a test.
        self._client: C | None = None
        self._message: Message | None = None
        self._report: Report | None = None

    @classmethod
    def _of(cls, client: C, message: Message, report: Report) -> Self:
        record = message._job or {}
        job = cls(attempt=message.attempt, progress=record.get("progress"), attributes=message.attributes)
        job.id, job.workflow, job.step = record.get("id"), record.get("workflow"), record.get("step")
        job._client, job._message, job._report = client, message, report
        return job

    @property
    def cancelled(self) -> bool:
        """Whether to give up, because the job was cancelled, timed out or lost its lease."""
        return self._message is not None and self._message.lease_lost

    def progress(self, value: object) -> None:
        """Saves up to 4 KiB of JSON in the background. Raises `JobCancelled` if the job is `cancelled`."""
        if self.cancelled:
            raise JobCancelled
        text = encode_progress(value)
        self.last_progress = json.loads(text)
        if self._report and self._message and self.id:
            self._report(self._message, text)

    def _workflow(self) -> str:
        if not self.workflow:
            raise RuntimeError("this job is not part of a workflow")
        return self.workflow

    async def _add(self, client: AsyncClient, step: str, calls: Mapping[str, JobCall]) -> int:
        receipt = self._message._receipt if self._message else ""
        return await _workflows.add(client, self._workflow(), step, receipt, _keyed(calls))

    def _add_in_test(self, step: str, calls: Mapping[str, JobCall]) -> int:
        added = self.added.setdefault(step, {})
        new = {key: call for key, call in _keyed(calls).items() if key not in added}
        added.update(new)
        return len(new)


def _keyed(calls: Mapping[str, JobCall]) -> Mapping[str, JobCall]:
    if not isinstance(calls, Mapping) or not all(isinstance(key, str) for key in calls):
        raise TypeError("add takes a dict of calls by text keys, which make a repeat harmless")
    return calls


class AsyncJob(BaseJob["AsyncClient"]):
    """One attempt of a job. To test a job without a broker, pass its function an `AsyncJob()`."""

    async def results(self, step: str) -> AsyncIterator[Any]:
        """The JSON results of the step's jobs that have succeeded, in the order added."""
        if self._client:
            async for result in self._client.workflow_handle(self._workflow()).results(step):
                yield result
        else:
            for result in self._results[step]:
                yield result

    async def add(self, step: str, calls: Mapping[str, JobCall]) -> int:
        """Adds jobs to this job's step or a later one, but none whose key the step has. Returns how many."""
        return await self._add(self._client, step, calls) if self._client else self._add_in_test(step, calls)


class Declared(Generic[P]):
    """What the blocking and the asyncio job function share."""

    _is_async: bool

    def __init__(
        self, settings: Settings, queue: str, function: Callable[..., Any], options: JobOptions
    ) -> None:
        check_handler(function)
        check_names(options, JobOptions)
        functools.update_wrapper(cast(Any, self), function, updated=())
        self.name: str = options.get("name", getattr(function, "__name__", ""))
        self.queue = queue
        self._settings, self._function, self._declared = settings, function, options
        self._signature = Signature(self.name, function)
        self._timeout = _durations.seconds(options["timeout"]) if "timeout" in options else None
        self._attempts_max = options.get("max_attempts")
        self._is_scheduled = "cron" in options or "every" in options
        self._options: MessageSendOptions = {}
        # All jobs of its queue and client, by name.
        self._siblings: dict[str, Declared[...]] = {}
        self._check()

    def _check(self) -> None:
        options, attempts = self._declared, self._attempts_max
        if not isinstance(self.name, str) or not self.name:
            raise ValueError("a job's name must be text that is not empty")
        if inspect.iscoroutinefunction(self._function) and not self._is_async:
            raise TypeError(f"the job {self.name!r} is async, so it needs a queue of AsyncClient")
        if self._is_async and not any(map(inspect.iscoroutinefunction, self._layers())):
            raise TypeError(f"the job {self.name!r} is not async, so it needs a queue of Client")
        if attempts is not None and (not isinstance(attempts, int) or attempts < 1):
            raise ValueError("max_attempts must be an integer of at least 1")
        if self._timeout is not None and not self._timeout > 0:
            raise ValueError("timeout must be positive")
        if "cron" in options and "every" in options:
            raise ValueError("a job takes cron or every, not both")
        if "time_zone" in options and "cron" not in options:
            raise ValueError("time_zone needs cron")
        if self._is_scheduled and (required := self._signature.required):
            raise TypeError(f"the job {self.name!r} has a schedule, so {required[0]!r} needs a default")

    def _layers(self) -> tuple[object, object]:
        return self._function, inspect.unwrap(self._function)

    def _register(self, jobs: dict[str, dict[str, Declared[...]]]) -> Self:
        self._siblings = jobs.setdefault(self.queue, {})
        if self._siblings.setdefault(self.name, self) is not self:
            raise ValueError(f"the queue {self.queue!r} already has a job named {self.name!r}")
        return self

    def options(self, **options: Unpack[MessageSendOptions]) -> Self:
        """A copy whose `send` and `call` use these options. `keep` defaults to a day."""
        check_names(options, MessageSendOptions)
        changed = copy.copy(self)
        changed._options = {**self._options, **options}
        return changed

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> JobCall:
        """The job with these arguments, for a step of a workflow. It sends nothing."""
        return JobCall(self.queue, self.name, self._signature.encode(args, kwargs), self._options)

    def _handle(self, message: Message, report: Report) -> Awaitable[None] | None:
        """Runs one attempt, and leaves its result in the message."""
        raise NotImplementedError

    def _keep(self, message: Message, result: object) -> None:
        check_result(result)
        if inspect.isawaitable(result):
            # Acknowledging it would lose a job whose work never ran.
            raise TypeError(f"the job {self.name!r} returned something that it should have awaited")
        if message._job and result is not None:
            message._result = self._signature.encode_result(result)


class AsyncJobFunction(Declared[P], Generic[P, R]):
    """A function under `@queue.job`. Calling it runs it here, without a broker."""

    _is_async = True

    def __init__(
        self, client: AsyncClient, queue: str, function: Callable[..., Awaitable[R]], options: JobOptions
    ) -> None:
        super().__init__(client._transport.settings, queue, function, options)
        self._client = client

    async def __call__(self, job: AsyncJob, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return cast(R, await self._function(job, *args, **kwargs))

    async def send(self, /, *args: P.args, **kwargs: P.kwargs) -> AsyncJobHandle[R]:
        """Returns when the job is durable. Creates the queue if it is missing."""
        id, duplicate = await _workflows.send(self._client, self.call(*args, **kwargs))
        return AsyncJobHandle(self._client._transport, id, duplicate, self._signature.result)

    async def _handle(self, message: Message, report: Report) -> None:
        job = AsyncJob._of(self._client, message, report)
        self._keep(message, await self._function(job, **self._signature.decode(message.body)))
