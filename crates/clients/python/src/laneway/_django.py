"""Manages Django's database connections around handlers, and sends jobs in its transactions."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from ._sync_jobs import JobFunction
    from ._workflows import JobCall

_log = logging.getLogger("laneway")

T = TypeVar("T")

# How long a handler's thread or process keeps its connections without work, if `CONN_MAX_AGE` is 0.
IDLE_SECONDS = 5.0


@contextmanager
def fresh_connections() -> Iterator[None]:
    """For a blocking handler, which has its thread's connections to itself."""
    _for_each_connection(_close_if_obsolete, _close_if_broken)
    try:
        yield
    finally:
        _for_each_connection(_close_if_obsolete)


def close_idle_connections() -> None:
    _for_each_connection(lambda connection: connection.close_if_unusable_or_obsolete())


async def close_broken_connections() -> None:
    """For an async handler. They all query in one thread, and another may be using a sound connection."""
    if _is_loaded():
        # Django depends on it.
        from asgiref.sync import sync_to_async

        await sync_to_async(_for_each_connection)(_close_if_broken)


def with_test_connections(
    run: Callable[[Callable[[], Awaitable[T]]], T], job: Callable[[], Awaitable[T]]
) -> T:
    """Calls `run(job)` so that the job's queries go to the test's thread, and see its open transaction."""
    if not _is_loaded():
        return run(job)
    from asgiref.sync import AsyncToSync, SyncToAsync, async_to_sync, sync_to_async

    # `async_to_sync(job)` would do, but it gives each job a new event loop, and jobs share one.
    async def with_executor(executor: object) -> T:
        AsyncToSync.executors.current = executor
        try:
            return await job()
        finally:
            # Otherwise the test's thread remembers the jobs' loop, and runs later async tests in it.
            await sync_to_async(setattr)(SyncToAsync.threadlocal, "main_event_loop", None)

    def start() -> T:
        return run(partial(with_executor, executor) if (executor := _test_executor()) else job)

    if asyncio._get_running_loop():
        return start()
    return async_to_sync(sync_to_async(start, thread_sensitive=False))()


async def in_test_thread(job: Callable[[], T]) -> T:
    """Runs a blocking job for an async test. Outside Django's tests, any thread will do."""
    if not _is_loaded() or not _test_executor():
        return await asyncio.to_thread(job)
    from asgiref.sync import sync_to_async

    return await sync_to_async(job)()


def _test_executor() -> object:
    """What `sync_to_async` uses to reach the thread that waits in `async_to_sync`, if one does."""
    from asgiref.sync import AsyncToSync

    return getattr(AsyncToSync.executors, "current", None)


def send_atomic(job: JobFunction[..., Any], call: JobCall) -> object:
    if not _is_loaded():
        raise RuntimeError(
            "send_atomic needs Django; without it, run the SQL of outbox_insert(job.call(...))"
        )
    from .django._outbox import send

    return send(job, call)


def _is_loaded() -> bool:
    # Another thread may still be importing the module.
    is_imported = hasattr(sys.modules.get("django.db"), "connections")
    return is_imported and sys.modules["django.conf"].settings.configured


def _for_each_connection(*checks: Callable[[Any], None]) -> None:
    if not _is_loaded():
        return
    options = {"initialized_only": True} if sys.modules["django"].VERSION >= (4, 1) else {}
    for connection in sys.modules["django.db"].connections.all(**options):
        for check in checks:
            try:
                # Closing would roll back an open transaction, such as that of a test.
                if connection.connection is not None and not connection.in_atomic_block:
                    check(connection)
            except Exception as error:
                # This must not fail a message whose handler has succeeded.
                _log.warning("cannot close Django's connection %r: %r", connection.alias, error)


def _close_if_obsolete(connection: Any) -> None:
    settings, close_at = connection.settings_dict, connection.close_at
    # The default age would cost a connection for each message. A pooled one is cheap, and others may need it.
    if settings["CONN_MAX_AGE"] == 0 and not settings["OPTIONS"].get("pool"):
        connection.close_at = None
    try:
        connection.close_if_unusable_or_obsolete()
    finally:
        connection.close_at = close_at


def _close_if_broken(connection: Any) -> None:
    """By default Django notices only after a query has failed, which would cost the message an attempt."""
    if not connection.is_usable():
        connection.close()
