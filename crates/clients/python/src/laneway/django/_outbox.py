"""Writes a job to the outbox table, in Django's current transaction."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from django.db import NotSupportedError, connections, transaction

from .._outbox import outbox_insert
from .._sync_jobs import JobFunction
from .._transport import Transport
from .._workflows import JobCall
from . import _settings


def send(job: JobFunction[..., Any], call: JobCall) -> object:
    """Returns the job's handle."""
    alias = _settings.read()["DATABASE"]
    if Transport.stand_in:
        # A test has no relay, and may have no PostgreSQL.
        id = call._item_with_id().get("jobId")
        chosen = replace(call, options={**call.options, "job_id": id})._of(job)
        transaction.on_commit(lambda: job._send(chosen), using=alias)
        return id and job._handle_of(id, is_in_outbox=True)
    if connections[alias].vendor != "postgresql":
        raise NotSupportedError(
            "the outbox needs PostgreSQL; elsewhere, send the job in transaction.on_commit"
        )
    statement = outbox_insert(call)
    with connections[alias].cursor() as cursor:
        cursor.execute(*statement)
    return statement.handle
