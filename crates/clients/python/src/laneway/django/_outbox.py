"""Writes a job to the outbox table, in Django's current transaction, and finds it there."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import datetime, timezone
from typing import Any

from django.db import NotSupportedError, ProgrammingError, connections, transaction

from .._jobs.calls import Declaration, JobCall
from .._outbox import outbox_insert
from .._transport import Transport
from . import _settings

_FIND = """SELECT options->'attributes'->>'job', body, created_at, error
FROM laneway_outbox WHERE options->>'jobId' = %s LIMIT 1"""


@dataclass(frozen=True)
class _SendOnCommit:
    send: Callable[[JobCall], object]
    call: JobCall
    at: datetime = field(default_factory=lambda: datetime.now(timezone.utc))

    def __call__(self) -> object:
        return self.send(self.call)


def send(job: Declaration, call: JobCall, send_now: Callable[[JobCall], object]) -> object:
    """Returns the job's handle."""
    alias = _settings.read()["DATABASE"]
    if Transport.stand_in:
        # A test has no relay, and may have no PostgreSQL.
        id = call._item_with_id().get("jobId")
        chosen = replace(call, options={**call.options, "job_id": id})._of(job)
        transaction.on_commit(_SendOnCommit(send_now, chosen), using=alias)
        return id and job._handle_of(id, is_in_outbox=True)
    if connections[alias].vendor != "postgresql":
        raise NotSupportedError(
            "the outbox needs PostgreSQL; elsewhere, send the job in transaction.on_commit"
        )
    statement = outbox_insert(call)
    with connections[alias].cursor() as cursor:
        cursor.execute(*statement)
    return statement.handle


def find(id: str) -> dict[str, Any] | None:
    """A job that the relay has not sent yet, in the form of the broker's record."""
    connection = connections[_settings.read()["DATABASE"]]
    if Transport.stand_in:
        for _, each, *_ in connection.run_on_commit:
            if isinstance(each, _SendOnCommit) and each.call.options.get("job_id") == id:
                return _record(id, each.call.name, json.dumps(each.call.arguments), each.at, None)
        return None
    if connection.vendor != "postgresql":
        return None
    try:
        # The role may only be allowed to insert. The savepoint then keeps the caller's transaction usable.
        with transaction.atomic(connection.alias), connection.cursor() as cursor:
            cursor.execute(_FIND, [id])
            row = cursor.fetchone()
    except ProgrammingError:
        return None
    return _record(id, *row) if row else None


def _record(id: str, name: str, arguments: str, at: datetime, error: str | None) -> dict[str, Any]:
    return {
        "id": id,
        "name": name,
        "arguments": arguments,
        "state": "ready" if error is None else "failed",
        "error": error,
        "attempts": 0,
        "sentAt": at.astimezone(timezone.utc).isoformat(),
    }
