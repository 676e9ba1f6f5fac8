"""Closes Django's stale database connections around handlers, and sends jobs in its transactions."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ._sync_jobs import JobFunction
    from ._workflows import JobCall

_log = logging.getLogger("laneway")


@contextmanager
def fresh_connections() -> Iterator[None]:
    """For a blocking handler, which has its thread's connections to itself."""
    _for_each_connection(_close_if_obsolete, _close_if_broken)
    try:
        yield
    finally:
        _for_each_connection(_close_if_obsolete)


async def close_broken_connections() -> None:
    """For an async handler. They all query in one thread, and another may be using a sound connection."""
    if _is_loaded():
        # Django depends on it.
        from asgiref.sync import sync_to_async

        await sync_to_async(_for_each_connection)(_close_if_broken)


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
    connection.close_if_unusable_or_obsolete()


def _close_if_broken(connection: Any) -> None:
    """By default Django notices only after a query has failed, which would cost the message an attempt."""
    if not connection.is_usable():
        connection.close()
