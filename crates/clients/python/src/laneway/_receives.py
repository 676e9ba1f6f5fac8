"""Tells the broker of receives whose responses were lost, so that it returns their messages at once."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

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

    @contextmanager
    def attempt(self) -> Iterator[dict[str, str]]:
        """Yields the headers for one request. The block must not hand on any message."""
        receive_id, reported = new_id(), self._lost[:_LOST_MAX]
        headers = {"x-laneway-receive-id": receive_id}
        if reported:
            headers["x-laneway-lost-receives"] = ",".join(reported)
        try:
            yield headers
        except BaseException as error:
            if self._is_lost(error):
                self._lost = [*self._lost, receive_id][-_KEPT_MAX:]
            raise
        self._lost = [each for each in self._lost if each not in reported]

    def _is_lost(self, error: BaseException) -> bool:
        if not isinstance(error, LanewayError) or may_have_applied(error):
            return True
        # The refusals during an election must not displace the receive that was lost at its start.
        return (error.status or 0) >= 500 and len(self._lost) < _LOST_MAX
