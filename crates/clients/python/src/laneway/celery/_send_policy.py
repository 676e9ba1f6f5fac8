"""Applies a task's `retry=False` or its own `retry_policy`, and lets a broadcast reach no worker.

Under Celery's default policy the transport retries by itself, because that policy ends before a failover
does. kombu does not tell a transport the policy, so this module wraps `Producer.publish`.
"""

from __future__ import annotations

import functools
from time import monotonic
from typing import Any

from celery.app import amqp
from celery.app.defaults import DEFAULTS
from kombu import Producer
from kombu.exceptions import OperationalError
from kombu.utils.functional import retry_over_time

from .._errors import NotFoundError
from ._channel import Transport
from ._session import SendAttempt, send_attempt

_POLICY_DEFAULT = dict(DEFAULTS["task_publish_retry_policy"])
_publish = Producer.publish


def install() -> None:
    Producer.publish = _publish_task


@functools.wraps(_publish)
def _publish_task(producer: Any, *args: Any, **options: Any) -> Any:
    try:
        return _publish_by_policy(producer, *args, **options)
    except NotFoundError as error:
        # Celery declares every queue but a `Broadcast`, so the channel cannot know that exchange's type.
        is_broadcast = "declare" in options and options["declare"] is None
        if is_broadcast and error.code == "queue_not_found":
            return None
        raise


def _publish_by_policy(producer: Any, *args: Any, **options: Any) -> Any:
    policy = _own_policy(options)
    if policy is None or not isinstance(getattr(producer.connection, "transport", None), Transport):
        return _publish(producer, *args, **options)
    seconds = options.get("timeout") or producer.connection.transport.options.fail_fast_timeout
    keys: dict[str, str] = {}

    def attempt() -> Any:
        token = send_attempt.set(SendAttempt(monotonic() + seconds, keys))
        try:
            return _publish(producer, *args, **{**options, "retry": False})
        finally:
            send_attempt.reset(token)

    def on_error(error: Exception, intervals: Any, _retries: int) -> Any:
        interval = next(intervals)
        if errback := policy.get("errback"):
            errback(error, interval)
        return interval

    errors = (OperationalError, *(policy.get("retry_errors") or ()))
    # These defaults are those of kombu's `Connection.ensure`.
    intervals = {name: policy.get(name, 1) for name in ("interval_start", "interval_step", "interval_max")}
    return retry_over_time(
        attempt, errors, errback=on_error, max_retries=policy.get("max_retries"), **intervals
    )


def _own_policy(options: dict[str, Any]) -> dict[str, Any] | None:
    """`None` unless Celery sends a task, and the application has chosen how to retry that."""
    policy: dict[str, Any] | None = options.get("retry_policy")
    if policy is None or "task" not in (options.get("headers") or ()):
        return None
    if options.get("retry"):
        return None if policy == _POLICY_DEFAULT else policy
    # From 5.7, Celery itself passes `retry=False` for the next task of a chain.
    is_callback = getattr(amqp, "_callback_publish_retry", None)
    return None if is_callback and is_callback.get() else {"max_retries": 0}
