"""Confirms the start of a job's last attempt. The broker gives back an attempt that was never confirmed."""

from __future__ import annotations

import asyncio
import concurrent.futures
import math
from collections.abc import Sequence
from itertools import islice
from time import monotonic
from typing import TYPE_CHECKING

from .._errors import JobCancelled, LanewayError
from .._message import Message
from .._transport import backoff, in_halves
from .._worker.source import is_undecided

if TYPE_CHECKING:
    from .worker import JobSource

_LEASE_POLL_SECONDS = 0.1


class Starts:
    """Sends one request at a time, so that jobs which start together share one."""

    def __init__(self, source: JobSource) -> None:
        self._source = source
        self._pending: dict[Message, asyncio.Event] = {}
        self._sender: asyncio.Task[None] | None = None

    async def confirm(self, message: Message) -> None:
        """Retries while the lease lasts. Raises `CancelledError` if the job must not run."""
        message._attempt.timeout_from = math.inf
        decided = self._pending[message] = asyncio.Event()
        if not self._sender or self._sender.done():
            self._sender = self._source._transport.spawn(self._send_all())
        try:
            await decided.wait()
        finally:
            self._pending.pop(message, None)
            message._attempt.timeout_from = monotonic()
        if message.lease_lost:
            raise asyncio.CancelledError
        message._attempt.confirm_start = None

    def confirm_from_thread(self, message: Message, loop: asyncio.AbstractEventLoop) -> None:
        if not message.lease_lost:
            future = asyncio.run_coroutine_threadsafe(self.confirm(message), loop)
            # Nothing can wait for both a future and a thread's event.
            while not future.done() and not message.lease_lost:
                concurrent.futures.wait([future], _LEASE_POLL_SECONDS)
            future.cancel()
        if message._attempt.confirm_start:
            raise JobCancelled

    async def _send_all(self) -> None:
        failures = 0
        while messages := list(islice(self._pending, self._source.batch_max)):
            if error := await self._send(messages):
                failures += 1
                await asyncio.sleep(backoff(failures, error))
            else:
                failures = 0

    async def _send(self, messages: Sequence[Message]) -> LanewayError | None:
        """Returns an error if all of them must be sent again."""
        try:
            rejections = await in_halves(messages, self._source.start)
        except Exception as cause:
            error = (
                cause if isinstance(cause, LanewayError) else LanewayError(f"cannot start a job: {cause!r}")
            )
            # An error that no retry can fix ends the worker, as for a renewal.
            self._source.on_error(error)
            rejections = [error] * len(messages)
        has_decided = False
        for message, rejection in zip(messages, rejections, strict=True):
            if not (decided := self._pending.pop(message, None)):
                continue
            if rejection and is_undecided(rejection):
                # At the end, so that an unavailable partition does not hold up the others.
                self._pending[message] = decided
                continue
            if rejection:
                self._source.on_lost(message)
            decided.set()
            has_decided = True
        return None if has_decided else rejections[0]
