"""Ends the worker command's process while handlers that it has interrupted still run."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import os
import sys
import threading
from collections.abc import Sequence

from ._worker import AsyncWorker

# The time that the interpreter gets to reach its exit handlers by itself.
_EXIT_SECONDS = 1.0


def release_together(workers: Sequence[AsyncWorker]) -> None:
    """A job that still runs goes back only when no other worker keeps the process alive."""
    remaining, is_last = len(workers), asyncio.Event()

    async def arrive() -> None:
        nonlocal remaining
        remaining -= 1
        # An error may have ended only this one.
        for worker in workers:
            worker.stop()
        if not remaining:
            is_last.set()
        await is_last.wait()

    for worker in workers:
        worker._before_exit = arrive


def force_soon(status: int) -> None:
    """Python would wait for a job's own threads, and for a task that ignores its cancellation."""

    def force() -> None:
        try:
            atexit._run_exitfuncs()
            with contextlib.suppress(OSError, ValueError):
                sys.stdout.flush()
        finally:
            os._exit(status)

    timer = threading.Timer(_EXIT_SECONDS, force)
    timer.daemon = True
    atexit.register(timer.cancel)
    timer.start()
