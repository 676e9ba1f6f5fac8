"""Sends many jobs, a page at a time."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from .. import _json
from .._clients import Backend
from .._errors import InvalidRequestError, LanewayError, NotFoundError, SendManyError
from .._send import encode_message
from .calls import Declaration, JobCall
from .queues import with_queues

Calls = Iterable[Mapping[str, Any] | JobCall]

_PAGE_JOBS_MAX = 1000
_PAGE_BYTES_MAX = 4 << 20


class Bulk:
    """One call of `send_many`."""

    def __init__(self, job: Declaration, calls: Calls) -> None:
        if isinstance(calls, (Mapping, str)):
            raise TypeError("send_many takes an iterable with a dict of arguments or a call for each job")
        self._job, self._calls = job, iter(calls)
        self._template = JobCall(job.queue, job.name, {}, job._options)._of(job)._kept_item(None)
        self._handles: list[Any] = []
        self._errors: dict[int, Exception] = {}
        self._page: dict[int, dict[str, Any]] = {}
        self.has_more = True

    def read_page(self) -> Iterator[dict[str, Any]]:
        """Yields what the caller must run its middleware for."""
        size = 0
        while self.has_more and len(self._page) < _PAGE_JOBS_MAX and size < _PAGE_BYTES_MAX:
            self._handles.append(None)
            self.has_more = False
            try:
                given = next(self._calls)
                self.has_more = True
                item = self._item_of(given)
                self._page[len(self._handles) - 1] = item
                size += len(item["body"])
                if self._job._client._middleware:
                    yield {"queue": self._job.queue, "message": item}
            except StopIteration:
                self._handles.pop()
            except Exception as error:
                self.reject(error)

    def _item_of(self, given: Mapping[str, Any] | JobCall) -> dict[str, Any]:
        job = self._job
        if isinstance(given, (dict, Mapping)):
            return {**self._template, "body": _json.dumps(job._signature.encode((), given))}
        if not isinstance(given, JobCall):
            raise TypeError(f"each job must be a dict of arguments or a call, not {type(given).__name__}")
        if (given.queue, given.name) != (job.queue, job.name):
            raise TypeError(f"the job {job.name!r} cannot send a call of {given.name!r} in {given.queue!r}")
        call = JobCall(job.queue, job.name, given.arguments, {**job._options, **given.options})
        return call._of(job)._kept_item(None)

    def reject(self, error: Exception) -> None:
        """Fails the job that was read last."""
        self._page.pop(len(self._handles) - 1, None)
        self._errors[len(self._handles) - 1] = error

    async def send_page(self, client: Backend) -> None:
        try:
            if self._page:
                await with_queues(client._transport, [self._job.queue], lambda: self._send(client))
        except LanewayError as error:
            self._errors |= dict.fromkeys(self._page, error)
            self.has_more = False

    async def _send(self, client: Backend) -> None:
        """Leaves in the page the jobs whose queue is missing, and raises their error."""
        job, futures, missing = self._job, {}, None
        producer = client._job_producer(job.queue)
        page, self._page = self._page, {}
        for index, item in page.items():
            try:
                futures[index] = await producer.submit(*encode_message(item))
            except Exception as error:
                self._fail(index, error)
        for index, future in futures.items():
            try:
                self._handles[index] = job._handle_of_sent(await future)
            except NotFoundError as error:
                self._page[index], missing = page[index], error
            except LanewayError as error:
                self._fail(index, error)
        if missing:
            raise missing

    def _fail(self, index: int, error: Exception) -> None:
        self._errors[index] = error
        # Unless the job is at fault, each further page would fail too, perhaps after a delivery timeout.
        if isinstance(error, LanewayError) and error.code != "duplicate":
            self.has_more &= isinstance(error, InvalidRequestError)

    def handles(self) -> list[Any]:
        if not self._errors:
            return self._handles
        first = min(self._errors)
        text = f"{len(self._errors)} of the first {len(self._handles)} jobs failed"
        error = SendManyError(f"{text}; at index {first}: {self._errors[first]}", "send_many")
        error.handles, error.errors = self._handles, dict(sorted(self._errors.items()))
        raise error from self._errors[first]
