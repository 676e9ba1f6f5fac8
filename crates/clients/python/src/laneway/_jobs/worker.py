"""A worker for named jobs: it picks their functions, sends their results, progress and logs."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl, quote_plus, urlencode

import msgspec

from .. import _logs
from .._clients import Backend
from .._errors import LanewayError, Postpone
from .._message import Message
from .._tasks import start_as_task
from .._threads import HandlerPool
from .._transport import Transport, escape, in_halves
from .._worker import RELEASE_SECONDS_MAX, AsyncWorker, WorkerOptions
from .._worker.dispatcher import StartHandler
from .._worker.message_source import MessageSource
from .._worker.outcomes import Failed
from .._worker.source import VALUE_REFUSALS, Rejections, Settlement, Verb, is_undecided
from . import queues as job_queues
from . import schedules as job_schedules
from .functions import OTHER_TASKS, Declared, function_for
from .log import DeliveryLog
from .starts import Starts

if TYPE_CHECKING:
    from .. import _wire as wire

_log = logging.getLogger("laneway.jobs")

_PROGRESS_SECONDS = 1.0
# Keeps a job from being delivered between its last failure and its cancellation.
_CANCEL_SECONDS = 10
_CANCEL_AGAIN_SECONDS = 60
# The broker's limits for the header with the declared attempts.
_DECLARED_NAMES_MAX = 32
_DECLARED_BYTES_MAX = 2048
_NAMES_BYTES_MAX = 4096
# The unknown jobs that a worker warns of.
_UNKNOWN_NAMES_MAX = 100
# The broker marks no job with fewer attempts for prefetch, if it knows the limit.
_PREFETCH_ATTEMPTS_MIN = 5
# Progress that is refused this often in a row is dropped, so that a full node can still finish its jobs.
_PROGRESS_REFUSALS_MAX = 5
_PLAIN = re.compile(r"[\w.-]+", re.ASCII)
_FRAME = re.compile(r'^  File "(.+)", line (\d+)', re.MULTILINE)


class JobSource(MessageSource):
    isolates_suspects = True

    def __init__(self, transport: Transport, queue: str, jobs: Mapping[str, Declared[...]]) -> None:
        super().__init__(transport, queue)
        self._jobs = jobs
        self._is_prepared = False
        # The queue's limit: 0 without a dead-letter queue, and `None` if it is unknown.
        self.attempts_max: int | None = None
        self.prunes_schedules = False
        self._lease = 0
        self._unknown_names: set[str] = set()
        self._has_warned_of_retries = False
        # The progress that is still to be sent. It is empty if only the job's log is.
        self._progress: dict[Message, bytes] = {}
        # Keeps a failure, or newer progress, from overtaking a request with progress.
        self._progress_turn = asyncio.Lock()
        self._reporter: asyncio.Task[None] | None = None
        self.on_lost: Callable[[Message], None] = lambda _: None
        self.on_error: Callable[[LanewayError], None] = lambda _: None

    def identify(self, concurrency: int) -> None:
        super().identify(concurrency)
        self._headers = self._headers | {"x-laneway-confirms-start": "1"}
        if declared := _declared_attempts(self._jobs):
            self._headers["x-laneway-job-attempts"] = declared
        if names := _declared_names(self._jobs):
            self._job_names = {"x-laneway-job-names": names}
        named = dict(parse_qsl(declared))
        limits = [job._attempts_max for name, job in list(self._jobs.items()) if name not in named]
        self.prefetches_jobs = all(each >= _PREFETCH_ATTEMPTS_MIN for each in limits if each)

    async def start(self, messages: Sequence[Message]) -> Rejections:
        # A hung node must leave time to try another.
        seconds = min(self._transport.settings.timeout, self._lease / 3)
        return await self._settle("start", [each._receipt for each in messages], seconds)

    async def exchange(
        self,
        settlements: Sequence[Settlement],
        count: int,
        lease: int,
        wait: int,
        one_per_group: bool,
        offset: int = 0,
        prefetch: int = 0,
    ) -> tuple[Rejections, list[Message]]:
        if not self._is_prepared:
            await self._prepare()
        self._lease = lease
        deferred = await self._flush_progress(settlements) if self._progress else {}
        if deferred:
            rest = [each for each in settlements if each not in deferred]
            others = iter((await self.exchange(rest, 0, lease, 0, False))[0] if rest else ())
            return [deferred.get(each) or next(others) for each in settlements], []
        messages: list[Message] = []
        unlimited = [
            each
            for each in settlements
            if each.verb == "dead-letter" and not each.message._attempt.has_broker_limit
        ]
        if 0 < len(unlimited) < len(settlements):
            results: dict[Settlement, LanewayError | None] = {}
            for part in (unlimited, [each for each in settlements if each not in unlimited]):
                results.update(zip(part, (await self.exchange(part, 0, lease, 0, False))[0], strict=True))
            return [results[each] for each in settlements], []
        if unlimited and await self._lacks_dead_letter_queue(unlimited):
            # The nack stores the error, which the cancellation keeps.
            settlements = [replace(each, verb="nack", delay=_CANCEL_SECONDS) for each in settlements]
            rejections, _ = await super().exchange(settlements, 0, lease, 0, one_per_group)
            failed = (each.message for each, error in zip(settlements, rejections, strict=True) if not error)
            await asyncio.gather(*map(self.cancel, failed))
        else:
            rejections, messages = await super().exchange(
                settlements, count, lease, wait, one_per_group, offset, prefetch
            )
        for settlement, rejection in zip(settlements, rejections, strict=True):
            if settlement.message._attempt.started and not (rejection and is_undecided(rejection)):
                _log_attempt(settlement, rejection)
                if settlement.verb == "nack" and not rejection and not unlimited:
                    self._warn_once(settlement)
        return rejections, messages

    def _warn_once(self, failure: Settlement) -> None:
        name = failure.message.attributes.get("job", "")[:200]
        if failure.is_unknown_job:
            if name not in self._unknown_names and len(self._unknown_names) < _UNKNOWN_NAMES_MAX:
                self._unknown_names.add(name)
                _log.warning(
                    "this worker of %r does not know the job %r; if another service declares it, give each "
                    "service its own queue",
                    self.queue,
                    name,
                )
        elif failure.message._attempt.record.get("keepsRetrying") and not self._has_warned_of_retries:
            self._has_warned_of_retries = True
            _log.warning(
                "the job %r keeps retrying, because its queue has no dead-letter queue; add one with "
                "`laneway ctl queue update %s --dlq QUEUE`",
                name,
                self.queue,
            )

    async def _lacks_dead_letter_queue(self, settlements: Sequence[Settlement]) -> bool:
        keep_retrying = all(each.message._attempt.record.get("keepsRetrying") for each in settlements)
        # It may have got one since, and a cancellation would delete the dead letter.
        if self.attempts_max == 0 or keep_retrying:
            await self._read_queue()
        return keep_retrying if self.attempts_max is None else self.attempts_max == 0

    async def cancel(self, message: Message) -> bool:
        """Makes one attempt. After a failure, the job's next delivery leads to another."""
        try:
            await self._transport.request("POST", f"/v1/jobs/{message._attempt.record['id']}/cancel", b"{}")
        except LanewayError as error:
            _log.warning("cannot cancel %r, which has no attempts left: %s", message, error)
            return False
        return True

    async def _read_queue(self) -> Mapping[str, Any] | None:
        if info := await job_queues.ensure(self._transport, self.queue, retries=False):
            self.attempts_max = info["redrive"]["maxReceiveCount"] if info["redrive"] else 0
            self.limits_in_flight = job_queues.limits_in_flight(info)
        return info

    async def _prepare(self) -> None:
        info = await self._read_queue()
        for job in self._jobs.values():
            if job._is_scheduled:
                await job_schedules.put(self._transport, job)
        await job_schedules.review(self._transport, self.queue, self._jobs, self.prunes_schedules)
        if info and not info["redrive"]:
            _log.warning(
                "the queue %r has no dead-letter queue, so failing jobs keep retrying unless they were sent "
                "with max_attempts",
                self.queue,
            )
        self._is_prepared = True

    def report(self, message: Message, progress: bytes) -> None:
        """Without `progress`, it sends the job's log, unless its outcome will."""
        if progress:
            self._progress[message] = progress
        elif not message._attempt.ended:
            self._progress.setdefault(message, b"")
        if self._progress and not self._reporter:
            self._reporter = self._transport.spawn(self._keep_reporting())

    async def _keep_reporting(self) -> None:
        try:
            while self._progress:
                messages = list(self._progress)
                for start in range(0, len(messages), self.batch_max):
                    await self._send_progress(messages[start : start + self.batch_max])
                await asyncio.sleep(_PROGRESS_SECONDS)
        finally:
            self._reporter = None

    async def _flush_progress(self, settlements: Sequence[Settlement]) -> dict[Settlement, LanewayError]:
        """Progress needs the lease, so it goes first. Returns the settlements that must wait for theirs."""
        messages = [each.message for each in settlements if self._progress.get(each.message)]
        errors = await self._send_progress(messages) if messages else {}
        deferred = {}
        for each in settlements:
            error = errors.get(each.message)
            each.progress_refusals = each.progress_refusals + 1 if error and _is_full(error) else 0
            if error and each.progress_refusals < _PROGRESS_REFUSALS_MAX:
                deferred[each] = error
            else:
                self._progress.pop(each.message, None)
        return deferred

    async def _send_progress(self, messages: list[Message]) -> dict[Message, LanewayError]:
        """Returns those whose progress is still to be sent."""
        async with self._progress_turn:
            sent = {each: self._progress[each] for each in messages if each in self._progress}
            if not sent:
                return {}
            changes = [self._change(each, progress) for each, progress in sent.items()]
            rejections = await in_halves(changes, self._post_progress, VALUE_REFUSALS)
            again = {}
            for message, rejection in zip(sent, rejections, strict=True):
                if rejection and is_undecided(rejection):
                    again[message] = rejection
                    continue
                if self._progress.get(message) is sent[message]:
                    del self._progress[message]
                    if message._attempt.log and message._attempt.log.has_new_lines:
                        self.report(message, b"")
                if rejection and rejection.code == "receipt_expired":
                    self.on_lost(message)
            return again

    def _change(self, message: Message, progress: bytes) -> wire.VisibilityChange:
        change: wire.VisibilityChange = {"receipt": message._receipt, "visibilityTimeout": self._lease}
        if progress:
            change["progress"] = msgspec.Raw(progress)
        if message._attempt.log:
            change["log"] = message._attempt.log.take()
        return change

    async def _post_progress(self, changes: Sequence[object]) -> Rejections:
        try:
            return await self._settle("visibility", changes)
        except LanewayError as error:
            if error.status in VALUE_REFUSALS and len(changes) > 1:
                raise
            if not is_undecided(error):
                reason = "is too large" if error.status == 413 else "was refused"
                _log.warning("dropped progress of a job of %r, which %s: %s", self.queue, reason, error)
            return [error] * len(changes)


