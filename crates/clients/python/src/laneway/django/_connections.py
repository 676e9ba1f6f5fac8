"""Manages Django's database connections around handlers. It works without Django, and then does nothing."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext, suppress
from functools import cache, partial
from typing import Any, TypeVar

from . import _postgres
from ._pooler import SettingsGuard
from ._threads import Calls, HandlerThread

_log = logging.getLogger("laneway")

T = TypeVar("T")
_Drivers = dict[str, _postgres.ReusingDriver | None]

# How long a handler's thread or process keeps its connections without work, if `CONN_MAX_AGE` is 0.
IDLE_SECONDS = 5.0


class _OwnThread(threading.local):
    """A thread in which only handlers query, so that its connections are the worker's own."""

    def __init__(self) -> None:
        # For each recent async handler whose queries go to this thread, whether it has ended.
        self.handlers: list[threading.Event] = []
        # By alias. `None` for a connection that is never reset.
        self.drivers: _Drivers = {}
        # The key of these drivers in `_spare_drivers`.
        self.offer: threading.Event | None = None


_thread = _OwnThread()

# The drivers of async handlers that have ended, whose sessions wait for the next handler. The thread that
# pops an entry owns it, and sets its event.
_spare_drivers: dict[threading.Event, _Drivers] = {}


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
    _close_kept_sessions()


def _close_kept_sessions() -> None:
    for driver in filter(None, _thread.drivers.values()):
        driver.close_if_idle()


def async_connections() -> AbstractAsyncContextManager[None]:
    """For an async handler in a task of its own. Its queries run in another thread."""
    return _async_connections() if is_loaded() else nullcontext()


@asynccontextmanager
async def _async_connections() -> AsyncIterator[None]:
    # Django depends on it.
    from asgiref.sync import AsyncToSync, sync_to_async

    is_isolated = _isolates_async_jobs()
    # Asking takes a turn in the application's thread, so an ordinary handler does not.
    must_ask = not is_isolated or _test_executor() or _is_in_test() or _in_memory_aliases()
    if must_ask and await sync_to_async(_needs_callers_connections)():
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


def _isolates_async_jobs() -> bool:
    settings = getattr(sys.modules["django.conf"].settings, "LANEWAY", None)
    if isinstance(settings, Mapping) and (chosen := settings.get("ISOLATE_ASYNC_JOBS")) is not None:
        return bool(chosen)
    # SQLite fails a transaction that has read and then meets another writer, so its jobs must take turns.
    databases = sys.modules["django.db"].connections.settings.values()
    return {_vendor_of(each["ENGINE"]) for each in databases} - {"unknown"} != {"sqlite"}


@cache
def _vendor_of(engine: str) -> str:
    try:
        return str(sys.modules["django.db.utils"].load_backend(engine).DatabaseWrapper.vendor)
    except Exception:
        # An alias that no job uses may lack its engine. Django's dummy engine has this vendor too.
        return "unknown"


def _is_in_test() -> bool:
    return hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")


def _in_memory_aliases() -> list[str]:
    """Those of SQLite databases that exist only in their connection."""
    names = {
        alias: str(each.get("NAME")) for alias, each in sys.modules["django.db"].connections.settings.items()
    }
    return [alias for alias, name in names.items() if name == ":memory:" or "mode=memory" in name]


def _needs_callers_connections() -> bool:
    """Another thread would miss this one's data, or keep a test's database from being dropped."""
    in_memory = _in_memory_aliases()
    return (
        _is_in_test()
        or "default" in in_memory
        or any(
            each.in_atomic_block or (each.alias in in_memory and each.connection) for each in _connections()
        )
    )


@asynccontextmanager
async def _isolated_connections() -> AsyncIterator[None]:
    """Gives a handler that queries a new thread, as Django does for an ASGI request."""
    from asgiref.sync import SyncToAsync, ThreadSensitiveContext

    pid, context, thread = os.getpid(), ThreadSensitiveContext(), HandlerThread(_serve_handler)
    # Only asgiref's newest releases take an executor as an argument.
    SyncToAsync.thread_sensitive_context.set(context)
    SyncToAsync.context_to_thread_executor[context] = thread
    try:
        yield
    finally:
        # A task that outlives the handler gets another thread from asgiref.
        del SyncToAsync.context_to_thread_executor[context]
        if thread.is_started and os.getpid() == pid:
            ended = thread.submit(_end_handler)
            thread.shutdown()
            # The handler keeps its place until its last query ends, so the concurrency limits the threads.
            await asyncio.shield(asyncio.wrap_future(ended))


