"""Revocations of tasks with an ETA.

Celery keeps revocations in its workers' memory for three hours, but the broker can hold a task for a year.
So each is also a KV entry, which lasts as long as any task that was sent can still be delivered.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from datetime import datetime
from typing import Any

from xxhash import xxh3_128_hexdigest

from .._errors import LanewayError
from ._exchanges import RETENTION_MAX, is_full
from ._session import DAY, Operation, Session, lasting, operation

# The property with the Unix time at which a task with an ETA was sent.
SENT_AT = "laneway_sent_at"
# Marks a control command whose revocations are stored. Without it, each worker of 0.9 stores them again.
STORED = "laneway_stored"

# Celery's default. After this time, an application may use a revoked id again.
_WORKER_MEMORY_SECONDS = 3 * 3600
_WEEK = 7 * DAY
_DELAY_MAX = 366 * DAY

# The tasks of the current command that need no entry.
finished_tasks: ContextVar[tuple[str, ...]] = ContextVar("finished_tasks", default=())


class Revocations:
    def __init__(self, session: Session) -> None:
        self._session = session
        # The latest horizon that this process has stored.
        self._horizon = 0

    def extend_horizon(self, due: str) -> None:
        """Blocks. Stores the end of the week in which a task is due, unless it is due within a day."""
        at, now = datetime.fromisoformat(due).timestamp(), time.time()
        if max(self._horizon, now + DAY) < at <= now + _DELAY_MAX:
            horizon = math.ceil(at / _WEEK) * _WEEK
            key = self._session.key(f"horizon/{horizon}")
            self._session.operate([operation("put", key, value=horizon, **lasting(horizon - now))])
            self._horizon = horizon

    async def store(self, names: Iterable[str]) -> None:
        if not (names := set(names).difference(_names(finished_tasks.get(), {}))):
            return
        session, now = self._session, time.time()
        horizons = await session.kv.list(session.key("horizon/"))
        expiry = lasting(max([DAY, *(entry.value - now for entry in horizons)]) + RETENTION_MAX)
        writes = [operation("put", session.key(name), value=now, **expiry) for name in names]
        try:
            await session.apply(writes)
        except LanewayError as error:
            if not is_full(error):
                raise
            for write in writes:
                await self._store_in_reserve(write)

    async def _store_in_reserve(self, write: Operation) -> None:
        """A full node's reserve takes only a new key. An overwrite needs no reserve."""
        path, body = self._session.commit_request([{**write, "expect": 0, "required": True}])
        if "reason" in await self._session.transport.call("POST", f"{path}?draining=true", body):
            await self._session.apply([write])

    def is_revoked(self, task_id: str, stamps: Mapping[str, Any], sent_at: float) -> bool:
        """Blocks. It reads one key at a time, because a read of several partitions needs a commit."""
        for name in _names(task_id, stamps):
            response = self._session.post(
                *self._session.commit_request([operation("get", self._session.key(name))])
            )
            revoked_at = response["results"][0].get("value")
            if revoked_at and sent_at < revoked_at + _WORKER_MEMORY_SECONDS:
                return True
        return False


def revoked_by(command: Mapping[str, Any]) -> list[str]:
    """The names of the entries to store for a control command."""
    method, arguments = command.get("method"), command.get("arguments")
    if not isinstance(arguments, dict):
        return []
    if method in ("revoke", "terminate"):
        return _names(arguments.get("task_id"), {})
    if method != "revoke_by_stamped_headers":
        return []
    stamps = arguments.get("headers")
    if not isinstance(stamps, dict):
        # The command line sends a list of NAME=VALUE.
        stamps = dict(str(each).partition("=")[::2] for each in _as_list(stamps))
    return _names(None, stamps)


def _names(task_ids: object, stamps: Mapping[str, Any]) -> list[str]:
    texts = {f"id {task_id}" for task_id in _as_list(task_ids)}
    texts |= {f"stamp {name!r} {value!r}" for name, values in stamps.items() for value in _as_list(values)}
    return [f"revoked/{xxh3_128_hexdigest(text.encode(errors='replace'))}" for text in texts]


def _as_list(value: object) -> list[object]:
    if isinstance(value, (list, set, tuple)):
        return list(value)
    return [] if value is None else [value]
