"""The blocking forms of jobs and workflows."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Coroutine,
    Generator,
    Iterable,
    Iterator,
    Mapping,
)
from contextlib import suppress
from datetime import timedelta
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, cast, overload

from .. import _middleware
from .._clients import Backend, BlockingClient
from .._errors import NotFoundError
from .._follow import JobEvent
from .._message import Message, Sent
from .._producer import MessageProducer
from .._send import encode_message
from .._threads import run_async_job
from .._transport import Transport, run_test_jobs
from .._workflows import AsyncWorkflowHandle, Plan, WorkflowOptions
from ..django import _connections as django_connections
from . import memos
from .bulk import Bulk, Calls
from .calls import JobCall, send_item
from .functions import BaseJob, Declared, Report, step_jobs
from .handles import AsyncJobHandle, JobState, after_send, result_of, wait_seconds, warn_if_in_job
from .waits import NO_DEFAULT, Children, Wait

if TYPE_CHECKING:
    from .. import _views as views

P = ParamSpec("P")
R = TypeVar("R", covariant=True)
T = TypeVar("T")


class JobHandle(Generic[R]):
    """A job that was sent. `client.job(id)` makes one in any process."""

    _is_in_outbox = False
    # Its record, if its send has seen its end.
    _end: views.Job | None = None

    def __init__(
        self,
        client: BlockingClient,
        id: str,
        duplicate: bool = False,
        convert: Callable[[Any], R] | None = None,
    ) -> None:
        self.id = id
        self.duplicate = duplicate
        """It existed before the call that returned this handle."""
        self._client, self._convert = client, convert

    def status(self) -> views.Job:
        """The broker's description of it, with its `state`. Raises `NotFoundError` once it is not kept."""
        return self._client._run(lambda client: self._via(client).status())

    def result(self, timeout: float | timedelta | None = None) -> R:
        """Waits for the end. Raises `JobError` unless it succeeded. A `TimeoutError` cancels nothing."""
        warn_if_in_job()
        return result_of(self.id, self._wait(wait_seconds(timeout)), self._convert)

    def _wait(self, seconds: float, started: float | None = None) -> views.Job:
        async def wait(client: Backend) -> views.Job:
            handle = self._via(client)
            left = await handle._wait_for_relay(seconds) if self._is_in_outbox else seconds
            return await handle._wait(left, started)

        run_test_jobs(is_waiting=True)
        if not self._is_in_outbox and (running := self._client._running()):
            left = seconds if started is None else started + seconds - monotonic()
            started = started or monotonic()
            if job := self._via(running)._wait_here(left):
                return job
        return self._client._run(wait)

    def follow(self, after: str | None = None) -> Generator[JobEvent]:
        """Yields the job's events from its beginning, or after the one with this `id`, until its `end`.

        It goes on through a failover without a gap or a repeat. Each follower holds a connection.
        """
        run_test_jobs(is_waiting=True)
        thread, client = self._client._backend()
        handle = self._via(client)
        handle._is_in_outbox = self._is_in_outbox
        batches = handle._follow(after)

        async def read() -> list[JobEvent] | None:
            return await anext(batches, None)

        try:
            while (batch := thread.run(read())) is not None:
                yield from batch
        finally:
            # The garbage collector may run this in any thread, so it must not wait.
            with suppress(RuntimeError):
                thread.loop.call_soon_threadsafe(lambda: client._transport.spawn(_close(batches)))

    def cancel(self) -> bool:
        """Also stops it if it is running. False if it has already succeeded."""
        return self._client._run(lambda client: self._via(client).cancel())

    def wake(self, signal: object = None, *, name: str | None = None) -> bool:
        """Gives up to 64 KiB of JSON to the job's `wait_for(name)`, even before the job gets there.

        It returns false and changes nothing if that wait already has a value or has timed out, or if the job
        has ended. Without a `name`, it ends the job's `Sleep`, or else its next one, and gives it up to 4 KiB
        as `job.signal`. It then raises an error with the code `job_ended` if the job has ended.
        """
        is_stored = self._client._run(lambda client: self._via(client).wake(signal, name=name))
        run_test_jobs()
        return is_stored

    def _via(self, client: Backend) -> AsyncJobHandle[Any]:
        return AsyncJobHandle(client._transport, self.id)

    def __repr__(self) -> str:
        return f"JobHandle(id={self.id!r})"


async def _close(batches: AsyncGenerator[object]) -> None:
    # After Ctrl-C it is still running, and its cancellation closes it.
    with suppress(RuntimeError):
        await batches.aclose()