def pauses_or_purges(queue: str, method: str, path: str) -> bool:
    """Any change of the queue's settings counts as a pause."""
    own = f"/v1/queues/{escape(queue)}"
    return (method, path.partition("?")[0]) in (("PATCH", own), ("POST", f"{own}/purge"))


def _is_full(error: LanewayError) -> bool:
    return error.status in (429, 507) or error.code in ("storage_full", "limit_reached", "overloaded")


def _declared_attempts(jobs: Mapping[str, Declared[...]]) -> str:
    limits = sorted((job._retries["maxAttempts"], name) for name, job in jobs.items() if job._attempts_max)
    text = urlencode([(name, limit) for limit, name in limits[:_DECLARED_NAMES_MAX]])
    return f"{text}&"[: _DECLARED_BYTES_MAX + 1].rpartition("&")[0]


def _declared_names(jobs: Mapping[str, Declared[...]]) -> str:
    text = "&".join(quote_plus(name, errors="replace") for name in sorted(jobs) if name != OTHER_TASKS)
    return f"{text}&"[: _NAMES_BYTES_MAX + 1].rpartition("&")[0]


def _outcome(verb: Verb) -> str:
    match verb:
        case "ack":
            return "succeeded"
        case "nack":
            return "failed"
        case "dead-letter":
            return "dead-lettered"
        case "release":
            return "released"
        case "sleep":
            return "sleeping"


