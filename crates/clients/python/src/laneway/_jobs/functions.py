"""Functions that are declared as jobs, and what they get when they run."""

from __future__ import annotations

import asyncio
import copy
import functools
import inspect
import json
import logging
import math
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from time import monotonic
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypedDict, TypeVar, cast, overload

from .. import _durations, _middleware, _retries, _workflows
from .._clients import Backend, Owner
from .._errors import DeadLetter, JobCancelled, LanewayError, Postpone, RetryAfter, Sleep
from .._message import Message, OnTimeout, Sent
from .._producer import SEND_WAIT_SECONDS
from .._retries import Backoff
from .._send import MessageSendOptions, check_names
from .._transport import Transport, before_call
from .._worker import check_on_timeout
from .._worker.outcomes import Failed, UnknownJob, check_handler, check_result
from . import registry
from .arguments import Signature, encode_progress
from .bulk import Bulk, Calls
from .calls import JobCall, send_item, waiting_request
from .handles import AsyncJobHandle, after_send, end_of, result_of, wait_seconds, warn_if_in_job
from .log import new_line, running_log
from .memos import Run
from .run_store import MemoryStore, RunStore
from .waits import NO_DEFAULT, Children, Wait

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

    from .. import _wire as wire

_log = logging.getLogger("laneway.jobs")
_charging = threading.Lock()

P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C")
T = TypeVar("T")

# Takes a running job's progress as JSON, or a line of its log, in any thread.
Report = Callable[[Message, "bytes | wire.DeliveryLogLine"], None]


Errors = type[BaseException] | tuple[type[BaseException], ...]

# The job that runs the tasks of `django.tasks` whose modules are not imported yet.
OTHER_TASKS = "<django.tasks>"

# The broker's limits. A job with more open waits sleeps on the others in a later run.
_CHARGE_MAX = 1_000_000_000
_WAITS_MAX = 1000
# A run sends its children again after this time, if the broker had no room for them.
_RESEND_SECONDS = 5


class RetryOptions(TypedDict, total=False):
    max_attempts: int
    """Attempts until it becomes a dead letter, instead of its queue's limit."""
    backoff: float | timedelta | Backoff
    """Seconds after the first failure, which then double, instead of its queue's backoff."""


class JobOptions(RetryOptions, total=False):
    name: str
    """What senders and workers know it by. Default the function's name."""
    retry_on: Errors
    """Any other error that the function raises makes it a dead letter at once."""
    give_up_on: Errors
    """These errors make it a dead letter at once, even if they are in `retry_on`."""
    timeout: float | timedelta
    """Seconds for one attempt, instead of the worker's `timeout`."""
    on_timeout: OnTimeout
    """Whether an attempt that has timed out waits for its function, instead of the worker's `on_timeout`."""
    cron: str
    """Runs it at these times, with its default arguments. A worker sets the schedule when it starts."""
    every: int | timedelta
    """Like `cron`, at this interval in seconds."""
    time_zone: str
    """The IANA name of the time zone of `cron`. Default UTC."""
    unique_key: str | None
    """Skips a scheduled run while a job has this key. If omitted, the schedule keeps the key that it has."""


