"""Keeps a client's thread asleep between calls in the master process of uWSGI without threads.

Once the application is loaded, that process never releases the GIL. A thread that wakes then asks for it, and
each worker that is forked later waits for ever to hand the GIL to a thread that it does not have.
"""

from __future__ import annotations

import asyncio
import select
import selectors
import sys
import threading
import time

# How long a call waits for the requests that it has left running, such as those for the routing table.
_SETTLE_SECONDS = 1.0


def is_master_without_threads() -> bool:
    uwsgi = sys.modules.get("uwsgi")
    return bool(
        uwsgi and not getattr(uwsgi, "has_threads", True) and uwsgi.worker_id() == uwsgi.mule_id() == 0
    )


class ParkingSelector(selectors.SelectSelector):
    """While its loop has no task, timers and connections wait for the next call."""

    def __init__(self) -> None:
        super().__init__()
        self._parked = threading.Event()
        self._stays_busy = False

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout != 0 and not asyncio.all_tasks():
            self._stays_busy = False
            self._parked.set()
            # A loop's first socket is the one that `call_soon_threadsafe` writes to.
            select.select([next(iter(self.get_map()))], [], [])
            self._parked.clear()
        return super().select(timeout)

    def wait_until_parked(self) -> None:
        """A task that lasts, such as the renewal of a lock, delays only one call."""
        if not self._stays_busy:
            self._stays_busy = not self._parked.wait(_SETTLE_SECONDS)
        # The loop's thread still needs the GIL to enter `select`.
        time.sleep(0.001)
