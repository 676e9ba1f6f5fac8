"""What takes the broker's place in a test. It sits behind the transport, so all encoding is the real one."""

from __future__ import annotations

import asyncio
import contextvars
import copy
import graphlib
import inspect
import json
import re
import threading
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import Any, TypeAlias
from urllib.parse import parse_qsl, unquote

from . import _follow, _handlers
from ._errors import InvalidRequestError, LanewayError, NotFoundError
from ._inline_jobs import UNFINISHED, Job, SentMessage, Step, Workflow, now
from ._jobs.blocking import run_coroutine
from ._jobs.functions import Declared
from ._jobs.queues import JOB_ATTEMPTS
from ._jobs.registry import registered_jobs
from ._message import Message
from ._transport import Settings, StandIn, Transport
from ._worker.batcher import Batched
from ._worker.outcomes import conclude
from .django import _connections as django_connections

# A job that sends itself again and again would never end without its delay.
_ATTEMPTS_MAX = 10_000
# Another thread may be running the job that is followed.
_FOLLOW_PAUSE = 0.01
_NOT_OPTIONS = {"queue", "type", "body", "payload", "attributes", "headers", "groupId", "partition", "key"}


class Redirect:
    is_in_memory = False
    has_broker = True

    def __init__(self, url: str) -> None:
        self._settings = Settings(url, "", "", 10, 60)

    async def request(self, method: str, path: str, body: bytes | None, **options: Any) -> Any:
        # Clients have different event loops, so they cannot share connections.
        transport = _Direct(self._settings)
        try:
            return await transport.request(method, path, body, **options)
        finally:
            await transport.close()

    async def events(self, path: str, after: str | None) -> AsyncGenerator[_follow.Batch]:
        transport = _Direct(self._settings)
        try:
            async with aclosing(_follow.events(transport, path, after)) as batches:
                async for batch in batches:
                    yield batch
        finally:
            await transport.close()

    def run_jobs(self, is_waiting: bool) -> None:
        """Workers do."""

    async def run_jobs_async(self, is_waiting: bool) -> None:
        """Workers do."""


class _Direct(Transport):
    stand_in = None


class _BatchHandlers:
    """Runs a queue's batch handlers, one for each consumer group, like a job."""

    def __init__(self, queue: str) -> None:
        found = [
            each for each in _handlers.declared if each.queue == queue and isinstance(each.function, Batched)
        ]
        self._is_async = bool(found) and found[-1].client._is_async
        self.functions = {
            each.group: each.function for each in found if each.client._is_async == self._is_async
        }

    def _set_limits(self, message: Message) -> None:
        """They declare none."""

    def _handle(self, message: Message, report: object) -> Any:
        # Each group gets the message as it was sent.
        copies = [copy.copy(message) for _ in self.functions]
        results = []
        for function, each in zip(self.functions.values(), copies, strict=True):
            each.attributes = dict(message.attributes)
            results.append(function(each))

        def note_failure() -> None:
            failures = (each._attempt.failure for each in copies)
            message._attempt.failure = next((each for each in failures if each is not None), None)

        async def finish() -> None:
            for result in filter(inspect.isawaitable, results):
                await result
            note_failure()

        return finish() if self._is_async else note_failure()


_Runnable: TypeAlias = "Declared[...] | _BatchHandlers"


@dataclass
class _Run:
    """The attempts that one send of a test leads to."""

    attempts: int = 0
    error: BaseException | None = None


_run: contextvars.ContextVar[_Run | None] = contextvars.ContextVar("laneway_run", default=None)


