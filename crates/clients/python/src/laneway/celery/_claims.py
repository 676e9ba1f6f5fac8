"""Decides which delivery runs a task without `acks_late`, after an ack that the broker did not confirm.

The worker cannot tell whether that ack deleted the message, or whether another worker has it by now.
So it and every later delivery write to one key, and the first decides. Other tasks cost no request.
"""

from __future__ import annotations

import logging
import time

from .._errors import LanewayError, UnavailableError
from .._transport import backoff
from ._channel import Delivery
from ._consumer import explain
from ._exchanges import is_full
from ._results import Results
from ._session import DAY, lasting, operation

_log = logging.getLogger("laneway")


def claim_start(delivery: Delivery) -> bool:
    """False if a later delivery has the task. It waits for the end of an outage."""
    failures = 0
    while True:
        try:
            return _claim(delivery, is_started=True)
        except LanewayError as error:
            if not isinstance(error, UnavailableError) or is_full(error):
                return _run_anyway(delivery, error)
        failures += 1
        time.sleep(backoff(failures))


def claim_redelivery(delivery: Delivery) -> bool:
    """False if another delivery has the task."""
    try:
        return _claim(delivery, is_started=False)
    except LanewayError as error:
        return _run_anyway(delivery, error)


def _run_anyway(delivery: Delivery, error: LanewayError) -> bool:
    _log.warning("%s", explain(delivery.stored, f"cannot claim it, so it may run twice: {error}"))
    return True


def _claim(delivery: Delivery, is_started: bool) -> bool:
    session, message = delivery.consumer.session, delivery.stored
    # A replayed dead letter has the same id, and counts its attempts afresh.
    key = session.key(f"claim/{message.id}/{message._first_received_at}")
    claim, version = {"attempt": message.attempt, "started": is_started}, 0
    while True:
        write = operation("put", key, value=claim, expect=version, required=True, **lasting(DAY))
        response = session.part(Results).commit([write])
        if "reason" not in response:
            return True
        other, version = response["value"], response["version"] or 0
        is_foreign = other and other["attempt"] != message.attempt
        if is_foreign and (other["started"] or other["attempt"] > message.attempt):
            return False
