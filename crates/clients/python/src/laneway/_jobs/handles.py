"""Lists jobs, and reads, awaits and cancels one by its id."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from datetime import datetime, timedelta, timezone
from time import monotonic
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, cast

from .. import _durations, _json
from .._errors import JobError, JobTimeoutError, LanewayError, NotFoundError, UnavailableError
from .._follow import JobEvent, follow
from .._message import Sent
from .._producer import Awaited
from .._transport import Transport, backoff, escape, new_id
from .._transport.blocking import BlockingTransport
from .arguments import _warn_once
from .log import running_log

if TYPE_CHECKING:
    from .. import _views as views

T = TypeVar("T")
R = TypeVar("R", covariant=True)
S = TypeVar("S", "views.Job", "views.Workflow")

JobState = Literal["waiting", "ready", "running", "succeeded", "failed", "cancelled", "skipped"]

_UNFINISHED = ("waiting", "ready", "running")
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


def path_of(collection: str, id: str) -> str:
    if not isinstance(id, str) or not id:
        raise ValueError("an id must be text that is not empty")
    return f"/v1/{collection}/{escape(id)}"


def wait_seconds(timeout: float | timedelta | None) -> float:
    seconds = math.inf if timeout is None else _durations.seconds(timeout)
    if not seconds >= 0:
        raise ValueError("timeout must not be negative")
    return seconds


def warn_if_in_job() -> None:
    if running_log.get():
        _warn_once(
            "a job that waits for another's result keeps its handler and its place in the limits, which can "
            "deadlock; job.child and job.children keep neither"
        )


@contextlib.contextmanager
def after_send(job_id: str) -> Iterator[None]:
    """Marks the errors of a wait whose caller has no handle, and would repeat the send with the wait."""
    try:
        yield
    except LanewayError as error:
        error.job_id, error.retryable = job_id, False
        raise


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


def end_of(sent: Sent) -> views.Job | None:
    """The job's record, if it has ended while its send waited."""
    status = sent.status if isinstance(sent, Awaited) else None
    return status if status and status["state"] not in _UNFINISHED else None


def result_of(id: str, job: views.Job, convert: Callable[[Any], T] | None) -> T:
    if job["state"] != "succeeded":
        why = "".join(f": {text}" for text in (job["reason"], job["error"]) if text)
        ended = "failed" if job["state"] == "failed" else f"was {job['state']}"
        error = JobError(f"the job {id} {ended}{why}", f"job_{job['state']}")
        error.job_id, error.state = id, job["state"]
        error.reason, error.error = job["reason"], job["error"]
        raise error
    return convert(job["result"]) if convert else cast(T, job["result"])


class Handle(Generic[S]):
    """What the handles of a job and of a workflow share."""

    _collection: str
    _unfinished: tuple[str, ...]

    def __init__(self, transport: Transport, id: str, duplicate: bool = False) -> None:
        self.id = id
        self.duplicate = duplicate
        """It existed before the call that returned this handle."""
        self._transport, self._path = transport, path_of(self._collection, id)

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
        seconds = wait_seconds(timeout)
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
        raise self._timed_out(f"has not ended after {seconds:g} s")

    def _timed_out(self, what: str) -> TimeoutError:
        return TimeoutError(f"the {self._collection[:-1]} {self.id} {what}")

    def _wait_here(self, seconds: float) -> S | None:
        """The first long poll, in the caller's thread. `None` if `_wait` must go on."""
        transport = self._transport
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


class AsyncJobHandle(Handle["views.Job"], Generic[R]):
    """A job that was sent. `client.job(id)` makes one in any process."""

    _collection, _unfinished = "jobs", _UNFINISHED
    # The relay may not have sent it yet.
    _is_in_outbox = False
    # Its record, if its send has seen its end.
    _end: views.Job | None = None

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
        warn_if_in_job()
        job = await self._wait(await self._wait_for_relay(timeout) if self._is_in_outbox else timeout)
        return result_of(self.id, job, self._convert)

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

    def _timed_out(self, what: str) -> TimeoutError:
        error = JobTimeoutError(f"the job {self.id} {what}")
        error.job_id = self.id
        return error

    async def wake(self, signal: object = None, *, name: str | None = None) -> bool:
        """Like `laneway.JobHandle.wake`."""
        body, headers = {"signal": signal, **_json.given(name=name)}, {"Idempotency-Key": new_id()}
        try:
            await self._transport.call("POST", f"{self._path}/wake", body, headers=headers)
        except LanewayError as error:
            if name is None or error.code not in ("already_woken", "wait_timed_out", "job_ended"):
                raise
            return False
        await self._transport.run_test_jobs()
        return True

    async def _wait_for_relay(self, timeout: float | timedelta | None) -> float:
        """Returns the time that is left. A row that was rolled back ends in `NotFoundError`."""
        seconds, started = math.inf if timeout is None else _durations.seconds(timeout), monotonic()
        for failures in itertools.count(1):
            try:
                await self.status()
                break
            except NotFoundError:
                if monotonic() - started >= seconds:
                    raise self._timed_out(f"has not left the outbox after {seconds:g} s") from None
                if (
                    monotonic() - started >= self._transport.settings.delivery_timeout
                    or self._transport.stand_in
                ):
                    raise
            await asyncio.sleep(min(backoff(failures), started + seconds - monotonic()))
        return max(0, started + seconds - monotonic())
