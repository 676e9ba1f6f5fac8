"""The SQL that writes a message to an outbox table."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, cast, overload

from . import _json, _tracing
from ._send import LaneSendOptions, MessageSendOptions, message_item, push_item
from ._workflows import JobCall

if TYPE_CHECKING:
    from typing_extensions import Unpack

_TABLE = re.compile(r"(\w{1,55}\.)?\w{1,55}", re.ASCII)

Statement = tuple[str, tuple[str | None, ...]]


@overload
def outbox_insert(
    queue: str, data: object, *, table: str = ..., **options: Unpack[MessageSendOptions]
) -> Statement: ...
@overload
def outbox_insert(
    queue: str, data: object, *, lane: str | None, dedup_id: str | None = ..., table: str = ...
) -> Statement: ...
def outbox_insert(queue: str, data: object, *, table: str = "laneway_outbox", **options: Any) -> Statement:
    """Returns SQL and its parameters for `cursor.execute` of psycopg or Django. It sends nothing.

    Run it in your transaction, and `laneway outbox relay` sends the message after the commit. The options are
    those of `send`. With `lane`, the queue is a lane queue, and otherwise a message queue.
    """
    if not isinstance(queue, str) or not queue:
        raise TypeError("queue must be the name of a queue")
    if isinstance(data, JobCall):
        raise TypeError(f"for a job, pass a dict of its arguments and attributes={{'job': {data.name!r}}}")
    if not _TABLE.fullmatch(table):
        raise ValueError("table must be TABLE or SCHEMA.TABLE, of letters, digits and underscores")
    if "lane" in options:
        lane = push_item(queue, data, cast(LaneSendOptions, options))["partition"]
        fields = _json.given(transactionId=options.get("dedup_id"), traceparent=_tracing.traceparent())
        row = ("lane", queue, lane, _json.dumps(data))
    else:
        item = message_item(data, cast(MessageSendOptions, options))
        fields = {name: value for name, value in item.items() if name not in ("body", "groupId")}
        row = ("message", queue, item.get("groupId"), item["body"])
    quoted = table.replace(".", '"."')
    sql = f'INSERT INTO "{quoted}" (kind, queue, key, body, options) VALUES (%s, %s, %s, %s, %s::jsonb)'
    return sql, (*row, _json.dumps(fields) if fields else None)