class BaseJob(Generic[C]):
    """What the blocking and the asyncio `Job` share. `C` is the client."""

    group: str | None = None
    """Its tenant, or in a FIFO queue its group. Pass it on to a follow-up with `options(group=…)`."""
    charged: int | None = None
    """The sum of what `charge` was given in this run."""
    _has_dropped_progress = False
    # Made by the first memo, output or wait.
    _memo_run: Run | None = None

    def __init__(
        self,
        *,
        attempt: int = 1,
        progress: Any = None,
        results: Mapping[str, Iterable[Any]] | None = None,
        attributes: Mapping[str, str] | None = None,
        sleeps: int = 0,
        signal: Any = None,
        group: str | None = None,
        memos: Mapping[str, Any] | None = None,
    ) -> None:
        if memos:
            self.memos.update(memos)
        self.id: str | None = None
        """The same in every attempt. `None` only in a `Job` that a test has made."""
        self.name = self.queue = ""
        self.max_attempts: int | None = None
        """The attempt after which it becomes a dead letter, if the worker knows that."""
        self.workflow: str | None = None
        self.step: str | None = None
        # A subclass may have a `group` of its own.
        if group is not None:
            self.group = group
        self.attempt = attempt
        """Counts deliveries from 1."""
        self.attributes = attributes or {}
        self.last_progress = progress
        """The latest progress as a JSON value, which at first is that of an earlier attempt."""
        self.sleeps = sleeps
        """How many of its runs have ended with `Sleep` or a wait."""
        self.signal = signal
        """The JSON value that it was woken with, or `None`. It stays until the job sleeps again."""
        self.added: dict[str, dict[str, JobCall]] = {}
        """In a test, what `add` was given, by step and key."""
        self._results = results or {}
        # All `None` in a test.
        self._client: C | None = None
        self._message: Message | None = None
        self._report: Report | None = None

    @classmethod
    def _of(cls, client: C, message: Message, report: Report) -> Self:
        record = message._attempt.record
        job = cls(attempt=message.attempt, progress=record.get("progress"), attributes=message.attributes)
        job.id, job.workflow, job.step = (
            record.get("id", message.id),
            record.get("workflow"),
            record.get("step"),
        )
        job.name, job.queue, job.max_attempts = (
            message.attributes["job"],
            message.queue,
            message._attempt.last_attempt,
        )
        job.sleeps, job.signal = record.get("sleeps") or 0, record.get("signal")
        job.group = message.lane
        job._client, job._message, job._report = client, message, report
        return job

    @property
    def cancelled(self) -> bool:
        """Whether to give up, because the job was cancelled, timed out or lost its lease."""
        if self._memo_run and self._memo_run.store.is_lost:
            return True
        return self._message is not None and self._message.lease_lost

    def progress(self, value: object) -> None:
        """Saves up to 4 KiB of JSON in the background. Raises `JobCancelled` if the job is `cancelled`.

        A value that is larger, or is not JSON, is dropped with a warning.
        """
        if self.cancelled:
            raise JobCancelled
        try:
            text = encode_progress(value)
        except DeadLetter as error:
            if not self._has_dropped_progress:
                self._has_dropped_progress = True
                _log.warning("dropped progress of the job %r (id %s): %s", self.name, self.id, error)
            return
        self.last_progress = json.loads(text)
        if self._report and self._message and self._message._attempt.record:
            self._report(self._message, text)

    def log(self, text: object) -> None:
        """Adds a line of up to 4 KiB to the job's log, which keeps its last 16 KiB. It never raises."""
        line = new_line(text)
        if not self._report or not self._message:
            self.logged.append(line["text"])
        elif self._message._attempt.record:
            self._report(self._message, line)

    def charge(self, amount: int) -> None:
        """Adds to what this run has used. At its end, the sum replaces the job's `cost` in the rates."""
        if not isinstance(amount, int) or isinstance(amount, bool) or not 0 <= amount <= _CHARGE_MAX:
            raise ValueError(f"a charge must be an integer from 0 to {_CHARGE_MAX}")
        with _charging:
            self.charged = min((self.charged or 0) + amount, _CHARGE_MAX)
            if self._message and self._message._attempt.record:
                self._message._attempt.charge = self.charged

    @functools.cached_property
    def logged(self) -> list[str]:
        """In a test, what `log` was given."""
        return []

    @functools.cached_property
    def emitted(self) -> list[Any]:
        """In a test, the JSON values that `emit` was given."""
        return []

    @functools.cached_property
    def memos(self) -> dict[str, Any]:
        """In a test, the stored JSON values by key. Pass `memos` to skip those calls, waits and children."""
        return {}

    def _open_run(self) -> Run:
        if self.cancelled:
            raise JobCancelled
        message = self._message
        if message and message._attempt.ended:
            raise RuntimeError("the job's function has returned, so it can store no more")
        if self._memo_run:
            return self._memo_run
        if message and not message._attempt.record:
            raise LanewayError(
                "this job has no record for memos, output or waits: send it with keep", "no_record"
            )
        store = RunStore(*self._connection(), message) if message else MemoryStore(self.memos, self.emitted)
        # Two threads may make the first call.
        return cast(Run, vars(self).setdefault("_memo_run", Run(store, self)))

    def _sleep_if_suspended(self, run: Run, message: Message) -> None:
        if run.is_suspended:
            refused = run.store.refused_children
            waits = [wait for key, wait in run.waits.items() if key not in refused]
            message._attempt.waits = waits[:_WAITS_MAX]
            raise Sleep(_RESEND_SECONDS if refused else 0) from None

    @property
    def _chain(self) -> _middleware.Chain:
        return cast(Owner, self._client)._middleware if self._client else ()

    def _connection(self) -> tuple[Transport, asyncio.AbstractEventLoop]:
        raise NotImplementedError

    def _workflow(self) -> str:
        if not self.workflow:
            raise RuntimeError("this job is not part of a workflow")
        return self.workflow

    async def _add(self, client: Backend, step: str, jobs: list[_workflows.StepJob]) -> int:
        receipt = self._message._receipt if self._message else ""
        return await _workflows.add(client, self._workflow(), step, receipt, jobs)

    def _add_in_test(self, step: str, calls: Mapping[str, JobCall]) -> int:
        added = self.added.setdefault(step, {})
        new = {key: call for key, call in _keyed(calls).items() if key not in added}
        added.update(new)
        return len(new)


