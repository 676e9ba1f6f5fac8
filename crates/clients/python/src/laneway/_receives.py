"""Tells the broker of receives whose responses were lost, so that it returns their messages at once."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Any

from ._errors import LanewayError, may_have_applied
from ._transport import new_id

# The broker's limit.
_LOST_MAX = 8
# More than one request can report, because all of a worker's receives may fail together.
_KEPT_MAX = 4 * _LOST_MAX


class Receives:
    """One consumer's receives from one queue."""

    def __init__(self) -> None:
        self._lost: list[str] = []
        # The task of each open long poll, and its start.
        self._polls: dict[asyncio.Task[Any], float] = {}

    @property
    def has_lost(self) -> bool:
        return bool(self._lost)

    def abort_polls(self, started_before: float) -> None:
        """Cancels their tasks. They count as lost, because a response may be under way."""
        for task in [task for task, started in self._polls.items() if started <= started_before]:
            task.cancel()

    @contextmanager
    def attempt(self, is_poll: bool = False) -> Iterator[dict[str, str]]:
        """Yields the headers for one request. The block must not hand on any message."""
        receive_id, reported = new_id(), self._lost[:_LOST_MAX]
        headers = {"x-laneway-receive-id": receive_id}
        if reported:
            headers["x-laneway-lost-receives"] = ",".join(reported)
        if task := asyncio.current_task() if is_poll else None:
            self._polls[task] = monotonic()
        try:
            yield headers
        except BaseException as error:
            if self._is_lost(error):
                self._lost = [*self._lost, receive_id][-_KEPT_MAX:]
            raise
        finally:
            if task:
                del self._polls[task]
        self._lost = [each for each in self._lost if each not in reported]

    def _is_lost(self, error: BaseException) -> bool:
        if not isinstance(error, LanewayError) or may_have_applied(error):
            return True
        # The refusals during an election must not displace the receive that was lost at its start.
        return (error.status or 0) >= 500 and len(self._lost) < _LOST_MAX