class WorkflowHandle:
    """A workflow that was started. `client.workflow_handle(id)` makes one in any process."""

    def __init__(self, client: BlockingClient, id: str, duplicate: bool = False) -> None:
        self.id = id
        self.duplicate = duplicate
        """It existed before the call that returned this handle."""
        self._client = client

    def status(self) -> views.Workflow:
        """The broker's description of it, with its `state`. Raises `NotFoundError` once it is not kept."""
        return self._client._run(lambda client: self._via(client).status())

    def wait(self, timeout: float | timedelta | None = None) -> views.Workflow:
        """Returns the `status` once it has ended or is parked. A `TimeoutError` cancels nothing."""
        run_test_jobs(is_waiting=True)
        return self._client._run(lambda client: self._via(client).wait(timeout))

    def cancel(self) -> bool:
        """Also stops its running jobs. False if it has already succeeded."""
        return self._client._run(lambda client: self._via(client).cancel())

    def jobs(self, step: str, state: JobState | None = None) -> Iterator[views.Job]:
        """The `status` of each job of a step, in the order added."""

        def page(cursor: str) -> tuple[list[views.Job], str | None]:
            return self._client._run(lambda via: self._via(via)._page(step, state, cursor))

        cursor: str | None = ""
        while cursor is not None:
            jobs, cursor = page(cursor)
            yield from jobs

    def results(self, step: str) -> Iterator[Any]:
        """The JSON results of the step's jobs that have succeeded, in the order added."""
        return (job.get("result") for job in self.jobs(step, "succeeded"))

    def _via(self, client: Backend) -> AsyncWorkflowHandle:
        return AsyncWorkflowHandle(client._transport, self.id)

    def __repr__(self) -> str:
        return f"WorkflowHandle(id={self.id!r})"


class Workflow(Plan):
    """Steps that are still to be started."""

    def __init__(self, client: BlockingClient, options: WorkflowOptions) -> None:
        super().__init__(options)
        self._client = client

    def start(self) -> WorkflowHandle:
        """Creates the workflow, wholly or not at all. It can start with 1,000 jobs, which can add more."""
        steps, jobs = self._copy()
        _middleware.prepare(self._client._middleware, jobs)
        handle = WorkflowHandle(self._client, *self._client._run(lambda via: self._start(via, steps)))
        run_test_jobs()
        return handle


