"""The SQL that writes a message to an outbox table."""

from __future__ import annotations

import importlib
import re
from typing import TYPE_CHECKING, Any, cast, overload

from . import _json, _middleware, _tracing
from ._jobs.calls import JobCall
from ._send import LaneSendOptions, MessageSendOptions, message_item, push_item

if TYPE_CHECKING:
    from typing_extensions import Unpack

_TABLE = re.compile(r"(\w{1,55}\.)?\w{1,55}", re.ASCII)

_NO_DATA: Any = object()

Statement = tuple[str, tuple[str | None, ...]]


class JobStatement(Statement):
    """The SQL and its parameters for a job."""

    handle: Any
    """The job's handle, which works once the relay has sent it. `None` with a `unique_key` or `dedup_id`."""


@overload
def outbox_insert(call: JobCall, /, *, table: str = ...) -> JobStatement: ...
@overload
def outbox_insert(
    queue: str, data: object, *, table: str = ..., **options: Unpack[MessageSendOptions]
) -> Statement: ...
@overload
def outbox_insert(
    queue: str, data: object, *, lane: str | None, dedup_id: str | None = ..., table: str = ...
) -> Statement: ...
def outbox_insert(
    queue: str | JobCall, data: object = _NO_DATA, *, table: str = "laneway_outbox", **options: Any
) -> Statement:
    """Returns SQL and its parameters for `cursor.execute` of psycopg or Django. It sends nothing.

    Run it in your transaction, and `laneway outbox relay` sends the message after the commit. The options are
    those of `send`. With `lane`, the queue is a lane queue, and otherwise a message queue. For a job, pass
    only what its `call` returns.
    """
    if isinstance(queue, JobCall):
        if data is not _NO_DATA or options:
            raise TypeError("a call takes its options from the job's options(...)")
        return _job_insert(queue, table)
    if not isinstance(queue, str) or not queue:
        raise TypeError("queue must be the name of a queue")
    if isinstance(data, JobCall):
        raise TypeError("for a job, pass its call alone, without a queue")
    if data is _NO_DATA:
        raise TypeError("data is missing")
    if "lane" in options:
        lane = push_item(queue, data, cast(LaneSendOptions, options))["partition"]
        fields = _json.given(transactionId=options.get("dedup_id"), traceparent=_tracing.traceparent())
        return _statement(table, ("lane", queue, lane, _json.dumps(data)), fields)
    return _message_insert(table, {"queue": queue, **message_item(data, cast(MessageSendOptions, options))})


def outbox_execute(session: Any, statement: Statement) -> Any:
    """Runs what `outbox_insert` returns in a session or connection of SQLAlchemy, whatever its driver.

    Await the result if the session is async. It commits nothing.
    """
    sql, values = statement
    parameters = {f"value_{at}": value for at, value in enumerate(values)}
    # SQLAlchemy does not see a parameter that a cast follows directly.
    named = sql % tuple(f"(:{name})" for name in parameters)
    return session.execute(importlib.import_module("sqlalchemy").text(named), parameters)


def _job_insert(call: JobCall, table: str) -> JobStatement:
    if not (job := call._job):
        raise TypeError("the outbox takes what a job's call(...) returns")
    item = {"queue": call.queue, **call._item_with_id()}
    if job._is_async:
        _middleware.prepare_at_once(job._client._middleware, item)
    else:
        _middleware.prepare(job._client._middleware, [item])
    statement = JobStatement(_message_insert(table, item))
    statement.handle = job._handle_of(item["jobId"], is_in_outbox=True) if "jobId" in item else None
    return statement


def _message_insert(table: str, item: dict[str, Any]) -> Statement:
    row = ("message", item.pop("queue"), item.pop("groupId", None), item.pop("body"))
    return _statement(table, row, item)


def _statement(table: str, row: tuple[str | None, ...], fields: dict[str, Any]) -> Statement:
    if not _TABLE.fullmatch(table):
        raise ValueError("table must be TABLE or SCHEMA.TABLE, of letters, digits and underscores")
    quoted = table.replace(".", '"."')
    sql = f'INSERT INTO "{quoted}" (kind, queue, key, body, options) VALUES (%s, %s, %s, %s, %s::jsonb)'
    return sql, (*row, _json.dumps(fields) if fields else None)
