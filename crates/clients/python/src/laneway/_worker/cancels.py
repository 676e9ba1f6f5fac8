"""Hears of a cancelled job before its next renewal, through a long poll for the jobs that run long."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from time import monotonic

from .._errors import LanewayError
from .._message import Message
from .message_source import MessageSource

_log = logging.getLogger("laneway")

# A job is watched once it has run for this long. Watches start at most this often.
_DELAY_SECONDS = 0.5
_RETRY_SECONDS = 2.0


class CancelWatcher:
    """One timer serves all jobs, so a quick one costs nothing."""

    def __init__(
        self,
        source: MessageSource,
        running: Callable[[], Mapping[Message, float] | None],
        renew: Callable[[Sequence[Message]], Awaitable[None]],
    ) -> None:
        """`running` gives the jobs with their starts, or `None` if the worker holds no message."""
        self._source, self._running, self._renew = source, running, renew
        self._timer: asyncio.TimerHandle | None = None
        self._watches: dict[asyncio.Task[None], Sequence[Message]] = {}
        self.tasks: set[asyncio.Task[None]] = set()

    def wake(self, seconds: float = _DELAY_SECONDS) -> None:
        self._timer = self._timer or asyncio.get_running_loop().call_later(seconds, self._tick)

    def close(self) -> None:
        """The caller cancels the `tasks`."""
        if self._timer:
            self._timer.cancel()

    def _tick(self) -> None:
        self._timer, running, now = None, self._running(), monotonic()
        dues = {message: started + _DELAY_SECONDS for message, started in (running or {}).items()}
        long = [message for message, due in dues.items() if due <= now]
        watched = {message for messages in self._watches.values() for message in messages}
        is_covered = watched.issuperset(long)
        while self._watches and not (long and is_covered):
            self._watches.popitem()[0].cancel()
        if not is_covered:
            for start in range(0, len(long), self._source.batch_max):
                messages = long[start : start + self._source.batch_max]
                # An eager task factory would run it before it is registered.
                self.tasks.add(task := asyncio.Task(self._watch(messages)))
                task.add_done_callback(self.tasks.discard)
                self._watches[task] = messages
            self.wake()
        elif running is not None:
            self.wake(min((due - now for due in dues.values() if due > now), default=_DELAY_SECONDS))

    async def _watch(self, messages: Sequence[Message]) -> None:
        try:
            ended = await self._source.watch(messages)
        except LanewayError as error:
            _log.debug("cannot watch the jobs of %r: %s", self._source.queue, error)
            ended = []
            await asyncio.sleep(_RETRY_SECONDS)
        # From here on, a newer watch does not cancel this task.
        self._watches = {task: each for task, each in self._watches.items() if each is not messages}
        if ended:
            await self._renew(ended)
