"""Undoes a job's `SET` behind a pooler such as PgBouncer, where a reset would also undo the pooler's setup.

The earlier values are kept in the server's session, which jobs of many processes take turns to use. So no job
takes another's change for the original, and no value moves from one session to another.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._django_postgres import execute, is_direct

_SETS = re.compile(
    r"(?:^|;)\s*SET\s+(?:SESSION\s+)?(?:ROLE\b|SCHEMA\b|(?!transaction_)([\w.]+)(?:\s*=|\s+TO\b))"
    r"|^\s*SELECT\s+set_config\('([\w.]+)'",
    re.IGNORECASE,
)
_SAVED = "coalesce(nullif(current_setting('laneway.saved', true), ''), '{}')::jsonb"
_SAVE = f"""
SELECT set_config('laneway.saved', (jsonb_object_agg(key, current_setting(key, true)) || {_SAVED})::text, 'f')
FROM unnest('{{session_authorization,role,search_path%s}}'::text[]) AS key"""
# The job's role may lack the right to change the other settings.
_RESTORE = f"""
SELECT CASE WHEN current_setting(key, true) IS DISTINCT FROM value THEN set_config(key, value, false) END
FROM jsonb_each_text({_SAVED} || '{{"laneway.saved": ""}}')
ORDER BY key <> 'session_authorization', key <> 'role'"""


class SettingsGuard:
    """Installs itself in one of the worker's own Django connections."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._is_active = False
        self._connect, connection.connect = connection.connect, self._connect_and_save
        self._close, connection.close = connection.close, self._restore_and_close
        # Another engine, such as that of django-tenants, may set its schema before each query.
        if connection._cursor.__module__.startswith("django."):
            connection.execute_wrappers.insert(0, self._save_and_execute)

    def _connect_and_save(self) -> None:
        """What the engine and the receivers of `connection_created` set is meant for all jobs, and stays."""
        self._is_active = False
        self._connect()
        connection = self._connection
        with suppress(connection.Database.Error):
            if connection.autocommit and not is_direct(connection.connection):
                connection.cursor().close()
                execute(connection.connection, _SAVE % "")
                self._is_active = True

    def _save_and_execute(self, run: Callable[..., object], sql: object, *args: object) -> object:
        if not (self._is_active and isinstance(sql, str) and (found := _SETS.findall(sql))):
            return run(sql, *args)
        connection, session = self._connection, self._connection.connection
        names = "".join(f",{name.lower()}" for match in found for name in match if name)
        is_idle = not session.info.transaction_status
        # A transaction keeps both statements in one session. A chained one can still choose its isolation.
        begins = is_idle and session.autocommit
        try:
            with connection.wrap_database_errors:
                execute(session, "BEGIN;" * begins + _SAVE % names + "; COMMIT AND CHAIN" * is_idle)
            return run(sql, *args)
        finally:
            if begins and not session.closed:
                with connection.wrap_database_errors:
                    execute(session, "COMMIT")

    def _restore_and_close(self) -> None:
        if self._is_active and self._connection.connection:
            self._is_active = False
            with suppress(self._connection.Database.Error):
                execute(self._connection.connection, _RESTORE)
        self._close()
