"""Decides whether a task that a worker has prefetched may still start.

It may not if its lease has ended, if another delivery has it, if it was revoked while the broker held it,
or if it keeps killing its worker. No signal of Celery can stop a task, so two methods of each `Request` are
replaced.
"""

from __future__ import annotations

import logging
import os
import sys
import weakref
from typing import Any

from celery import signals
from celery.app.task import Context
from celery.exceptions import TaskRevokedError, WorkerLostError

from .._errors import LanewayError
from ._channel import REDELIVERED, Delivery
from ._claims import claim_redelivery, claim_start
from ._consumer import explain
from ._exchanges import RETENTION_MAX
from ._revocations import SENT_AT, Revocations
from ._session import Session, lasting, operation

_log = logging.getLogger("laneway")

_CRASHED = "its worker was lost each time that it ran"


def install() -> None:
    signals.task_received.connect(_on_received)
    signals.task_prerun.connect(_on_start)
    signals.task_postrun.connect(_on_end)


def _on_received(sender: Any, request: Any, **_: object) -> None:
    if isinstance(request.message, Delivery):
        # A cycle would keep the task's arguments in memory until the next garbage collection.
        weak = weakref.ref(request)
        request.execute_using_pool = lambda pool, **options: _execute(weak(), pool, options)
        request.on_accepted = lambda *args: _on_accepted(weak(), sender.pool, args)


def _worker_state() -> Any:
    # Imported late, so that clients do not load Celery's worker.
    from celery.worker import state

    return state


def _queues_tasks(pool: Any) -> bool:
    """Such a pool takes tasks while it is busy, and calls `on_accepted` in the thread that runs the task."""
    # It cannot be imported at exit, when a first send may load this module.
    from celery.concurrency import thread

    return bool(pool.is_green) or isinstance(pool, thread.TaskPool)


def _execute(request: Any, pool: Any, options: dict[str, Any]) -> Any:
    # In an outage, the first check ends sooner than a read would. The last one follows a slow read.
    if _check_lease(request) and _check_history(request) and _check_lease(request):
        return type(request).execute_using_pool(request, pool, **options)
    if pool.uses_semaphore:
        # An empty call frees the task's place. An exception would too, but recurses for each dropped task.
        pool.apply_async(os.getpid)
    return None


def _on_accepted(request: Any, pool: Any, args: tuple[object, ...]) -> None:
    if _queues_tasks(pool) and not (_check_lease(request) and _check_ack(request, pool)):
        # The pool discards this exception.
        raise sys.modules["greenlet"].GreenletExit if pool.is_green else TaskRevokedError(request.id)
    type(request).on_accepted(request, *args)
    if request.acknowledged:
        # Celery defers the ack to its event loop, whose next turn may come only after the task.
        request.message.channel.basic_ack(request.message.delivery_tag)


def _check_lease(request: Any) -> bool:
    delivery = request.message
    if request.acknowledged or delivery.acknowledged or delivery.consumer.is_leased(delivery.stored):
        return True
    _release(request, "its lease has ended")
    return False


def _check_ack(request: Any, pool: Any) -> bool:
    """While a greenlet waits for its ack, another task can block the process until the lease has ended."""
    delivery = request.message
    if not pool.is_green or request.task.acks_late or request.acknowledged or delivery.acknowledged:
        return True
    outcome = delivery.channel.ack_before_start(delivery.delivery_tag)
    if outcome == "confirmed" or (outcome == "unconfirmed" and claim_start(delivery)):
        return True
    _release(request, "its lease has ended")
    return False


def _check_history(request: Any) -> bool:
    """Makes no request for the first delivery of a task without an ETA."""
    delivery = request.message
    if delivery.stored.attempt > 1 and not request.task.acks_late and not claim_redelivery(delivery):
        _log.info("not starting %s[%s], which another delivery has started", request.name, request.id)
        _worker_state().task_ready(request)
        delivery.channel.settle(delivery.delivery_tag, "ack")
        return False
    session, limit = delivery.consumer.session, delivery.consumer.options.max_restarts
    try:
        if delivery.stored.attempt > limit + 1:
            key = _restarts_key(session, delivery.stored.id)
            if (restarts := session.run(session.kv.get(key))) and restarts.value >= limit:
                # A replay keeps the id, and starts afresh.
                session.operate([operation("delete", key)])
                _fail(request)
                return False
        if request.eta:
            stamps, sent_at = request.request_dict.get("stamps") or {}, delivery.properties.get(SENT_AT, 0)
            if session.part(Revocations).is_revoked(request.id, stamps, sent_at):
                # Celery now discards and reports it like any revoked task.
                _worker_state().revoked.add(request.id)
    except LanewayError as error:
        _release(request, f"cannot read its revocations and restarts: {error}")
        return False
    return True


def _release(request: Any, reason: str) -> None:
    _log.warning("not starting %s[%s], which will be delivered again: %s", request.name, request.id, reason)
    _worker_state().task_ready(request)
    request.message.channel.settle(request.message.delivery_tag, "release")


def _fail(request: Any) -> None:
    delivery = request.message
    error = WorkerLostError(explain(delivery.stored, _CRASHED))
    _log.error("moving a task to the dead-letter queue: %s", error)
    # Only the private one also has the rest of the task's chain.
    context = getattr(request, "_context", None) or Context(
        request.request_dict, chord=request.chord, errbacks=request.errbacks
    )
    try:
        request.task.backend.mark_as_failure(
            request.id, error, request=context, store_result=request.store_errors
        )
    except Exception:
        _log.exception("cannot store the failure of %s[%s]", request.name, request.id)
    request.send_event("task-failed", exception=repr(error), traceback=None)
    _worker_state().task_ready(request)
    delivery.channel.settle(delivery.delivery_tag, "dead-letter", _CRASHED)


def _restarts_key(session: Session, message_id: str) -> str:
    """Counts how often a task was started again and did not end."""
    return session.key(f"restarts/{message_id}")


def _count_restart(task: Any, op: str, **fields: object) -> None:
    if message_id := (task.request.properties or {}).get(REDELIVERED):
        with task.app.connection_for_read() as connection:
            session = connection.transport.session
        try:
            session.operate([operation(op, _restarts_key(session, message_id), **fields)])
        except LanewayError as error:
            _log.warning("cannot count the restarts of %s[%s]: %s", task.name, task.request.id, error)


def _on_start(task: Any, **_: object) -> None:
    _count_restart(task, "incr", delta=1, **lasting(RETENTION_MAX))


def _on_end(task: Any, **_: object) -> None:
    _count_restart(task, "delete")
