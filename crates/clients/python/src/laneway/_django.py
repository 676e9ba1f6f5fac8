"""Manages Django's database connections around handlers, and sends jobs in its transactions."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext, suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any, TypeVar

from . import _django_postgres
from ._django_pooler import SettingsGuard

if TYPE_CHECKING:
    from ._sync_jobs import JobFunction
    from ._workflows import JobCall

_log = logging.getLogger("laneway")

T = TypeVar("T")

# How long a handler's thread or process keeps its connections without work, if `CONN_MAX_AGE` is 0.
IDLE_SECONDS = 5.0


class _OwnThread(threading.local):
    """A thread in which only handlers query, so that its connections are the worker's own."""

    def __init__(self) -> None:
        # For each recent async handler whose queries go to this thread, whether it has ended.
        self.handlers: list[threading.Event] = []
        # By alias. `None` for a connection that is never reset.
        self.drivers: dict[str, _django_postgres.ReusingDriver | None] = {}


_thread = _OwnThread()


@contextmanager
def fresh_connections() -> Iterator[None]:
    """For a blocking handler, which has its thread's connections to itself."""
    pid = os.getpid()
    _install_drivers()
    _for_each_connection(_close_if_obsolete, _close_if_broken)
    try:
        yield
    finally:
        # A child that the handler has forked shares the sockets with its parent.
        if os.getpid() == pid:
            _for_each_connection(_close_unless_persistent, _close_if_obsolete)


def close_idle_connections() -> None:
    _for_each_connection(_close_if_obsolete)
    for driver in filter(None, _thread.drivers.values()):
        driver.close_if_idle()


def async_connections() -> AbstractAsyncContextManager[None]:
    """For an async handler in a task of its own. Its queries run in another thread."""
    return _async_connections() if _is_loaded() else nullcontext()


@asynccontextmanager
async def _async_connections() -> AsyncIterator[None]:
    # Django depends on it.
    from asgiref.sync import AsyncToSync, sync_to_async

    settings = getattr(sys.modules["django.conf"].settings, "LANEWAY", None)
    is_isolated = isinstance(settings, Mapping) and settings.get("ISOLATE_ASYNC_JOBS")
    if (_test_executor() or not is_isolated) and await sync_to_async(_needs_callers_connections)():
        await sync_to_async(_for_each_connection)(_close_if_broken)
        yield
        return
    # Under `async_to_sync`, queries would go to the application's thread whatever the context.
    if _test_executor():
        if sys.modules["asgiref"].__version__.startswith("3.8."):
            # Its tasks share one dict, so the application would lose its thread too.
            storage = AsyncToSync.executors._storage._data
            storage.set(dict(storage.get()))
        del AsyncToSync.executors.current
    async with _isolated_connections() if is_isolated else _shared_connections():
        yield


def _needs_callers_connections() -> bool:
    """Another thread would miss this one's data, or keep a test's database from being dropped."""
    test_state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(test_state, "saved_data") or any(
        each.in_atomic_block or (each.vendor == "sqlite" and each.connection and each.is_in_memory_db())
        for each in _connections()
    )


@asynccontextmanager
async def _isolated_connections() -> AsyncIterator[None]:
    """Gives the handler a thread of its own, as Django does for an ASGI request."""
    from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async

    async with ThreadSensitiveContext() as context:
        # Inside a request's context, a new one has no effect by itself.
        context.token = context.token or SyncToAsync.thread_sensitive_context.set(context)
        try:
            await sync_to_async(_install_drivers)(reuses=False)
            yield
        finally:
            await sync_to_async(_for_each_connection)(_django_postgres.close)


@cache
def _shared_context(pid: int) -> Any:
    """asgiref keeps a thread for each context, which a forked child lacks."""
    return sys.modules["asgiref.sync"].ThreadSensitiveContext()


@asynccontextmanager
async def _shared_connections() -> AsyncIterator[None]:
    """Handlers share one thread's connections, which are reset for one that starts while no other runs.

    A reset at a handler's end would make its ack wait for the queries of the others.
    """
    from asgiref.sync import SyncToAsync, sync_to_async

    SyncToAsync.thread_sensitive_context.set(_shared_context(os.getpid()))
    ended = threading.Event()

    def enter() -> None:
        _install_drivers()
        running = [each for each in _thread.handlers if not each.is_set()]
        if not running:
            _for_each_connection(_close_unless_persistent)
        _thread.handlers = [*running, ended]
        _for_each_connection(_close_if_broken)

    try:
        await sync_to_async(enter)()
        yield
    finally:
        ended.set()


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


def _install_drivers(reuses: bool = True) -> None:
    connections = sys.modules["django.db"].connections if _is_loaded() else {}
    for alias in set(connections) - _thread.drivers.keys():
        _thread.drivers[alias] = None
        # An alias that no job uses may lack its engine.
        with suppress(Exception):
            each = connections[alias]
            if each.vendor != "postgresql" or each.settings_dict["CONN_MAX_AGE"] != 0:
                continue
            SettingsGuard(each)
            # An engine with its own `_close` may have a pool to return the session to.
            if reuses and each._close.__module__.startswith("django."):
                each.Database = _thread.drivers[alias] = _django_postgres.ReusingDriver(each.Database, alias)


def _connections() -> Any:
    options = {"initialized_only": True} if sys.modules["django"].VERSION >= (4, 1) else {}
    return sys.modules["django.db"].connections.all(**options)


def _for_each_connection(*checks: Callable[[Any], None]) -> None:
    for connection in _connections() if _is_loaded() else ():
        for check in checks:
            try:
                # Closing would roll back an open transaction, such as that of a test.
                if connection.connection is not None and not connection.in_atomic_block:
                    check(connection)
            except Exception as error:
                # This must not fail a message whose handler has succeeded.
                _log.warning("cannot close Django's connection %r: %r", connection.alias, error)


def _close_if_obsolete(connection: Any) -> None:
    connection.close_if_unusable_or_obsolete()


def _close_unless_persistent(connection: Any) -> None:
    if connection.settings_dict["CONN_MAX_AGE"] == 0 or _django_postgres.is_pooled(connection):
        _django_postgres.close(connection)


def _close_if_broken(connection: Any) -> None:
    """By default Django notices only after a query has failed, which would cost the message an attempt."""
    if not connection.is_usable():
        connection.close()
