"""Undoes a job's `SET` behind a pooler such as PgBouncer, where a reset would also undo the pooler's setup.

The earlier values are kept in the server's session, which jobs of many processes take turns to use. So no job
takes another's change for the original, and no value moves from one session to another.

A value that is read inside a transaction may be local to it, and restoring it would make it last. So a
setting that a job has once changed there is read before each later transaction. The first time, unless it had
no value, the pooler has to replace the session. It also has to if the setting's name cannot be read.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._postgres import close_kept, execute, is_direct, reset_if_pooled

_BLANKS = r"(?:\s|--.*\n|/\*(?:[^*]|\*(?!/))*\*/)*"
_FLAT = r"'[^']*'|[^'()]"
_ARGUMENTS = rf"(?:{_FLAT}|\((?:{_FLAT}|\((?:{_FLAT})*\))*\))*"
# What may change a setting beyond its transaction. A group has the setting's name, if that is readable.
_SETS = re.compile(
    rf"(?:^|;){_BLANKS}SET\b(?!\s+(?:LOCAL\s|CONSTRAINTS\s|(?:SESSION\s+)?TRANSACTION[\s_]))"
    r'(?:\s+(?:SESSION\s+)?(?:(ROLE|SCHEMA)(?![\w.])|"?([\w.]+)"?(?:\s*=|\s+TO\b)))?'
    rf"|\bset_config\s*\((?!{_ARGUMENTS},\s*true\s*\))(?:\s*'([\w.]+)'\s*,)?",
    re.IGNORECASE,
)
# After these, a transaction can still choose its isolation. After a query it cannot.
_NO_QUERY = re.compile(rf"{_BLANKS}(?:SET|SHOW|LOCK|BEGIN|START)\b", re.IGNORECASE)
_BEGIN = re.compile(rf"{_BLANKS}(?:BEGIN|START)\b", re.IGNORECASE)
_ALWAYS_SAVED = frozenset(["session_authorization", "role", "search_path"])
_SAVED = "coalesce(nullif(current_setting('laneway.saved', true), ''), '{}')::jsonb"
_SAVE = f"""
SELECT set_config('laneway.saved', (jsonb_object_agg(key, current_setting(key, true)) || {_SAVED})::text, 'f')
FROM unnest('{{%s}}'::text[]) AS key"""
_DISCARD_REASON = "'a job has changed a setting whose earlier value is unknown, so this session ends'"
_DISCARD = f"SET laneway.discard = {_DISCARD_REASON}"
_DISCARD_IF_UNKNOWN = f"""
SELECT count(set_config('laneway.discard', {_DISCARD_REASON}, false)) FROM unnest('{{%s}}'::text[]) AS key
WHERE NOT {_SAVED} ? key AND current_setting(key, true) <> ''
AND NOT EXISTS (SELECT FROM pg_settings WHERE lower(name) = key AND source <> 'session')"""
# The cast fails if there is a reason, and the server logs it.
_FAIL_IF_DISCARDED = "SELECT nullif(current_setting('laneway.discard', true), '')::int"
# The job's role may lack the right to change the other settings.
_RESTORE = f"""
SELECT CASE WHEN current_setting(key, true) IS DISTINCT FROM value THEN set_config(key, value, false) END
FROM jsonb_each_text({_SAVED} || '{{"laneway.saved": ""}}')
ORDER BY key <> 'session_authorization', key <> 'role'"""

# The settings that this process's jobs have changed after the first statement of a transaction.
_changed_inside: set[str] = set()


def _text_of(sql: Any, session: Any) -> str:
    """psycopg also takes bytes and the objects of `psycopg.sql`."""
    if isinstance(sql, bytes):
        return sql.decode(errors="replace")
    return str(sql.as_string(session) if hasattr(sql, "as_string") else sql)


class SettingsGuard:
    """Installs itself in one of the worker's own Django connections."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._is_active = False
        # Of the current transaction: the settings that are saved, and whether it has made a query.
        self._saved: set[str] = set()
        self._has_queried = False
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
                    execute(connection.connection, _SAVE % ",".join(_ALWAYS_SAVED))
                self._is_active = True

    def _save_and_execute(self, run: Callable[..., object], sql: object, *args: object) -> object:
        if not self._is_active:
            return run(sql, *args)
        connection, session = self._connection, self._connection.connection
        with connection.wrap_database_errors:
            text = _text_of(sql, session)
        found = {"".join(groups).lower() for groups in _SETS.findall(text)}
        names = {"search_path" if name == "schema" else name for name in found if name}
        is_idle = not session.info.transaction_status
        # A transaction keeps both statements in one session.
        begins = is_idle and session.autocommit and bool(found)
        try:
            with connection.wrap_database_errors:
                if is_idle:
                    self._save_outside(names if session.autocommit else names | _changed_inside, begins)
                elif unsaved := names - self._saved:
                    self._save_inside(unsaved)
                if "" in found:
                    execute(session, _DISCARD)
            self._has_queried |= not _NO_QUERY.match(text)
            return run(sql, *args)
        finally:
            # A transaction that the statement itself begins is the job's to end.
            if begins and not session.closed and not _BEGIN.match(text):
                with connection.wrap_database_errors:
                    execute(session, "COMMIT")

    def _save_outside(self, names: set[str], begins: bool) -> None:
        self._saved, self._has_queried = set(), False
        if names or begins:
            names = names | _ALWAYS_SAVED
            # A chained transaction stays in the session, and can still choose its isolation.
            sql = "BEGIN;" * begins + _SAVE % ",".join(names) + "; COMMIT AND CHAIN"
            execute(self._connection.connection, sql)
            self._saved = set() if begins else names

    def _save_inside(self, names: set[str]) -> None:
        _changed_inside.update(names)
        listed = ",".join(names)
        sql = f"{_DISCARD_IF_UNKNOWN % listed}; {_SAVE % listed}" if self._has_queried else _DISCARD
        execute(self._connection.connection, sql)

    def _restore_and_close(self) -> None:
        reset_if_pooled(self._connection)
        if self._is_active and (session := self._connection.connection):
            self._is_active = False
            if not self._restore(session):
                # PgBouncer replaces a session whose client leaves in the middle of a transaction.
                session.close()
        close_kept(self._connection)
        self._close()

    def _restore(self, session: Any) -> bool:
        with suppress(self._connection.Database.Error):
            # A transaction that the job has left open must not commit.
            if not session.info.transaction_status:
                execute(session, "BEGIN;" * session.autocommit + f"{_FAIL_IF_DISCARDED}; {_RESTORE}; COMMIT")
                return True
        return False
