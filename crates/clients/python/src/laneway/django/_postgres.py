"""Gives a job the session of a new PostgreSQL connection by a reset, which is cheaper than connecting."""

from __future__ import annotations

import os
import weakref
from contextlib import suppress
from typing import Any

# The driver's connections that are known to lead straight to PostgreSQL.
_direct: weakref.WeakSet[Any] = weakref.WeakSet()
# The sessions that wait for their thread's next job, by process id. The thread that pops one owns it.
# A forked child leaves its parent's entries alone, since using or closing them would harm the parent.
_kept: dict[tuple[int, ReusingDriver], Any] = {}


class ReusingDriver:
    """Takes the place of psycopg in one of the worker's Django connections, and keeps its last session.

    Django closes and connects as usual, so a subclassed engine drops its caches and repeats its setup.
    """

    def __init__(self, driver: Any, alias: str) -> None:
        self._driver, self.alias = driver, alias
        self._target: dict[str, object] = {}
        self._cursor_factory: object = None
        self.session: Any = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._driver, name)

    def connect(self, *args: Any, **params: Any) -> Any:
        # An engine may choose another database each time, or only a new password or cursor class.
        target = {key: params[key] for key in params.keys() - {"password", "cursor_factory", "context"}}
        if kept := _kept.pop((os.getpid(), self), None):
            with suppress(self._driver.Error):
                if not args and target == self._target:
                    execute(kept, "SELECT 1")
                    # An engine may wrap it after each connect.
                    kept.cursor_factory = self._cursor_factory
                    return kept
            kept.close()
        self.session, self._target = self._driver.connect(*args, **params), target
        self._cursor_factory = self.session.cursor_factory
        return self.session

    def close_if_idle(self) -> None:
        if kept := _kept.pop((os.getpid(), self), None):
            kept.close()


def close_kept(connection: Any) -> None:
    """Closes the alias's kept sessions in all threads, which Django would have closed after their jobs."""
    if isinstance(connection.Database, ReusingDriver):
        for _, driver in _kept.copy():
            if driver.alias == connection.alias:
                driver.close_if_idle()


def is_pooled(connection: Any) -> bool:
    return connection.vendor == "postgresql" and bool(getattr(connection.connection, "_pool", None))


def close(connection: Any) -> None:
    """Closes Django's connection, so that its session is reused only without the job's state."""
    session, driver = connection.connection, getattr(connection, "Database", None)
    if isinstance(driver, ReusingDriver) and driver.session is session and _reset(connection):
        connection.connection, _kept[os.getpid(), driver] = None, session
        # The engine's own method, because the one that jobs call also closes the kept sessions.
        type(connection).close(connection)
        return
    connection.close()


def reset_if_pooled(connection: Any) -> None:
    if is_pooled(connection) and not _prepare_for_pool(connection):
        # The pool replaces an expired connection without a warning.
        connection.connection._expire_at = 0


def _prepare_for_pool(connection: Any) -> bool:
    session = connection.connection
    with suppress(Exception):
        if not is_direct(session):
            # It cannot be reset, and the next job must not run in this one's schema.
            return not execute(
                session, "SELECT source = 'session' FROM pg_settings WHERE name = 'search_path'"
            )
        # A subclass may have set the session up when it connected.
        if type(session) is connection.Database.Connection and _reset(connection):
            session._pool._configure(session)
            return True
    return False


def _reset(connection: Any) -> bool:
    session = connection.connection
    # It fails if the connection is broken, or if the handler has left a transaction open.
    with suppress(Exception):
        # The driver could go on using the statements that it has prepared.
        if session.autocommit and getattr(session, "prepare_threshold", None) is None and is_direct(session):
            execute(session, "DISCARD ALL")
            return True
    return False


def is_direct(session: Any) -> bool:
    """A pooler such as PgBouncer shares its sessions with others, and gives its clients a made-up pid."""
    if session not in _direct and execute(session, "SELECT pg_backend_pid()") == session.info.backend_pid:
        _direct.add(session)
    return session in _direct


def execute(session: Any, sql: str) -> object:
    with session.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None
