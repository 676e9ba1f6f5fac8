"""Finds out which tasks of a `revoke` have finished, so that their revocations take no memory.

The transport does not know the application's backend, so this module wraps the call.
"""

from __future__ import annotations

import contextlib
import functools
import re
from typing import Any

from celery.app.control import Control
from kombu.exceptions import OperationalError

from .._errors import LanewayError, NotFoundError
from ._backend import Backend
from ._channel import Transport
from ._revocations import finished_tasks
from ._session import Session, step_seconds
from ._urls import is_laneway

# Celery's own ids. One that the application has chosen may be meant for a task that is yet to be sent.
_RANDOM_UUID = re.compile("[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
# For each of the two steps. A task that is not checked in time counts as unfinished.
_SECONDS_MAX = 3.0

_revoke = Control.revoke


def install() -> None:
    Control.revoke = _revoke_unfinished


@functools.wraps(_revoke)
def _revoke_unfinished(control: Any, task_id: Any, *args: Any, **options: Any) -> Any:
    given = task_id if isinstance(task_id, (list, set, tuple)) else [task_id]
    ids = [each for each in given if isinstance(each, str) and _RANDOM_UUID.fullmatch(each)]
    token = finished_tasks.set(_find(control.app, options.get("connection"), ids))
    try:
        return _revoke(control, task_id, *args, **options)
    finally:
        finished_tasks.reset(token)


def _find(app: Any, given_connection: object, ids: list[str]) -> tuple[str, ...]:
    if not is_laneway(str(app.conf.result_backend)) or not isinstance(app.backend, Backend):
        return ()
    with app.connection_or_acquire(given_connection) as connection:
        transport = connection.transport
    if not isinstance(transport, Transport):
        return ()
    gone: list[str] = []
    token = step_seconds.set(_SECONDS_MAX)
    try:
        with contextlib.suppress(LanewayError, OperationalError):
            if finished := app.backend._finished(ids):
                transport.session.run(_add_gone(transport.session, finished, gone))
    finally:
        step_seconds.reset(token)
    return tuple(gone)


async def _add_gone(session: Session, ids: list[str], gone: list[str]) -> None:
    """A task that has a result may have been sent again under the same id."""
    for task_id in ids:
        try:
            await session.transport.call("GET", f"/v1/messages/{task_id}?kind=message")
        except NotFoundError as error:
            if error.code == "message_not_found":
                gone.append(task_id)
