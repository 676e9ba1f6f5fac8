"""Manages Django's database connections around handlers, and sends jobs in its transactions."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from ._sync_jobs import JobFunction
    from ._workflows import JobCall

_log = logging.getLogger("laneway")

T = TypeVar("T")

# How long a handler's thread or process keeps its connections without work, if `CONN_MAX_AGE` is 0.
IDLE_SECONDS = 5.0

# Another package's backend may cache session state, as that of django-tenants does with the search path.
_RESETTABLE_ENGINES = ("django.db.backends.postgresql", "django.contrib.gis.db.backends.postgis")
# The driver's connections that no handler has had since their reset.
_clean: weakref.WeakSet[Any] = weakref.WeakSet()


class _Sharing(threading.local):
    def __init__(self) -> None:
        # For each recent async handler whose queries go to this thread, whether it has ended.
        self.handlers: list[threading.Event] = []


_sharing = _Sharing()


@contextmanager
def fresh_connections() -> Iterator[None]:
    """For a blocking handler, which has its thread's connections to itself."""
    _for_each_connection(_close_if_obsolete, _close_if_broken)
    try:
        yield
    finally:
        _for_each_connection(_reset_or_close)


def close_idle_connections() -> None:
    _for_each_connection(lambda connection: connection.close_if_unusable_or_obsolete())


def async_connections() -> AbstractAsyncContextManager[None]:
    """For an async handler, whose queries run in another thread."""
    if not _is_loaded():
        return nullcontext()
    settings = getattr(sys.modules["django.conf"].settings, "LANEWAY", None)
    is_isolated = isinstance(settings, Mapping) and settings.get("ISOLATE_ASYNC_JOBS")
    return _own_connections() if is_isolated else _shared_connections()


@asynccontextmanager
async def _own_connections() -> AsyncIterator[None]:
    """Gives the handler a thread of its own, as Django does for an ASGI request."""
    # Django depends on it.
    from asgiref.sync import ThreadSensitiveContext, sync_to_async

    async with ThreadSensitiveContext():
        try:
            yield
        finally:
            await sync_to_async(_for_each_connection)(_close)


@asynccontextmanager
async def _shared_connections() -> AsyncIterator[None]:
    """Handlers share one thread's connections, which are reset for one that starts while no other runs.

    A reset at a handler's end would make its ack wait for the queries of the others.
    """
    from asgiref.sync import sync_to_async

    ended = threading.Event()

    def enter() -> None:
        running = [each for each in _sharing.handlers if not each.is_set()]
        if _sharing.handlers and not running:
            _for_each_connection(_reset_unless_persistent)
        _sharing.handlers = [*running, ended]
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
    if connection.connection in _clean:
        _clean.remove(connection.connection)
    else:
        connection.close_if_unusable_or_obsolete()


def _reset_unless_persistent(connection: Any) -> None:
    if connection.settings_dict["CONN_MAX_AGE"] == 0:
        _reset_or_close(connection)


def _reset_or_close(connection: Any) -> None:
    """Django's default age asks for a new session for each message, and a reset is the cheaper way to one."""
    if _is_pooled(connection):
        # Other threads may need it.
        _close(connection)
        return
    if _can_reset(connection):
        # It fails if the connection is broken, or if the handler has left a transaction open.
        with suppress(Exception):
            _reset(connection)
            return
    connection.close_if_unusable_or_obsolete()


def _is_pooled(connection: Any) -> bool:
    return connection.vendor == "postgresql" and bool(getattr(connection.connection, "_pool", None))


def _close(connection: Any) -> None:
    """Django would return a connection to its pool with the session's state."""
    if _is_pooled(connection) and not _reset_for_pool(connection):
        # The pool replaces it.
        connection.connection.pgconn.finish()
    connection.close()


def _reset_for_pool(connection: Any) -> bool:
    session = connection.connection
    # A subclass may have set the session up when it connected.
    if _can_reset(connection) and type(session) is connection.Database.Connection:
        with suppress(Exception):
            session.execute("DISCARD ALL")
            session._pool._configure(session)
            return True
    return False


def _can_reset(connection: Any) -> bool:
    settings = connection.settings_dict
    return (
        settings["CONN_MAX_AGE"] == 0
        and settings["ENGINE"] in _RESETTABLE_ENGINES
        and connection.get_autocommit() == settings["AUTOCOMMIT"]
        # The driver could go on using the statements that it has prepared.
        and settings["OPTIONS"].get("prepare_threshold") is None
    )


def _reset(connection: Any) -> None:
    from django.db.backends.signals import connection_created

    with connection.connection.cursor() as cursor:
        cursor.execute("DISCARD ALL")
    connection.init_connection_state()
    connection_created.send(sender=type(connection), connection=connection)
    _clean.add(connection.connection)


def _close_if_broken(connection: Any) -> None:
    """By default Django notices only after a query has failed, which would cost the message an attempt."""
    if not connection.is_usable():
        connection.close()