def _log_attempt(settlement: Settlement, rejection: LanewayError | None) -> None:
    # The job may have configured logging.
    _logs.reenable()
    level = logging.INFO if settlement.error is None else logging.WARNING
    if not _log.isEnabledFor(level):
        return
    message, outcome = settlement.message, _outcome(settlement.verb)
    attempt, error, frames = message._attempt, settlement.error, []
    if rejection and rejection.code == "receipt_expired":
        outcome = "cancelled"
    elif rejection:
        outcome, error = "failed", f"the {settlement.verb} was rejected: {rejection}"
    elif settlement.verb == "nack" and (details := settlement.details):
        frames = _FRAME.findall(details.stack or "")
    text = (
        f"queue={_quote(message.queue)} job={_quote(message.attributes.get('job', ''))} "
        f"id={_quote(attempt.record.get('id', message.id))} "
        f"attempt={message.attempt} seconds={attempt.ended - attempt.started:.3f}"
    )
    if error is not None:
        text += f" error={_quote(error)}"
    if frames:
        text += f" at={_quote(':'.join(frames[-1]))}"
    _log.log(level, "%s %s", outcome, text)


def _quote(text: str) -> str:
    return text if _PLAIN.fullmatch(text) else json.dumps(text)


class JobRunner:
    """Runs the jobs of one queue: async ones as tasks, and the others in threads."""

    def __init__(self, client: Backend, queue: str, jobs: Mapping[str, Declared[...]]) -> None:
        if not jobs:
            raise ValueError(f"the queue {queue!r} has no jobs: declare them with @queue.job first")
        for job in jobs.values():
            # An annotation that cannot be checked stops the worker, instead of failing each attempt.
            _ = job._signature.types
        self._client, self._jobs = client, jobs
        self.source = JobSource(client._transport, queue, jobs)
        self._starts = Starts(self.source)
        self._threads = HandlerPool(self._handle)
        self._start_task: StartHandler = start_as_task(self._handle)
        self._loop: asyncio.AbstractEventLoop | None = None

    def worker(self, options: WorkerOptions) -> AsyncWorker:
        worker = self._worker = self._client._worker(self.source, self._start, options)
        self.source.on_lost = lambda message: worker._lose(message) if message in worker._leases else None
        self.source.on_error = worker._report
        return worker

    def close(self) -> None:
        self._threads.close()

    def _start(self, message: Message) -> asyncio.Future[None]:
        attempt = message._attempt
        self._loop, attempt.started = asyncio.get_running_loop(), monotonic()
        attempt.apply_queue_limit(self.source.attempts_max)
        try:
            job = function_for(message, self._jobs)
        except Failed as failure:
            unknown: asyncio.Future[None] = self._loop.create_future()
            unknown.set_exception(failure)
            return unknown
        job._set_limits(message)
        record, limit = attempt.record, attempt.attempts_max
        # The broker does not know a limit that only the worker declares, and a crash reports no failure.
        is_enforced_here = job._always_ends or not record.get("maxAttempts")
        # A worker that cannot read the queue keeps that limit even where the job cannot end.
        keeps_limit = attempt.can_dead_letter or self.source.attempts_max is None
        if limit and attempt.starts > limit and keeps_limit and is_enforced_here:
            return asyncio.create_task(self._end_spent(job, message))
        # With a group, a unique key or maxInFlight, the next job could start beside this one.
        is_independent = (
            message.lane is None and not record.get("unique") and not self.source.limits_in_flight
        )
        attempt.outlasts_outage = limit == 1 and attempt.can_dead_letter and is_independent
        if attempt.is_last and job._is_async:
            attempt.confirm_start = partial(self._starts.confirm, message)
        elif attempt.is_last:
            attempt.confirm_start = partial(self._starts.confirm_from_thread, message, self._loop)
        attempt.before_call = self._before_call
        # Both came with feature level 10.
        attempt.may_reset_output = bool(self.source.hints.get("takesCosts"))
        return self._launch(job, message)

    async def _before_call(self, method: str, path: str) -> None:
        # A task that a job has started may outlive the worker.
        if pauses_or_purges(self.source.queue, method, path) and self._loop and self._loop.is_running():
            future = asyncio.run_coroutine_threadsafe(self._worker._release_prefetched(), self._loop)
            # An async job's caller may be blocking that loop.
            await asyncio.wait([asyncio.wrap_future(future)], timeout=RELEASE_SECONDS_MAX)

    async def _end_spent(self, job: Declared[...], message: Message) -> None:
        # The broker knew the limit, so it has no dead-letter queue. The record keeps its last error.
        if job._always_ends and not await self.source.cancel(message):
            raise Postpone(_CANCEL_AGAIN_SECONDS)
        raise Failed("dead-letter", f"no attempts left: the job allows {message._attempt.attempts_max}")

    def _launch(self, job: Declared[...], message: Message) -> asyncio.Future[None]:
        message._attempt.timeout = job._timeout
        message._attempt.on_timeout = job._declared.get("on_timeout")
        return self._start_task(message) if job._is_async else self._threads.start(message)

    def _handle(self, message: Message) -> Any:
        return function_for(message, self._jobs)._handle(message, self._report)

    def _report(self, message: Message, report: bytes | wire.DeliveryLogLine) -> None:
        if not self._loop:
            return
        if isinstance(report, bytes):
            self._loop.call_soon_threadsafe(self.source.report, message, report)
        else:
            # Two threads may write the first line.
            log = message._attempt.log or vars(message._attempt).setdefault("log", DeliveryLog())
            if log.add(report):
                # The loop is closed if the job has outlived its client.
                with contextlib.suppress(RuntimeError):
                    self._loop.call_soon_threadsafe(self.source.report, message, b"")
