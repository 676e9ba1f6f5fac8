"""Workflows: their steps, their start and their handles.

Pickles of releases up to 0.9 look for `JobCall` in this module.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal, TypedDict

from . import _durations, _json, _middleware
from ._clients import Backend
from ._jobs.calls import JobCall
from ._jobs.handles import Handle, JobState, path_of
from ._jobs.queues import with_queues
from ._send import check_names
from ._transport import escape, in_halves, new_id

if TYPE_CHECKING:
    from . import _views as views

When = Literal["succeeded", "failed", "ended"]
# The wire form of a job in a step.
StepJob = dict[str, Any]

STEP_JOB_OPTIONS = ("delay", "priority", "attributes", "max_attempts", "backoff", "group", "cost")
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


def check_call(call: JobCall, what: str, allowed: Sequence[str]) -> None:
    if not isinstance(call, JobCall):
        raise TypeError(f"{what} must be what a job's call(...) returns")
    for name, value in call.options.items():
        if value is not None and name not in allowed:
            raise TypeError(f"{what} cannot have {name!r}")


def step_job(call: JobCall, **fields: str) -> StepJob:
    check_call(call, "a job in a workflow", STEP_JOB_OPTIONS)
    return {"queue": call.queue, **call._item(), **fields}


async def add(client: Backend, workflow: str, step: str, receipt: str, jobs: list[StepJob]) -> int:
    path, added = f"{path_of('workflows', workflow)}/steps/{escape(step)}/jobs", 0

    async def post(page: Sequence[dict[str, Any]]) -> Any:
        body = {"receipt": receipt, "jobs": page}
        return (await _post_jobs(client, path, body, (job["queue"] for job in page)))["jobs"]

    for page in pages(jobs):
        added += sum(not job["duplicate"] for job in await in_halves(page, post))
    return added


async def _post_jobs(client: Backend, path: str, body: object, queues: Iterable[str]) -> Any:
    headers = {"Idempotency-Key": new_id()}
    return await with_queues(
        client._transport, queues, lambda: client._transport.call("POST", path, body, headers=headers)
    )


def pages(jobs: list[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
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


class AsyncWorkflowHandle(Handle["views.Workflow"]):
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

    async def _start(self, client: Backend, steps: list[dict[str, Any]]) -> tuple[str, bool]:
        queues = (job["queue"] for step in steps for job in step["jobs"])
        workflow = await _post_jobs(client, "/v1/workflows", {**self._settings, "steps": steps}, queues)
        # Without a key, a duplicate is this call's own earlier attempt.
        return workflow["id"], workflow["duplicate"] and "key" in self._settings


class AsyncWorkflow(Plan):
    """Steps that are still to be started."""

    def __init__(self, client: Backend, options: WorkflowOptions) -> None:
        super().__init__(options)
        self._client = client

    async def start(self) -> AsyncWorkflowHandle:
        """Creates the workflow, wholly or not at all. It can start with 1,000 jobs, which can add more."""
        client, (steps, jobs) = self._client, self._copy()
        await _middleware.prepare_async(client._middleware, jobs)
        handle = AsyncWorkflowHandle(client._transport, *await self._start(client, steps))
        await client._transport.run_test_jobs()
        return handle
