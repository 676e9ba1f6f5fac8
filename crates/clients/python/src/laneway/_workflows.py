"""Handles of jobs and workflows, and the requests behind them."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import uuid
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from time import monotonic
from typing import TYPE_CHECKING, Any, Generic, Literal, TypedDict, TypeVar, cast

from . import _durations, _json, _middleware, _tracing
from ._errors import JobError, LanewayError, NotFoundError, UnavailableError, is_missing_queue
from ._follow import JobEvent, follow
from ._message import Sent
from ._pickles import with_default_fields
from ._send import MessageSendOptions, check_names, encode_message, message_item
from ._transport import Transport, backoff, escape, in_halves, new_id
from ._transport.blocking import BlockingTransport

if TYPE_CHECKING:
    from . import _views as views
    from ._async import AsyncClient
    from ._jobs.functions import Declared

T = TypeVar("T")
R = TypeVar("R", covariant=True)
S = TypeVar("S", "views.Job", "views.Workflow")

JobState = Literal["waiting", "ready", "running", "succeeded", "failed", "cancelled", "skipped"]
When = Literal["succeeded", "failed", "ended"]
# The wire form of a job in a step.
StepJob = dict[str, Any]

KEEP_DEFAULT = 24 * 3600
# The broker keeps this much of a job's name.
_NAME_BYTES_MAX = 128
# A larger number is probably a Unix time, and would list every job.
_AGE_SECONDS_MAX = 10 * 366 * 24 * 3600
# Below the minute after which many proxies close a quiet connection.
_WAIT_SECONDS_MAX = 20
# A wait without a long poll reads its status at most four times a second, and all of them 1,600 times.
_SHORT_POLL_PAUSE = 0.25
_SHORT_POLL_TURN = 0.005
# The least time between two polls of one wait, and between two short polls of one connection.
_POLL_PAUSE = 0.05
_STEP_JOB_OPTIONS = ("delay", "priority", "attributes", "max_attempts", "backoff", "group")
_PAGE_JOBS_MAX = 1000
# The broker takes 16 MiB, and one message can have 4.
_PAGE_BYTES_MAX = 8 << 20


class WorkflowOptions(TypedDict, total=False):
    key: str | None
    """While a workflow with this key is kept, `start` returns that one."""
    group: str | None
    """The tenant of all its jobs, whose turns, pause and limits they follow."""
    keep: int | timedelta
    """Seconds for which states and results can be read after the end. Default a day."""
    timeout: int | timedelta
    """Seconds after which it is cancelled. Default 7 days."""
    on_failure: Literal["continue", "park"]
    """With `park`, a dead-lettered job holds its step open until it is replayed."""


@with_default_fields
@dataclass(frozen=True)
class JobCall:
    """A job with its arguments, for a workflow, a transaction or the outbox. A job's `call` makes one."""

    queue: str
    name: str
    arguments: Mapping[str, Any]
    options: MessageSendOptions = field(default_factory=MessageSendOptions)

    def _of(self, job: Declared[...]) -> JobCall:
        # It is no field, so that calls compare, print and pickle as plain values.
        object.__setattr__(self, "_declared", job)
        return self

    def __getstate__(self) -> list[object]:
        return [self.queue, self.name, self.arguments, self.options]

    @property
    def _job(self) -> Declared[...] | None:
        return getattr(self, "_declared", None)

    def _attributes(self) -> dict[str, str]:
        return {**(self.options.get("attributes") or {}), "job": self.name}

    def _retries(self) -> dict[str, Any]:
        return self._job._retries if self._job else {}

    def _item(self, attributes: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Its wire form. Its own options replace the retries of its declaration."""
        options: MessageSendOptions = {**self.options, "attributes": attributes or self._attributes()}
        return {**self._retries(), **message_item(self.arguments, options)}

    def _kept_item(self, attributes: Mapping[str, str] | None) -> dict[str, Any]:
        if self.options:
            return {"keep": KEEP_DEFAULT, **self._item(attributes)}
        body, attributes = _json.dumps(self.arguments), _tracing.add_to(attributes or self._attributes())
        return {"keep": KEEP_DEFAULT, **self._retries(), "body": body, "attributes": attributes}

    def _item_with_id(self) -> dict[str, Any]:
        """For a transaction or the outbox, which return the job's handle before the broker has the job."""
        item = {"keep": KEEP_DEFAULT, **self._item()}
        # A duplicate by another key would leave the id without a job.
        if not item.keys() & {"uniqueKey", "dedupId"}:
            item.setdefault("jobId", str(uuid.uuid4()))
        return item


def step_job(call: JobCall, **fields: str) -> StepJob:
    if not isinstance(call, JobCall):
        raise TypeError("a step takes what a job's call(...) returns")
    for name, value in call.options.items():
        if value is not None and name not in _STEP_JOB_OPTIONS:
            raise TypeError(f"a job in a workflow cannot have {name!r}")
    return {"queue": call.queue, **call._item(), **fields}


async def with_queues(client: AsyncClient, queues: Iterable[str], request: Callable[[], Awaitable[T]]) -> T:
    """Creates queues only after a request has missed one, so that the permission to send is enough."""
    try:
        return await request()
    except NotFoundError as error:
        if not is_missing_queue(error):
            raise
    for queue in dict.fromkeys(queues):
        await client.message_queue(queue)._create_for_jobs()
    return await request()


async def send(client: AsyncClient, queue: str, item: dict[str, Any]) -> Sent:
    async def request() -> Sent:
        return await (await client._job_producer(queue).submit(*encode_message(item)))

    return await with_queues(client, [queue], request)


async def add(client: AsyncClient, workflow: str, step: str, receipt: str, jobs: list[StepJob]) -> int:
    path, added = f"{_path('workflows', workflow)}/steps/{escape(step)}/jobs", 0

    async def post(page: Sequence[dict[str, Any]]) -> Any:
        body = {"receipt": receipt, "jobs": page}
        return (await _post_jobs(client, path, body, (job["queue"] for job in page)))["jobs"]

    for page in _pages(jobs):
        added += sum(not job["duplicate"] for job in await in_halves(page, post))
    return added


async def _post_jobs(client: AsyncClient, path: str, body: object, queues: Iterable[str]) -> Any:
    headers = {"Idempotency-Key": new_id()}
    return await with_queues(
        client, queues, lambda: client._transport.call("POST", path, body, headers=headers)
    )


def _pages(jobs: list[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    page: list[dict[str, Any]] = []
    total = 0
    for job in jobs:
        size = len(_json.encode(job))
        if page and (len(page) == _PAGE_JOBS_MAX or total + size > _PAGE_BYTES_MAX):
            yield page
            page, total = [], 0
        page.append(job)
        total += size
    if page:
        yield page


async def list_page(
    transport: Transport,
    queue: str | None,
    name: str | None,
    state: JobState | None,
    since: datetime | float | timedelta | None,
    cursor: str,
) -> tuple[list[views.Job], str | None]:
    given = {
        "queue": queue,
        "name": name and name.encode()[:_NAME_BYTES_MAX].decode(errors="ignore"),
        "state": state,
        "since": None if since is None else _time_of(since).isoformat(),
        "cursor": cursor,
    }
    query = "".join(f"&{field}={escape(text)}" for field, text in given.items() if text)
    page = await transport.call("GET", f"/v1/jobs?limit=100{query}")
    return page["jobs"], page["nextCursor"]


def _time_of(since: datetime | float | timedelta) -> datetime:
    if isinstance(since, datetime) and since.utcoffset() is not None:
        return since
    age = since.total_seconds() if isinstance(since, timedelta) else since
    if isinstance(age, (int, float)) and 0 <= age <= _AGE_SECONDS_MAX:
        return datetime.now(timezone.utc) - timedelta(seconds=age)
    raise ValueError(
        "since must be an age of up to ten years, in seconds or as a timedelta, or a datetime with a time "
        f"zone, not {since!r}"
    )


def _path(collection: str, id: str) -> str:
    if not isinstance(id, str) or not id:
        raise ValueError("an id must be text that is not empty")
    return f"/v1/{collection}/{escape(id)}"


async def _within(seconds: float, request: Awaitable[T]) -> T:
    """Like `asyncio.wait_for`, which before Python 3.12 ignores a cancellation as the request ends."""
    if seconds == math.inf:
        return await request
    task = asyncio.ensure_future(request)
    try:
        if not (await asyncio.wait([task], timeout=seconds))[0]:
            raise asyncio.TimeoutError
        return task.result()
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


class _Record(Generic[S]):
    _collection: str
    _unfinished: tuple[str, ...]

    def __init__(self, transport: Transport, id: str, duplicate: bool = False) -> None:
        self.id = id
        self.duplicate = duplicate
        """It existed before the call that returned this handle."""
        self._transport, self._path = transport, _path(self._collection, id)

    async def status(self) -> S:
        """The broker's description of it, with its `state`. Raises `NotFoundError` once it is not kept."""
        return cast(S, await self._transport.call("GET", self._path))

    async def cancel(self) -> bool:
        """Also stops what is running. False if it has already succeeded."""
        try:
            await self._transport.call("POST", f"{self._path}/cancel", {})
        except LanewayError as error:
            if error.code != "job_ended":
                raise
            return False
        return True

    async def _wait(self, timeout: float | timedelta | None, started: float | None = None) -> S:
        seconds = math.inf if timeout is None else _durations.seconds(timeout)
        if not seconds >= 0:
            raise ValueError("timeout must not be negative")
        await self._transport.run_test_jobs(is_waiting=True)
        deadline = (started or monotonic()) + seconds
        # A timeout that is shorter than a request must still find what has already ended.
        if seconds < 1 and (status := await self.status())["state"] not in self._unfinished:
            return status
        is_watched = True
        while (left := deadline - monotonic()) > 0:
            is_watched = not self._transport.long_polls.locked()
            try:
                status = await (self._long_poll(left) if is_watched else _within(left, self._short_poll()))
            except asyncio.TimeoutError:
                break
            if status["state"] not in self._unfinished:
                return status
            # A node that is shutting down responds at once.
            await asyncio.sleep(_POLL_PAUSE if is_watched else _SHORT_POLL_PAUSE)
        if not is_watched:
            # It may have ended since its last turn.
            with contextlib.suppress(asyncio.TimeoutError):
                status = await _within(self._transport.settings.timeout, self.status())
                if status["state"] not in self._unfinished:
                    return status
        raise TimeoutError(f"the {self._collection[:-1]} {self.id} has not ended after {seconds:g} s")

    def _wait_here(self, timeout: float | timedelta | None) -> S | None:
        """The first long poll, in the caller's thread. `None` if `_wait` must go on."""
        transport, seconds = self._transport, math.inf if timeout is None else _durations.seconds(timeout)
        if not isinstance(transport, BlockingTransport) or not seconds >= 1:
            return None
        wait, status = math.ceil(min(seconds, _WAIT_SECONDS_MAX)), None
        if transport.can_skip_loop(transport.nodes.pick()):
            with contextlib.suppress(UnavailableError):
                status = transport.request_here(f"{self._path}?waitTime={wait}", b"", {}, wait, seconds)
        return cast(S, status) if status and status["state"] not in self._unfinished else None

    async def _long_poll(self, left: float) -> S:
        wait = math.ceil(min(left, _WAIT_SECONDS_MAX))
        async with self._transport.long_polls:
            poll = self._transport.long_poll(
                "GET", lambda seconds: (f"{self._path}?waitTime={seconds}", None), wait
            )
            return cast(S, await _within(left, poll))

    async def _short_poll(self) -> S:
        """Waiting for a long poll instead would leave a result unread for as long as other jobs run."""
        async with self._transport.short_polls:
            status = await self.status()
            if status["state"] in self._unfinished:
                await asyncio.sleep(_SHORT_POLL_TURN)
            return status

    def __repr__(self) -> str:
        return f"{type(self).__name__}(id={self.id!r})"


class AsyncJobHandle(_Record["views.Job"], Generic[R]):
    """A job that was sent. `client.job(id)` makes one in any process."""

    _collection, _unfinished = "jobs", ("waiting", "ready", "running")
    # The relay may not have sent it yet.
    _is_in_outbox = False

    def __init__(
        self,
        transport: Transport,
        id: str,
        duplicate: bool = False,
        convert: Callable[[Any], R] | None = None,
    ) -> None:
        super().__init__(transport, id, duplicate)
        self._convert = convert

    async def result(self, timeout: float | timedelta | None = None) -> R:
        """Waits for the end. Raises `JobError` unless it succeeded. A `TimeoutError` cancels nothing."""
        job = await self._wait(await self._wait_for_relay(timeout) if self._is_in_outbox else timeout)
        return self._result_of(job)

    async def follow(self, after: str | None = None) -> AsyncGenerator[JobEvent]:
        """Like `laneway.JobHandle.follow`."""
        async with contextlib.aclosing(self._follow(after)) as batches:
            async for batch in batches:
                for event in batch:
                    yield event

    async def _follow(self, after: str | None) -> AsyncGenerator[list[JobEvent]]:
        await self._transport.run_test_jobs(is_waiting=True)
        if self._is_in_outbox:
            await self._wait_for_relay(None)
        async with contextlib.aclosing(follow(self._transport, self._path, after)) as batches:
            async for batch in batches:
                yield batch

    def _result_of(self, job: views.Job) -> R:
        if job["state"] != "succeeded":
            why = "".join(f": {text}" for text in (job["reason"], job["error"]) if text)
            ended = "failed" if job["state"] == "failed" else f"was {job['state']}"
            error = JobError(f"the job {self.id} {ended}{why}", f"job_{job['state']}")
            error.job_id, error.state = self.id, job["state"]
            error.reason, error.error = job["reason"], job["error"]
            raise error
        return self._convert(job["result"]) if self._convert else cast(R, job["result"])

    async def wake(self, signal: object = None) -> None:
        """Ends the job's sleep, or else its next one, and gives it up to 4 KiB of JSON as `job.signal`.

        Raises an error with the code `job_ended` if the job has ended.
        """
        headers = {"Idempotency-Key": new_id()}
        await self._transport.call("POST", f"{self._path}/wake", {"signal": signal}, headers=headers)
        await self._transport.run_test_jobs()

    async def _wait_for_relay(self, timeout: float | timedelta | None) -> float:
        """Returns the time that is left. A row that was rolled back ends in `NotFoundError`."""
        seconds, started = math.inf if timeout is None else _durations.seconds(timeout), monotonic()
        for failures in itertools.count(1):
            try:
                await self.status()
                break
            except NotFoundError:
                if monotonic() - started >= seconds:
                    raise TimeoutError(
                        f"the job {self.id} has not left the outbox after {seconds:g} s"
                    ) from None
                if (
                    monotonic() - started >= self._transport.settings.delivery_timeout
                    or self._transport.stand_in
                ):
                    raise
            await asyncio.sleep(min(backoff(failures), started + seconds - monotonic()))
        return max(0, started + seconds - monotonic())


class AsyncWorkflowHandle(_Record["views.Workflow"]):
    """A workflow that was started. `client.workflow_handle(id)` makes one in any process."""

    _collection, _unfinished = "workflows", ("running",)

    async def wait(self, timeout: float | timedelta | None = None) -> views.Workflow:
        """Returns the `status` once it has ended or is parked. A `TimeoutError` cancels nothing."""
        return await self._wait(timeout)

    async def jobs(self, step: str, state: JobState | None = None) -> AsyncIterator[views.Job]:
        """The `status` of each job of a step, in the order added."""
        cursor: str | None = ""
        while cursor is not None:
            jobs, cursor = await self._page(step, state, cursor)
            for job in jobs:
                yield job

    async def results(self, step: str) -> AsyncIterator[Any]:
        """The JSON results of the step's jobs that have succeeded, in the order added."""
        async for job in self.jobs(step, "succeeded"):
            yield job["result"]

    async def _page(
        self, step: str, state: JobState | None, cursor: str
    ) -> tuple[list[views.Job], str | None]:
        query = "".join(
            f"&{name}={escape(text)}" for name, text in [("state", state), ("cursor", cursor)] if text
        )
        page = await self._transport.call("GET", f"{self._path}/steps/{escape(step)}/jobs?limit=100{query}")
        return page["jobs"], page["nextCursor"]


class Plan:
    """What the blocking and the asyncio workflow share."""

    def __init__(self, options: WorkflowOptions) -> None:
        check_names(options, WorkflowOptions)
        self._settings = _json.given(
            key=options.get("key"),
            groupId=options.get("group"),
            keep=_durations.whole_seconds(options.get("keep")),
            timeout=_durations.whole_seconds(options.get("timeout")),
            onFailure=options.get("on_failure"),
        )
        self._steps: list[dict[str, Any]] = []

    def step(
        self, name: str, calls: Iterable[JobCall] = (), *, after: Sequence[str] = (), when: When = "succeeded"
    ) -> str:
        """Adds jobs that run in parallel once the steps in `after` have ended. Returns `name`.

        They are skipped unless `when` holds for those steps: all `succeeded`, one `failed`, or all `ended`.
        """
        after = [after] if isinstance(after, str) else list(after)
        jobs = [step_job(call) for call in calls]
        self._steps.append({"name": name, "after": after, "when": when, "jobs": jobs})
        return name

    def _copy(self) -> tuple[list[dict[str, Any]], list[StepJob]]:
        """The steps and all their jobs, for middleware to change."""
        steps = [step | {"jobs": [dict(job) for job in step["jobs"]]} for step in self._steps]
        return steps, [job for step in steps for job in step["jobs"]]

    async def _start(self, client: AsyncClient, steps: list[dict[str, Any]]) -> tuple[str, bool]:
        queues = (job["queue"] for step in steps for job in step["jobs"])
        workflow = await _post_jobs(client, "/v1/workflows", {**self._settings, "steps": steps}, queues)
        # Without a key, a duplicate is this call's own earlier attempt.
        return workflow["id"], workflow["duplicate"] and "key" in self._settings


class AsyncWorkflow(Plan):
    """Steps that are still to be started."""

    def __init__(self, client: AsyncClient, options: WorkflowOptions) -> None:
        super().__init__(options)
        self._client = client

    async def start(self) -> AsyncWorkflowHandle:
        """Creates the workflow, wholly or not at all. It can start with 1,000 jobs, which can add more."""
        client, (steps, jobs) = self._client, self._copy()
        await _middleware.prepare_async(client._middleware, jobs)
        handle = AsyncWorkflowHandle(client._transport, *await self._start(client, steps))
        await client._transport.run_test_jobs()
        return handle