def _serve_handler(calls: Calls) -> None:
    spare: _Drivers = {}
    with suppress(KeyError):
        is_taken, spare = _spare_drivers.popitem()
        is_taken.set()
    _install_drivers(spare)
    for call in calls:
        call()
        # The thread may wait for long, and must not keep the call's values in memory.
        del call
    if _thread.offer and not _thread.offer.wait(IDLE_SECONDS) and _spare_drivers.pop(_thread.offer, None):
        _close_kept_sessions()


def _end_handler() -> None:
    _for_each_connection(_close_if_too_old, _postgres.close)
    # What is still open is in a transaction that the handler has left unfinished.
    for connection in _connections():
        if connection.connection is not None:
            with suppress(Exception):
                connection.close()
    if any(_thread.drivers.values()):
        _thread.offer = threading.Event()
        _spare_drivers[_thread.offer] = _thread.drivers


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
    if not is_loaded():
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
    if not is_loaded() or not _test_executor():
        return await asyncio.to_thread(job)
    from asgiref.sync import sync_to_async

    return await sync_to_async(job)()


def _test_executor() -> object:
    """What `sync_to_async` uses to reach the thread that waits in `async_to_sync`, if one does."""
    from asgiref.sync import AsyncToSync

    return getattr(AsyncToSync.executors, "current", None)


def is_loaded() -> bool:
    # Another thread may still be importing the module.
    is_imported = hasattr(sys.modules.get("django.db"), "connections")
    return is_imported and sys.modules["django.conf"].settings.configured


def _install_drivers(spare: _Drivers | None = None) -> None:
    """An isolated handler's thread passes `spare`. Its sessions are reset whatever their `CONN_MAX_AGE`."""
    connections = sys.modules["django.db"].connections if is_loaded() else {}
    for alias in set(connections) - _thread.drivers.keys():
        _thread.drivers[alias] = None
        # An alias that no job uses may lack its engine.
        with suppress(Exception):
            each = connections[alias]
            if each.vendor != "postgresql" or (spare is None and each.settings_dict["CONN_MAX_AGE"] != 0):
                continue
            if spare is not None:
                _bypass_default_pool(each)
            SettingsGuard(each)
            # An engine with its own `_close` may have a pool to return the session to.
            if each._close.__module__.startswith("django."):
                driver = (spare or {}).get(alias) or _postgres.ReusingDriver(each.Database, alias)
                each.Database = _thread.drivers[alias] = driver


def _bypass_default_pool(connection: Any) -> None:
    """Its four connections are fewer than the default concurrency, and a handler keeps one while it waits."""
    options = connection.settings_dict["OPTIONS"]
    if options.get("pool") is True:
        # Other threads share the original.
        connection.settings_dict = {**connection.settings_dict, "OPTIONS": {**options, "pool": False}}


def _connections() -> Any:
    options = {"initialized_only": True} if sys.modules["django"].VERSION >= (4, 1) else {}
    return sys.modules["django.db"].connections.all(**options)


def _for_each_connection(*checks: Callable[[Any], None]) -> None:
    for connection in _connections() if is_loaded() else ():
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


def _close_if_too_old(connection: Any) -> None:
    if connection.settings_dict["CONN_MAX_AGE"] and not _postgres.is_pooled(connection):
        _close_if_obsolete(connection)


def _close_unless_persistent(connection: Any) -> None:
    if connection.settings_dict["CONN_MAX_AGE"] == 0 or _postgres.is_pooled(connection):
        _postgres.close(connection)


def _close_if_broken(connection: Any) -> None:
    """By default Django notices only after a query has failed, which would cost the message an attempt."""
    if not connection.is_usable():
        connection.close()