def function_for(message: Message, jobs: Mapping[str, Declared[...]]) -> Declared[...]:
    name = message.attributes.get("job", "")
    is_task = name and "backend" in message.attributes
    if job := jobs.get(name) or (jobs.get(OTHER_TASKS) if is_task else None):
        return job
    raise unknown_job(name)


def unknown_job(name: str) -> Failed:
    # A newer worker may know it.
    return UnknownJob("nack", f"unknown job {json.dumps(name[:200])}")


def step_jobs(calls: Mapping[str, JobCall]) -> list[_workflows.StepJob]:
    return [_workflows.step_job(call, key=key) for key, call in _keyed(calls).items()]


def _keyed(calls: Mapping[str, JobCall]) -> Mapping[str, JobCall]:
    if not isinstance(calls, Mapping) or not all(isinstance(key, str) for key in calls):
        raise TypeError("add takes a dict of calls by text keys, which make a repeat harmless")
    return calls


class AsyncJob(BaseJob[Backend]):
    """One attempt of a job. To test a job without a broker, pass its function an `AsyncJob()`."""

    async def results(self, step: str) -> AsyncIterator[Any]:
        """The JSON results of the step's jobs that have succeeded, in the order added."""
        if self._client:
            async for result in _workflows.AsyncWorkflowHandle(
                self._client._transport, self._workflow()
            ).results(step):
                yield result
        else:
            for result in self._results[step]:
                yield result

    async def add(self, step: str, calls: Mapping[str, JobCall]) -> int:
        """Adds jobs to this job's step or a later one, but none whose key the step has. Returns how many."""
        if not self._client:
            return self._add_in_test(step, calls)
        jobs = step_jobs(calls)
        await _middleware.prepare_async(self._client._middleware, jobs)
        return await self._add(self._client, step, jobs)

    @overload
    async def memo(
        self, key: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...

    @overload
    async def memo(self, key: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...

    async def memo(self, key: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Like `laneway.Job.memo`. It awaits what `function` returns, if that is awaitable."""
        return await self._open_run().memo_async(key, function, functools.partial(function, *args, **kwargs))

    async def emit(self, value: object) -> None:
        """Like `laneway.Job.emit`."""
        run = self._open_run()
        await run.wait_async(run.emit(value))

    async def wait_for(
        self, name: str, timeout: float | timedelta | None = None, *, default: Any = NO_DEFAULT
    ) -> Any:
        """Like `laneway.Job.wait_for`. Waits may run side by side."""
        return await Wait(name, "wake", timeout, default).block_async(self._open_run(), ())

    async def sleep(self, key: str, seconds: float | timedelta) -> None:
        """Like `laneway.Job.sleep`."""
        await Wait(key, "sleep", seconds, None).block_async(self._open_run(), ())

    async def child(self, key: str, call: JobCall, *, return_errors: bool = False) -> Any:
        """Like `laneway.Job.child`."""
        return await Children(key, [call], return_errors, True).block_async(self._open_run(), self._chain)

    async def children(self, key: str, calls: Iterable[JobCall], *, return_errors: bool = False) -> list[Any]:
        """Like `laneway.Job.children`."""
        wait = Children(key, calls, return_errors, False)
        return cast("list[Any]", await wait.block_async(self._open_run(), self._chain))

    def _connection(self) -> tuple[Transport, asyncio.AbstractEventLoop]:
        return cast(Backend, self._client)._transport, asyncio.get_running_loop()


class Declared(Generic[P]):
    """What the blocking and the asyncio job function share."""

    _is_async: bool
    # Without a dead-letter queue, it is cancelled after its last attempt. Others may keep retrying there.
    _always_ends = False
    _wait_seconds = math.inf

    def __init__(
        self,
        client: Owner,
        queue: str,
        function: Callable[..., Any],
        options: JobOptions,
        has_handler: bool = True,
    ) -> None:
        check_handler(function)
        check_names(options, JobOptions)
        functools.update_wrapper(cast(Any, self), function, updated=())
        self.name: str = options.get("name", getattr(function, "__name__", ""))
        self.queue = queue
        self._client, self._settings = client, client._settings
        self._function, self._declared, self._has_handler = function, options, has_handler
        self._signature = Signature(self.name, function, has_handler)
        self._timeout = _durations.seconds(options["timeout"]) if "timeout" in options else None
        self._attempts_max = options.get("max_attempts")
        self._is_scheduled = "cron" in options or "every" in options
        self._options: MessageSendOptions = {}
        # All jobs of its queue and client, by name.
        self._siblings: dict[str, Declared[...]] = {}
        self._check()
        # What every send carries, in its wire form.
        self._retries = _retries.encode({"backoff": options.get("backoff")})
        if self._attempts_max:
            self._retries["maxAttempts"] = min(self._attempts_max, _retries.ATTEMPTS_MAX)

    def _check(self) -> None:
        options, attempts = self._declared, self._attempts_max
        if not isinstance(self.name, str) or not self.name:
            raise ValueError("a job's name must be text that is not empty")
        if self._is_async and self._has_handler and not any(map(inspect.iscoroutinefunction, self._layers())):
            raise TypeError(f"the job {self.name!r} is not async, so it needs a queue of Client")
        if attempts is not None and (not isinstance(attempts, int) or attempts < 1):
            raise ValueError("max_attempts must be an integer of at least 1")
        if self._timeout is not None and not self._timeout > 0:
            raise ValueError("timeout must be positive")
        for name, given in (
            ("retry_on", options.get("retry_on", ())),
            ("give_up_on", options.get("give_up_on", ())),
        ):
            classes = given if isinstance(given, tuple) else (given,)
            if not all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
                raise TypeError(f"{name} must be a class of exceptions, or a tuple of them")
        if "cron" in options and "every" in options:
            raise ValueError("a job takes cron or every, not both")
        if "time_zone" in options and "cron" not in options:
            raise ValueError("time_zone needs cron")
        if options.get("unique_key") is not None and not self._is_scheduled:
            raise ValueError("unique_key needs cron or every; for a send, pass it to options")
        check_on_timeout(options.get("on_timeout"))
        if self._is_scheduled and (required := self._signature.required):
            raise TypeError(f"the job {self.name!r} has a schedule, so {required[0]!r} needs a default")

    def _layers(self) -> tuple[object, object]:
        return self._function, inspect.unwrap(self._function)

    def _register(self) -> Self:
        self._siblings = self._client._jobs.setdefault(self.queue, {})
        if not self._has_handler:
            self._client._foreign_jobs.add((self.queue, self.name))
        elif self._siblings.setdefault(self.name, self) is self:
            registry.register(self)
        else:
            raise ValueError(f"the queue {self.queue!r} already has a job named {self.name!r}")
        return self

    def options(
        self, *, wait_timeout: float | timedelta | None = None, **options: Unpack[MessageSendOptions]
    ) -> Self:
        """A copy whose sends and calls use these options. `keep` defaults to a day.

        `wait_timeout` is the seconds after which `send_and_wait` gives up. By default there is no limit.
        """
        check_names(options, MessageSendOptions)
        changed = copy.copy(self)
        changed._options = {**self._options, **options}
        if wait_timeout is not None:
            changed._wait_seconds = wait_seconds(wait_timeout)
        return changed

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> JobCall:
        """The job with these arguments, for a workflow, a transaction or the outbox. It sends nothing."""
        return JobCall(self.queue, self.name, self._signature.encode(args, kwargs), self._options)._of(self)

    def _handle_of(self, id: str, is_in_outbox: bool = False) -> Any:
        raise NotImplementedError

    def _handle_of_sent(self, sent: Sent) -> Any:
        if not sent.job_id:
            raise LanewayError(
                f"the job duplicates the message {sent.id}, which keeps no result", "duplicate"
            )
        handle = self._handle_of(sent.job_id)
        handle.duplicate, handle._end = sent.duplicate, end_of(sent)
        return handle

    def _waiting_request(self, item: Mapping[str, Any]) -> bytes | None:
        return waiting_request(item) if self._wait_seconds >= SEND_WAIT_SECONDS else None

    def _run_here(self, job: object, /, *args: object, **kwargs: object) -> Any:
        if not self._has_handler:
            raise TypeError(f"the job {self.name!r} is only declared here, so it can only be sent")
        return self._function(job, *args, **kwargs)

    def _set_limits(self, message: Message) -> None:
        attempt = message._attempt
        if self._always_ends and attempt.record:
            attempt.can_dead_letter = True
            attempt.last_attempt = attempt.record.get("maxAttempts") or attempt.last_attempt
        attempt.backoff = self._retries.get("backoff")
        attempt.apply_declared_limit(self._attempts_max)

    @contextmanager
    def _running(self, job: BaseJob[Any], message: Message) -> Iterator[None]:
        """Directs `JobLogHandler` to the job, and notes an error that is not to be retried."""
        outer, outer_hook = running_log.get(), before_call.get()
        log = job.log
        running_log.set(log)
        before_call.set(message._attempt.before_call)
        try:
            yield
        except (DeadLetter, Postpone, RetryAfter, Sleep):
            raise
        except Exception as error:
            retry_on, give_up_on = (
                self._declared.get("retry_on", Exception),
                self._declared.get("give_up_on", ()),
            )
            message._attempt.gives_up = isinstance(error, give_up_on) or not isinstance(error, retry_on)
            raise
        finally:
            # A token would be refused if the garbage collector closes an abandoned coroutine.
            if running_log.get() == log:
                running_log.set(outer)
                before_call.set(outer_hook)

    def _handle(self, message: Message, report: Report) -> Awaitable[None] | None:
        """Runs one attempt, and leaves its result in the message."""
        raise NotImplementedError

    def _keep(self, message: Message, result: R) -> R:
        check_result(result)
        if inspect.isawaitable(result):
            # Acknowledging it would lose a job whose work never ran.
            raise TypeError(f"the job {self.name!r} returned something that it should have awaited")
        if message._attempt.record and result is not None:
            message._attempt.result = self._signature.encode_result(result)
        return result


class AsyncJobFunction(Declared[P], Generic[P, R]):
    """A function under `@queue.job`. Calling it runs it here, without a broker."""

    _is_async = True
    _client: Backend

    async def __call__(self, job: AsyncJob, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return cast(R, await self._run_here(job, *args, **kwargs))

    async def send(self, /, *args: P.args, **kwargs: P.kwargs) -> AsyncJobHandle[R]:
        """Returns when the job is durable. Creates the queue if it is missing."""
        return await self._send(self.call(*args, **kwargs))

    async def send_and_wait(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Like `laneway.JobFunction.send_and_wait`."""
        warn_if_in_job()
        started = monotonic()
        handle = await self._send(self.call(*args, **kwargs), is_awaited=True)
        with after_send(handle.id):
            job = handle._end or await handle._wait(self._wait_seconds, started)
        return cast(R, result_of(handle.id, job, self._signature.result))

    async def _send(self, call: JobCall, is_awaited: bool = False) -> AsyncJobHandle[R]:
        client = self._client

        async def send(attributes: Mapping[str, str] | None) -> AsyncJobHandle[R]:
            item = call._kept_item(attributes)
            sent = await send_item(
                client, call.queue, item, self._waiting_request(item) if is_awaited else None
            )
            return cast("AsyncJobHandle[R]", self._handle_of_sent(sent))

        handle = await _middleware.send_async(
            client._middleware, self.queue, call.arguments, call._attributes(), send
        )
        await client._transport.run_test_jobs()
        return handle

    async def send_many(self, calls: Calls, /) -> list[AsyncJobHandle[R]]:
        """Sends a job for each dict of arguments or `call`, and returns their handles once all are durable.

        It reads up to 1,000 at a time. If any fails, `SendManyError` says which.
        """
        bulk, chain = Bulk(self, calls), self._client._middleware
        while bulk.has_more:
            for item in bulk.read_page():
                try:
                    await _middleware.prepare_async(chain, [item])
                except Exception as error:
                    bulk.reject(error)
            await bulk.send_page(self._client)
            await self._client._transport.run_test_jobs()
        return bulk.handles()

    def _handle_of(self, id: str, is_in_outbox: bool = False) -> AsyncJobHandle[R]:
        handle = AsyncJobHandle(self._client._transport, id, False, self._signature.result)
        handle._is_in_outbox = is_in_outbox
        return handle

    async def _handle(self, message: Message, report: Report) -> None:
        job = AsyncJob._of(self._client, message, report)

        async def run() -> object:
            arguments = self._signature.decode(message.body)
            if message._attempt.confirm_start:
                await message._attempt.confirm_start()
            if job._memo_run:
                job._memo_run.begin_function()
            try:
                return self._keep(message, await self._function(job, **arguments))
            finally:
                if job._memo_run:
                    job._memo_run.end_function()

        has_failed = True
        try:
            with self._running(job, message):
                await _middleware.run_async(self._client._middleware, job, run)
            has_failed = False
        finally:
            if job._memo_run:
                await job._memo_run.finish_async(has_failed)
                job._sleep_if_suspended(job._memo_run, message)
