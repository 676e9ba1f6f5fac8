"""Ends the worker command's process while its modules load, or interrupted handlers still run."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence

from .._threads import run_exit_functions
from .._worker import AsyncWorker

# The time that the interpreter gets to reach its exit handlers by itself.
_EXIT_SECONDS = 1.0
# The same after those handlers, when another worker may be starting a job that still runs here.
_RELEASED_EXIT_SECONDS = 0.05
_POLL_SECONDS = 0.01


@contextlib.contextmanager
def on_sigterm_as_init() -> Iterator[None]:
    """A container's first process gets no signal that it has no handler for, and would go on to run jobs."""
    is_loading = True

    def leave(*_: object) -> None:
        # A module's own handler may call this one later, and must then go on.
        if is_loading:
            sys.exit(0)

    is_main = threading.current_thread() is threading.main_thread()
    if os.getpid() == 1 and is_main and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, leave)
    try:
        yield
    finally:
        is_loading = False
        if signal.getsignal(signal.SIGTERM) is leave:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


def release_together(
    workers: Sequence[AsyncWorker], before_release: Callable[[], None] = lambda: None
) -> None:
    """A job that still runs goes back only when no other worker keeps the process alive.

    If one must not run twice at once, `before_release` is called first, and may block. The others do not
    wait for that, because a supervisor that loses patience would cost each an attempt.
    """
    remaining, is_last = len(workers), asyncio.Event()

    def release_exclusive_jobs() -> None:
        try:
            # This logs their failures while an error tracker still runs. The requests need the loop.
            for worker in workers:
                worker._dispatcher.abandon_jobs(with_exclusive=True)
            before_release()
        finally:
            is_last.set()

    async def arrive() -> None:
        nonlocal remaining
        remaining -= 1
        # An error may have ended only this one.
        for worker in workers:
            worker.stop()
        if remaining:
            await is_last.wait()
            return
        try:
            for worker in workers:
                worker._dispatcher.abandon_jobs(with_exclusive=False)
            if any(each._dispatcher.running_jobs for each in workers):
                await asyncio.gather(*(each._hold_running_jobs() for each in workers))
                # Outside any task, or Python 3.14 would hang in an exit function's `asyncio.run`.
                asyncio.get_running_loop().call_soon(release_exclusive_jobs)
                await is_last.wait()
        finally:
            is_last.set()

    for worker in workers:
        worker._before_exit = arrive


class Exit:
    def __init__(self) -> None:
        self._seconds = _EXIT_SECONDS

    def run_handlers(self) -> None:
        """Runs the `atexit` functions early. As at the exit, they get the main thread and see no loop."""
        _wait_for_programs_threads()
        self._seconds, loop = _RELEASED_EXIT_SECONDS, asyncio.get_running_loop()
        asyncio._set_running_loop(None)
        try:
            run_exit_functions()
        finally:
            asyncio._set_running_loop(loop)

    def force_soon(self, status: int) -> None:
        """Python would wait for a job's own threads, and for a task that ignores its cancellation."""
        timer = threading.Timer(self._seconds, _force, [status])
        timer.daemon = True
        atexit.register(timer.cancel)
        timer.start()


def _wait_for_programs_threads() -> None:
    """As the interpreter would. Daemons count too, because a job's executor starts its threads as such."""
    deadline = time.monotonic() + _EXIT_SECONDS
    while time.monotonic() < deadline and any(
        each is not threading.current_thread() and not each.name.startswith("laneway")
        for each in threading.enumerate()
    ):
        time.sleep(_POLL_SECONDS)


def _force(status: int) -> None:
    try:
        run_exit_functions()
        with contextlib.suppress(OSError, ValueError):
            sys.stdout.flush()
    finally:
        os._exit(status)