class InMemoryBroker:
    """Takes sends, jobs and workflows. Other requests go to the broker of an outer `redirect`, or fail."""

    is_in_memory = True

    def __init__(self, outer: StandIn | None, runs_jobs: bool, raises: bool) -> None:
        self._redirect: StandIn | None = outer._redirect if isinstance(outer, InMemoryBroker) else outer
        self.has_broker = self._redirect is not None
        self._runs_jobs, self._raises = runs_jobs, raises
        self.sent: list[SentMessage] = []
        self._jobs: dict[str, Job] = {}
        self._workflows: dict[str, Workflow] = {}
        # By queue, lane, and the name and value of a key that marks duplicates.
        self._keyed: dict[tuple[object, ...], Job] = {}
        self._ready: deque[Job] = deque()
        self._lock = threading.RLock()
        self._routes: dict[str, Callable[..., Any]] = {
            "POST /v1/(?:queues|topics)/([^/]+)/messages": self._send,
            "POST /api/v1/push": self._push,
            "POST /api/v1/transaction": self._commit,
            "GET /v1/jobs/([^/]+)": lambda query, id: self._read(self._job(id), query),
            "POST /v1/jobs/([^/]+)/cancel": self._cancel_job,
            "POST /v1/jobs/([^/]+)/wake": self._wake,
            "POST /v1/queues/[^/]+/append": self._append,
            "POST /v1/queues/[^/]+/memos": self._read_memos,
            "POST /v1/queues/[^/]+/children": self._send_children,
            "POST /v1/queues/[^/]+/child-results": self._read_children,
            "GET /v1/queues/([^/]+)/unique-job": self._find_job,
            "POST /v1/workflows": self._start,
            "GET /v1/workflows/([^/]+)": lambda query, id: self._read(self._workflow(id), query),
            "POST /v1/workflows/([^/]+)/cancel": self._cancel_workflow,
            "GET /v1/workflows/([^/]+)/steps/([^/]+)/jobs": self._list_step,
            "POST /v1/workflows/([^/]+)/steps/([^/]+)/jobs": self._add,
        }

    async def request(self, method: str, path: str, body: bytes | None, **options: Any) -> Any:
        target, _, query = path.partition("?")
        for route, respond in self._routes.items():
            if found := re.fullmatch(route, f"{method} {target}"):
                with self._lock:
                    given = json.loads(body) if body else dict(parse_qsl(query))
                    if (response := respond(given, *map(unquote, found.groups()))) is not None:
                        # A copy, as from a real broker.
                        return json.loads(json.dumps(response))
        if self._redirect:
            return await self._redirect.request(method, path, body, **options)
        text = f"{method} {target} needs a broker, but this test has none: add the fixture laneway_broker"
        raise LanewayError(text, "test_mode")

    async def events(self, path: str, after: str | None) -> AsyncGenerator[_follow.Batch]:
        job, read = self._job(unquote(path.rpartition("/")[2])), int(after or 0)
        while True:
            with self._lock:
                batch, has_ended = copy.deepcopy(job.events[read:]), job.sent.state not in UNFINISHED
                if not batch:
                    self._read(job, {"waitTime": ""})
            read += len(batch)
            yield list(batch)
            if has_ended:
                return
            await asyncio.sleep(_FOLLOW_PAUSE)

    def _append(self, request: Any) -> object:
        results: list[object] = []
        for item in request["receipts"]:
            job = self._job(item["receipt"])
            if job.sent.state == "running":
                job.append(item)
            expired = {"code": "receipt_expired", "message": "the job has ended", "retryable": False}
            results.append({} if job.sent.state == "running" else {"error": expired})
        return {"results": results}

    def _read_memos(self, request: Any) -> object:
        job = self._job(request["receipt"])
        return {"memos": job.memos, "outcomes": list(job.outcomes.values()), "nextCursor": None}

    def _send_children(self, request: Any) -> object:
        parent = self._job(request["receipt"])
        children = parent.children.setdefault(request["key"], [None] * request["count"])
        for index, item in enumerate(request["jobs"], request["at"]):
            if not children[index]:
                child, _ = self._store(item["queue"], item | {"groupId": parent.sent.lane})
                child.parent, children[index] = parent, child
        return {}

    def _read_children(self, request: Any) -> object:
        job = self._job(request["receipt"])
        children = [
            {"key": key, "index": index, "count": len(job.children[key]), "job": child.status()}
            for key in filter(job.has_ended, job.children)
            for index, child in enumerate(filter(None, job.children[key]))
        ]
        return {"children": children, "nextCursor": None}

    def _store(self, queue: str, item: dict[str, Any]) -> tuple[Job, bool]:
        """Also returns whether it is a duplicate."""
        body = item["body"] if "body" in item else json.dumps(item["payload"])
        lane, attributes = (
            item.get("groupId") or item.get("partition"),
            item.get("attributes") or item.get("headers") or {},
        )
        keys = [(queue, lane, name, item[name]) for name in ("dedupId", "transactionId") if name in item]
        unique = (queue, None, "uniqueKey", item.get("uniqueKey"))
        if (first := self._keyed.get(unique)) and first.sent.state in UNFINISHED:
            if item.get("onDuplicate") == "replace" and first.sent.state != "running":
                first.body, first.sent.data = body, json.loads(body)
            return first, True
        if first := self._jobs.get(item.get("jobId", "")) or next(
            filter(None, map(self._keyed.get, keys)), None
        ):
            return first, True
        options = {name: value for name, value in item.items() if name not in _NOT_OPTIONS}
        name = attributes.get("job") if "body" in item else None
        job = Job(SentMessage(queue, name, json.loads(body), lane, attributes, options), body)
        job.sent.id = item.get("jobId", job.sent.id)
        self._keyed.update(dict.fromkeys(keys + [unique] * ("uniqueKey" in item), job))
        self._jobs[job.sent.id] = job
        self.sent.append(job.sent)
        self._ready.append(job)
        return job, False

    def _send(self, request: Any, queue: str) -> object:
        results = []
        for job, duplicate in (self._store(queue, item) for item in request["messages"]):
            id = job.sent.id
            results.append(
                {"messageId": id, "duplicate": duplicate, "jobId": id if "keep" in job.sent.options else None}
            )
        return {"messages": results}

    def _push(self, request: Any) -> object:
        stored = (self._store(item["queue"], item) for item in request["items"])
        return [
            {"message_id": job.sent.id, "status": "duplicate" if duplicate else "queued"}
            for job, duplicate in stored
        ]

    def _commit(self, request: Any) -> object:
        if request.keys() != {"operations"}:
            return None
        for each in request["operations"]:
            if each["type"] in ("push", "sendMessage"):
                self._store(each["queue"], each.get("message", each))
        return {"success": True}

    def _job(self, id: str) -> Job:
        if id not in self._jobs:
            raise NotFoundError(f"this test has sent no job {id!r}", "job_not_found", 404)
        return self._jobs[id]

    def _workflow(self, id: str) -> Workflow:
        if id not in self._workflows:
            raise NotFoundError(f"this test has started no workflow {id!r}", "workflow_not_found", 404)
        return self._workflows[id]

    def _step(self, id: str, name: str) -> Step:
        if name not in (steps := self._workflow(id).steps):
            raise NotFoundError(f"the workflow has no step {name!r}", "step_not_found", 404)
        return steps[name]

    def _read(self, record: Job | Workflow, query: dict[str, str]) -> object:
        status = record.status()
        if "waitTime" in query and status["state"] in UNFINISHED:
            # Only another thread could still end it.
            running = sum(each.state == "running" for each in self.sent)
            if running <= (_run.get() is not None):
                why = "no imported function handles it" if self._runs_jobs else "record() runs nothing"
                if any(job.is_asleep and record in (job, job.workflow) for job in self._jobs.values()):
                    why = "a job sleeps until the test wakes it"
                raise LanewayError(f"the wait for {status['id']} would never end: {why}", "test_mode")
        return status

    def _cancel_job(self, _: object, id: str) -> object:
        job = self._job(id)
        if job.sent.state == "succeeded":
            raise LanewayError("the job has succeeded", "job_ended", 409)
        if job.sent.state in UNFINISHED:
            self._end(job, "cancelled")
        return job.status()

    def _wake(self, request: Any, id: str) -> object:
        job = self._job(id)
        if job.sent.state not in UNFINISHED:
            raise LanewayError(f"the job has ended as {job.sent.state}", "job_ended", 409)
        if (name := request.get("name")) is None:
            job.signal, job.has_unseen_wake = request["signal"], True
        elif (name, "wake") in job.outcomes:
            raise LanewayError(f"the wait {name!r} already has a value", "already_woken", 409)
        else:
            job.outcomes[name, "wake"] = {"key": name, "kind": "wake", "value": request["signal"]}
        self._resume_if_due(job)
        return {}

    def _resume_if_due(self, job: Job) -> None:
        if job.is_asleep and (job.has_unseen_wake or job.has_outcome()):
            job.is_asleep, job.sent.state = False, "ready"
            self._ready.append(job)

    def _sleep(self, job: Job, waits: Sequence[Any]) -> None:
        job.sleeps += 1
        job.sent.state, job.is_asleep = "waiting", True
        job.waits = [{"key": each["key"], "kind": each["kind"], "timeoutAt": None} for each in waits]
        if not job.has_unseen_wake:
            job.signal = None
        # It skips all delays, but leaves `wait_for` to the test.
        for each in (each for each in job.waits if each["kind"] == "sleep"):
            job.outcomes[each["key"], "sleep"] = each | {"timedOut": True}
        self._resume_if_due(job)
        if job.is_asleep:
            job.add_event("wait", **({"waits": job.waits} if waits else {}))

    def _find_job(self, query: dict[str, str], queue: str) -> object:
        job = self._keyed.get((queue, None, "uniqueKey", query.get("uniqueKey")))
        if not job or job.sent.state not in UNFINISHED or job.sent.lane != query.get("groupId"):
            raise NotFoundError("no job holds this key", "job_not_found", 404)
        return job.status()

    def _cancel_workflow(self, _: object, id: str) -> object:
        workflow = self._workflow(id)
        if workflow.state == "succeeded":
            raise LanewayError("the workflow has succeeded", "job_ended", 409)
        if workflow.state != "failed":
            workflow.cancel()
        return workflow.status()

    def _start(self, request: Any) -> object:
        key = request.get("key")
        items = [request, *(job for step in request["steps"] for job in step["jobs"])]
        group = next((item["groupId"] for item in items if item.get("groupId")), None)
        twins = (each for each in self._workflows.values() if (each.key, each.group) == (key, group))
        if key and (first := next(twins, None)):
            return {"id": first.id, "duplicate": True}
        steps = {each["name"]: Step(each["name"], each["after"], each["when"]) for each in request["steps"]}
        _check_steps(steps, len(request["steps"]))
        workflow = Workflow(key, request.get("onFailure") == "park", steps, group)
        self._workflows[workflow.id] = workflow
        for each in request["steps"]:
            self._add({"jobs": each["jobs"]}, workflow.id, each["name"])
        self._ready += workflow.advance()
        return {"id": workflow.id, "duplicate": False}

    def _add(self, request: Any, id: str, name: str) -> object:
        step, results = self._step(id, name), []
        if step.state not in UNFINISHED:
            raise LanewayError(f"the step {name!r} has ended", "conflict", 409)
        for item in request["jobs"]:
            results.append({"duplicate": item.get("key") in step.jobs})
            if not results[-1]["duplicate"]:
                job, _ = self._store(item["queue"], item | {"groupId": self._workflows[id].group})
                job.workflow, job.step = self._workflows[id], name
                job.sent.state = "ready" if step.state == "running" else "waiting"
                step.jobs[item.get("key", job.sent.id)] = job
        return {"jobs": results}

    def _list_step(self, query: dict[str, str], id: str, name: str) -> object:
        jobs = [
            job for job in self._step(id, name).jobs.values() if query.get("state") in (None, job.sent.state)
        ]
        return {"jobs": [job.status() for job in jobs], "nextCursor": None}

    def _end(self, job: Job, state: str) -> None:
        job.end(state)
        for child in (child for children in job.children.values() for child in children):
            if child and child.sent.state in UNFINISHED:
                self._end(child, "cancelled")
        if job.parent:
            self._resume_if_due(job.parent)
        if job.workflow:
            self._ready += job.workflow.advance()

    def run_jobs(self, is_waiting: bool) -> None:
        with self._running(is_waiting) as attempts:
            for job, function, message in attempts:
                handle: Callable[[], Any] = partial(function._handle, message, partial(_keep_report, job))
                with self._attempt(job, message):
                    run_coroutine(message, handle) if function._is_async else handle()

    async def run_jobs_async(self, is_waiting: bool) -> None:
        with self._running(is_waiting) as attempts:
            for job, function, message in attempts:
                handle: Callable[[], Any] = partial(function._handle, message, partial(_keep_report, job))
                with self._attempt(job, message):
                    await (handle() if function._is_async else django_connections.in_test_thread(handle))

    @contextmanager
    def _running(self, is_waiting: bool) -> Iterator[Iterator[tuple[Job, _Runnable, Message]]]:
        """Only the test's own send raises a job's error, so that a job that sent it does not fail too."""
        if outer := _run.get():
            yield self._attempts(outer) if is_waiting else iter(())
            return
        token = _run.set(run := _Run())
        try:
            yield self._attempts(run)
        finally:
            _run.reset(token)
        if run.error and self._raises:
            raise run.error

    def _attempts(self, run: _Run) -> Iterator[tuple[Job, _Runnable, Message]]:
        while self._runs_jobs and (attempt := self._take()):
            run.attempts += 1
            if run.attempts > _ATTEMPTS_MAX:
                raise RuntimeError(f"one send has led to {_ATTEMPTS_MAX} attempts; inline() skips all delays")
            yield attempt

    def _take(self) -> tuple[Job, _Runnable, Message] | None:
        with self._lock:
            while self._ready:
                job = self._ready.popleft()
                sent = job.sent
                functions: list[_Runnable] = [
                    each for each in registered_jobs() if (each.queue, each.name) == (sent.queue, sent.name)
                ]
                if sent.name is None and (handlers := _BatchHandlers(sent.queue)).functions:
                    functions = [handlers]
                if sent.state != "ready" or not functions:
                    continue
                sent.state, sent.attempts, job.started_at = "running", sent.attempts + 1, now()
                job.has_unseen_wake = False
                message = Message(
                    body=job.body,
                    id=sent.id,
                    queue=sent.queue,
                    lane=sent.lane,
                    attempt=sent.attempts,
                    attributes=dict(sent.attributes),
                )
                message._receipt = sent.id
                job.begin_run()
                message._attempt.record, message._attempt.started = job.context(), monotonic()
                message._attempt.last_attempt = sent.options.get("maxAttempts", JOB_ATTEMPTS)
                # An earlier test may have declared the same name.
                functions[-1]._set_limits(message)
                return job, functions[-1], message
            return None

    @contextmanager
    def _attempt(self, job: Job, message: Message) -> Iterator[None]:
        try:
            yield
            if message._attempt.failure is not None:
                raise message._attempt.failure
        except Exception as error:
            self._fail(job, message, error)
        else:
            with self._lock:
                if job.sent.state == "running":
                    job.sent.result = json.loads(message._attempt.result or "null")
                    self._end(job, "succeeded")

    def _fail(self, job: Job, message: Message, error: Exception) -> None:
        failure = conclude(message, error, None)
        with self._lock:
            if job.sent.state != "running":
                return
            if failure.verb in ("release", "sleep"):
                job.sent.attempts -= 1
            else:
                job.sent.error, job.error = error, failure.error
            if failure.verb == "sleep":
                self._sleep(job, message._attempt.waits)
            elif failure.verb == "dead-letter" or job.sent.attempts >= (
                message._attempt.last_attempt or JOB_ATTEMPTS
            ):
                self._end(job, "failed")
                # A child's error is its parent's to handle.
                if (run := _run.get()) and not job.parent:
                    run.error = run.error or error
            else:
                job.sent.state = "ready"
                self._ready.append(job)


def _keep_report(job: Job, message: Message, report: bytes | Mapping[str, Any]) -> None:
    if isinstance(report, bytes):
        job.progress = json.loads(report)
        job.add_event("progress", value=job.progress)
    else:
        job.log.append({"at": now(), "attempt": message.attempt, "text": report["text"]})
        job.add_event("log", **job.log[-1])


def _check_steps(steps: dict[str, Step], count: int) -> None:
    try:
        names = set(
            graphlib.TopologicalSorter({name: step.after for name, step in steps.items()}).static_order()
        )
    except graphlib.CycleError:
        names = set()
    if not steps or len(steps) != count or names != steps.keys():
        text = "steps must have different names, and wait only for existing steps, without a cycle"
        raise InvalidRequestError(text, "invalid_request", 400)
