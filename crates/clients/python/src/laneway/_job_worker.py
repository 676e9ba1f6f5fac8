"""A worker for named jobs: it picks their functions, sends their results and progress, and logs them."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import re
from collections.abc import Callable, Mapping, Sequence
from time import monotonic
from typing import TYPE_CHECKING, Any

from . import _job_schedules, _json
from ._dispatcher import Failed, StartHandler
from ._errors import LanewayError
from ._job_functions import Declared
from ._message import Message
from ._sources import MessageSource, Rejections, Settlement
from ._threads import HandlerPool
from ._worker import AsyncWorker, WorkerOptions, start_as_task

if TYPE_CHECKING:
    from ._async import AsyncClient

_log = logging.getLogger("laneway.jobs")

_PROGRESS_SECONDS = 1.0
_OUTCOMES = {"ack": "succeeded", "nack": "failed", "dead-letter": "dead-lettered", "release": "released"}
_PLAIN = re.compile(r"[\w.-]+", re.ASCII)
_FRAME = re.compile(r'^  File "(.+)", line (\d+)', re.MULTILINE)


class JobSource(MessageSource):
    def __init__(self, client: AsyncClient, queue: str, jobs: Mapping[str, Declared[...]]) -> None:
        super().__init__(client._transport, queue)
        self._client, self._jobs = client, jobs
        self._is_prepared = False
        # The queue's limit: 0 without a dead-letter queue, and `None` if it is unknown.
        self.attempts_max: int | None = None
        self.prunes_schedules = False
        self._lease = 0
        # The progress that is still to be sent.
        self._progress: dict[Message, bytes] = {}
        # Keeps a failure, or newer progress, from overtaking a request with progress.
        self._progress_turn = asyncio.Lock()
        self._reporter: asyncio.Task[None] | None = None
        self.on_lost: Callable[[Message], None] = lambda _: None

    async def exchange(
        self, settlements: Sequence[Settlement], count: int, lease: int, wait: int, one_per_group: bool
    ) -> tuple[Rejections, list[Message]]:
        if not self._is_prepared:
            await self._prepare()
        self._lease, ended = lease, monotonic()
        if settlements and settlements[0].verb != "ack":
            # The next attempt resumes from it.
            await self._send_progress([each.message for each in settlements])
        for each in settlements:
            self._progress.pop(each.message, None)
        messages: list[Message] = []
        if any(each.has_result for each in settlements):
            rejections = await self._post("ack", _receipts([_ack(each.message) for each in settlements]))
        else:
            rejections, messages = await super().exchange(settlements, count, lease, wait, one_per_group)
        for settlement, rejection in zip(settlements, rejections, strict=True):
            if settlement.message._started and not (rejection and rejection.retryable):
                _log_attempt(settlement, rejection, ended)
        return rejections, messages

    async def _prepare(self) -> None:
        self.attempts_max = await self._client.message_queue(self.queue)._create_for_jobs(retries=False)
        if self.attempts_max == 0:
            _log.warning("the queue %r has no dead-letter queue, so failing jobs keep retrying", self.queue)
        for job in self._jobs.values():
            if job._is_scheduled:
                await _job_schedules.put(self._client, job)
        await _job_schedules.review(self._client, self.queue, self._jobs, self.prunes_schedules)
        self._is_prepared = True

    def report(self, message: Message, progress: bytes) -> None:
        self._progress[message] = progress
        if not self._reporter:
            self._reporter = self._transport.spawn(self._keep_reporting())

    async def _keep_reporting(self) -> None:
        try:
            while self._progress:
                messages = list(self._progress)
                # Renewals meet the same errors, and report them.
                with contextlib.suppress(LanewayError):
                    for start in range(0, len(messages), self.batch_max):
                        await self._send_progress(messages[start : start + self.batch_max])
                await asyncio.sleep(_PROGRESS_SECONDS)
        finally:
            self._reporter = None

    async def _send_progress(self, messages: list[Message]) -> None:
        """Raises if some of it is still to be sent."""
        async with self._progress_turn:
            sent = {each: self._progress[each] for each in messages if each in self._progress}
            if not sent:
                return
            form = b'{"receipt":%b,"visibilityTimeout":%d,"progress":%b}'
            changes = [form % (_json.encode(each._receipt), self._lease, text) for each, text in sent.items()]
            again = None
            for message, rejection in zip(
                sent, await self._post("visibility", _receipts(changes)), strict=True
            ):
                if rejection and rejection.retryable:
                    again = rejection
                    continue
                if self._progress.get(message) is sent[message]:
                    del self._progress[message]
                if rejection and rejection.code == "receipt_expired":
                    self.on_lost(message)
            if again:
                raise again


def _receipts(entries: list[bytes]) -> bytes:
    return b'{"receipts":[%b]}' % b",".join(entries)


def _ack(message: Message) -> bytes:
    receipt = _json.encode(message._receipt)
    return b'{"receipt":%b,"result":%b}' % (receipt, message._result) if message._result else receipt


def _log_attempt(settlement: Settlement, rejection: LanewayError | None, ended: float) -> None:
    level = logging.INFO if settlement.error is None else logging.WARNING
    if not _log.isEnabledFor(level):
        return
    message, outcome = settlement.message, _OUTCOMES[settlement.verb]
    fields = {
        "queue": message.queue,
        "job": message.attributes.get("job", ""),
        "id": message._job["id"] if message._job else message.id,
        "attempt": str(message.attempt),
        "seconds": f"{ended - message._started:.3f}",
        "error": settlement.error,
    }
    if rejection and rejection.code == "receipt_expired":
        outcome = "cancelled"
    elif rejection:
        outcome, fields["error"] = "failed", f"the {settlement.verb} was rejected: {rejection}"
    elif settlement.verb == "nack" and (details := settlement.details):
        fields["at"] = ":".join(frames[-1]) if (frames := _FRAME.findall(details.stack or "")) else None
    text = " ".join(f"{name}={_quote(value)}" for name, value in fields.items() if value is not None)
    _log.log(level, "%s %s", outcome, text)


def _quote(text: str) -> str:
    return text if _PLAIN.fullmatch(text) else json.dumps(text)


class JobRunner:
    """Runs the jobs of one queue: async ones as tasks, and the others in threads."""

    def __init__(self, client: AsyncClient, queue: str, jobs: Mapping[str, Declared[...]]) -> None:
        if not jobs:
            raise ValueError(f"the queue {queue!r} has no jobs: declare them with @queue.job first")
        for job in jobs.values():
            # An annotation that cannot be checked stops the worker, instead of failing each attempt.
            _ = job._signature.types
        self._client, self._jobs = client, jobs
        self.source = JobSource(client, queue, jobs)
        self._threads = HandlerPool(self._handle)
        self._start_task: StartHandler = start_as_task(self._handle)
        self._loop: asyncio.AbstractEventLoop | None = None

    def worker(self, options: WorkerOptions) -> AsyncWorker:
        worker = self._client._worker(self.source, self._start, options)
        self.source.on_lost = lambda message: worker._lose(message) if message in worker._leases else None
        return worker

    def close(self) -> None:
        self._threads.close()

    def _start(self, message: Message) -> asyncio.Future[None]:
        self._loop, message._started = asyncio.get_running_loop(), monotonic()
        name = message.attributes.get("job", "")
        message._can_dead_letter = self.source.attempts_max != 0
        message._last_attempt = (message._job or {}).get("maxAttempts") or self.source.attempts_max or None
        if job := self._jobs.get(name):
            job._set_limits(message)
            return self._launch(job, message)
        # A newer worker may know it.
        unknown: asyncio.Future[None] = self._loop.create_future()
        unknown.set_exception(Failed("nack", f"unknown job {json.dumps(name[:200])}"))
        return unknown

    def _launch(self, job: Declared[...], message: Message) -> asyncio.Future[None]:
        message._timeout = job._timeout
        return self._start_task(message) if job._is_async else self._threads.start(message)

    def _handle(self, message: Message) -> Any:
        return self._jobs[message.attributes["job"]]._handle(message, self._report)

    def _report(self, message: Message, progress: bytes) -> None:
        if self._loop:
            self._loop.call_soon_threadsafe(self.source.report, message, progress)