class Job(BaseJob[BlockingClient]):
    """One attempt of a job. To test a job without a broker, pass its function a `Job()`."""

    def results(self, step: str) -> Iterator[Any]:
        """The JSON results of the step's jobs that have succeeded, in the order added."""
        if not self._client:
            return iter(self._results[step])
        return WorkflowHandle(self._client, self._workflow()).results(step)

    def add(self, step: str, calls: Mapping[str, JobCall]) -> int:
        """Adds jobs to this job's step or a later one, but none whose key the step has. Returns how many."""
        if not self._client:
            return self._add_in_test(step, calls)
        jobs = step_jobs(calls)
        _middleware.prepare(self._client._middleware, jobs)
        return self._client._run(lambda client: self._add(client, step, jobs))

    def memo(self, key: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """The value that this job has stored under `key`. Without one, it calls `function` and stores that.

        A crash between the call and its commit repeats the call, and an error stores nothing. The value
        passes through JSON and the function's return annotation, also in the first run, and one that would
        not arrive whole makes the job a dead letter. A run can use each key once. If `function` is async,
        await the result.
        """
        run = self._open_run()
        memo = run.memo_async if memos.is_async(function) else run.memo
        return cast(T, memo(key, function, partial(function, *args, **kwargs)))

    def emit(self, value: object) -> None:
        """Adds up to 256 KiB of JSON to the job's output. Raises `JobCancelled` if the job is `cancelled`.

        It returns at once, unless 1 MiB is still to be stored. All output is stored before the job's outcome.
        """
        run = self._open_run()
        run.wait(run.emit(value))

    def wait_for(
        self, name: str, timeout: float | timedelta | None = None, *, default: Any = NO_DEFAULT
    ) -> Any:
        """The JSON value of the first `wake` with this name. Until there is one, it raises `Suspended`.

        The job then sleeps without a handler, and its function runs again from the start. `timeout` counts
        from the first run that got here. After it, the result is `default`, or else `WaitTimeout` is raised.
        """
        return Wait(name, "wake", timeout, default).block(self._open_run(), ())

    def sleep(self, key: str, seconds: float | timedelta) -> None:
        """A wait that only times out, after up to 366 days."""
        Wait(key, "sleep", seconds, None).block(self._open_run(), ())

    def child(self, key: str, call: JobCall, *, return_errors: bool = False) -> Any:
        """Like `children`, for one call and its result."""
        return Children(key, [call], return_errors, True).block(self._open_run(), self._chain)

    def children(self, key: str, calls: Iterable[JobCall], *, return_errors: bool = False) -> list[Any]:
        """Sends each call exactly once, waits like `wait_for` until all have ended, and returns the results.

        A child without a result raises `JobError`, or with `return_errors` has that error in its place.
        """
        wait = Children(key, calls, return_errors, False)
        return cast("list[Any]", wait.block(self._open_run(), self._chain))

    def _connection(self) -> tuple[Transport, asyncio.AbstractEventLoop]:
        thread, client = cast(BlockingClient, self._client)._backend()
        return client._transport, thread.loop


def run_coroutine(message: Message, job: Callable[[], Awaitable[T]]) -> T:
    if Transport.stand_in and Transport.stand_in.is_in_memory:
        return django_connections.with_test_connections(lambda each: run_async_job(message, each), job)
    return run_async_job(message, job)


class JobFunction(Declared[P], Generic[P, R]):
    """A function under `@queue.job`. Calling it runs it here, without a broker."""

    _is_async = False
    _client: BlockingClient

    def __call__(self, job: Job, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return cast(R, self._run_here(job, *args, **kwargs))

    def send(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Returns when the job is durable. Creates the queue if it is missing."""
        return self._send(self.call(*args, **kwargs))

    def send_and_wait(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Like `send` and then `result`, in one request if the job ends within a second.

        After `options(wait_timeout=…)` it raises `JobTimeoutError`, and the job goes on. That error, and any
        `LanewayError` after the send, has the job's id as `job_id`.
        """
        warn_if_in_job()
        started = monotonic()
        handle = self._send(self.call(*args, **kwargs), is_awaited=True)
        with after_send(handle.id):
            job = handle._end or handle._wait(self._wait_seconds, started)
        return cast(R, result_of(handle.id, job, self._signature.result))

    def send_many(self, calls: Calls, /) -> list[JobHandle[R]]:
        """Sends a job for each dict of arguments or `call`, and returns their handles once all are durable.

        It reads up to 1,000 at a time. If any fails, `SendManyError` says which.
        """
        bulk, chain = Bulk(self, calls), self._client._middleware
        while bulk.has_more:
            for item in bulk.read_page():
                try:
                    _middleware.prepare(chain, [item])
                except Exception as error:
                    bulk.reject(error)
            self._client._run(bulk.send_page)
            run_test_jobs()
        return bulk.handles()

    def send_atomic(self, /, *args: P.args, **kwargs: P.kwargs) -> JobHandle[R]:
        """Writes the job to the outbox in Django's current transaction, so it is sent only if that commits.

        With a `unique_key` or `dedup_id` there is no handle, and it returns `None`.
        """
        call = self.call(*args, **kwargs)
        if not django_connections.is_loaded():
            raise RuntimeError(
                "send_atomic needs Django; without it, run the SQL of outbox_insert(job.call(...))"
            )
        from ..django import _outbox

        return cast("JobHandle[R]", _outbox.send(self, call, self._send))

    def _send(self, call: JobCall, is_awaited: bool = False) -> JobHandle[R]:
        def send(attributes: Mapping[str, str] | None) -> JobHandle[R]:
            item = call._kept_item(attributes)
            sent = self._store(item, self._waiting_request(item) if is_awaited else None)
            return cast("JobHandle[R]", self._handle_of_sent(sent))

        handle = _middleware.send(
            self._client._middleware, self.queue, call.arguments, call._attributes(), send
        )
        run_test_jobs()
        return handle

    def _store(self, item: dict[str, Any], waiting: bytes | None) -> Sent:
        running = None if Transport.stand_in else self._client._running()
        producer = running._producers.get((MessageProducer, self.queue)) if running else None
        if producer and producer.create_queue:
            # The event loop creates a missing queue.
            with suppress(NotFoundError):
                return self._client._send(MessageProducer, self.queue, encode_message(item), waiting)
        return self._client._run(lambda client: send_item(client, self.queue, item, waiting))

    def _handle_of(self, id: str, is_in_outbox: bool = False) -> JobHandle[R]:
        handle: JobHandle[R] = JobHandle(self._client, id, False, self._signature.result)
        handle._is_in_outbox = is_in_outbox
        return handle

    def _handle(self, message: Message, report: Report) -> None:
        job = Job._of(self._client, message, report)

        def run() -> object:
            arguments = self._signature.decode(message.body)
            if message._attempt.confirm_start:
                message._attempt.confirm_start()
            if job._memo_run:
                job._memo_run.begin_function()
            try:
                result = self._function(job, **arguments)
                if inspect.isawaitable(result) and any(map(inspect.iscoroutinefunction, self._layers())):
                    return self._keep(message, run_coroutine(message, lambda: result))
                return self._keep(message, result)
            finally:
                if job._memo_run:
                    job._memo_run.end_function()

        has_failed = True
        try:
            with self._running(job, message):
                _middleware.run(self._client._middleware, job, run)
            has_failed = False
        finally:
            if job._memo_run:
                job._memo_run.finish(has_failed)
                job._sleep_if_suspended(job._memo_run, message)


if TYPE_CHECKING:

    class CoroutineJobFunction(JobFunction[P, R]):
        """The type of an `async def` job of a blocking client."""

        async def __call__(self, job: Job, /, *args: P.args, **kwargs: P.kwargs) -> R: ...  # type: ignore[override]


class JobDecorator(Protocol):
    @overload
    def __call__(
        self, function: Callable[Concatenate[Job, P], Coroutine[Any, Any, T]], /
    ) -> CoroutineJobFunction[P, T]: ...

    @overload
    def __call__(self, function: Callable[Concatenate[Job, P], T], /) -> JobFunction[P, T]: ...
