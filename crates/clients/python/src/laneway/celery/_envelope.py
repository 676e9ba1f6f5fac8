"""The stored form of a kombu message: a line of JSON, and then the body as text or base64."""

from __future__ import annotations

import contextlib
from base64 import b64decode, b64encode
from collections.abc import Mapping
from datetime import datetime, timedelta, timezone
from typing import Any

import amqp
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.utils import json

from ._exchanges import Item
from ._origins import ORIGIN

_PRIORITY_MAX = 9
# The broker rounds times, and its nodes' clocks differ.
_EARLY_MIN = timedelta(seconds=1)
_KNOWN_PROPERTIES = {ORIGIN, *(name for name, _ in amqp.Message.PROPERTIES)}


def encode(message: Mapping[str, Any]) -> Item:
    """The item of a send. Only a task has `attributes`."""
    envelope = dict(message)
    body = envelope.pop("body") or ""
    if not isinstance(body, str):
        body, envelope["base64"] = b64encode(body).decode(), True
    try:
        head = json.dumps(envelope)
    except TypeError:
        # Celery passes unknown options on as properties, and RabbitMQ ignores them.
        known = {name: value for name, value in message["properties"].items() if name in _KNOWN_PROPERTIES}
        head = json.dumps({**envelope, "properties": known})
    item: Item = {"body": f"{head}\n{body}"}
    headers = message["headers"]
    if task := headers.get("task"):
        item["attributes"] = {"task": str(task), "id": str(headers.get("id"))}
        if due := _due(headers.get("eta")):
            item["deliverAt"] = due
    if (priority := int(message["properties"].get("priority") or 0)) > 0:
        item["priority"] = min(priority, _PRIORITY_MAX)
    return item


def decode(text: str) -> dict[str, Any]:
    """The arguments of a `kombu.Message`. Raises `ValueError` if the text is not from `encode`."""
    head, _, body = text.partition("\n")
    try:
        envelope = json.loads(head)
        return {
            "body": b64decode(body) if envelope.get("base64") else body.encode(),
            "content_type": envelope["content-type"],
            "content_encoding": envelope["content-encoding"],
            "headers": dict(envelope["headers"]),
            "properties": dict(envelope["properties"]),
            "delivery_info": dict(envelope["delivery_info"]),
        }
    except (AttributeError, KeyError, RecursionError, TypeError) as error:
        raise ValueError(repr(error)) from None


def correct_eta(headers: dict[str, Any], received_at: str | None) -> None:
    """The broker delivers a task early only if it was rescheduled. Celery would still wait for its ETA."""
    due = _due(headers.get("eta")) if headers.get("task") else None
    if due and received_at and maybe_iso8601(due) - maybe_iso8601(received_at) > _EARLY_MIN:
        # It keeps an ETA, so that its revocation is still read.
        headers["eta"] = datetime.now(timezone.utc).isoformat()


def _due(eta: object) -> str | None:
    # The worker reads it in the same way, and reports one that is invalid.
    with contextlib.suppress(AttributeError, OverflowError, TypeError, ValueError):
        if eta and (due := maybe_make_aware(maybe_iso8601(eta))) > datetime.now(timezone.utc):
            return str(due.astimezone(timezone.utc).isoformat())
    return None
