"""Undoes a job's `SET` behind a pooler such as PgBouncer, where a reset would also undo the pooler's setup.

The earlier values are kept in the server's session, which jobs of many processes take turns to use. So no job
takes another's change for the original, and no value moves from one session to another.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any

from ._django_postgres import close_kept, execute, is_direct

_log = logging.getLogger("laneway")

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
                if not connection.connection.info.transaction_status:
                    execute(connection.connection, _SAVE % "")
                self._is_active = True

    def _save_and_execute(self, run: Callable[..., object], sql: object, *args: object) -> object:
        if not (self._is_active and isinstance(sql, str) and (found := _SETS.findall(sql))):
            return run(sql, *args)
        connection, session = self._connection, self._connection.connection
        if session.info.transaction_status:
            # A value that is read here may be local to the transaction, and restoring it would make it last.
            _warn_once()
            return run(sql, *args)
        names = "".join(f",{name.lower()}" for match in found for name in match if name)
        # A transaction keeps both statements in one session. A chained one can still choose its isolation.
        begins = session.autocommit
        try:
            with connection.wrap_database_errors:
                execute(session, "BEGIN;" * begins + _SAVE % names + "; COMMIT AND CHAIN")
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
        close_kept(self._connection)
        self._close()


@cache
def _warn_once() -> None:
    _log.warning(
        "a job changed a PostgreSQL setting in the middle of a transaction, where the worker cannot read its "
        "earlier value; behind transaction pooling, other clients may inherit it unless the job used "
        "SET LOCAL or set_config(..., true)"
    )
