"""Tells a task that runs twice from a frozen canvas that is applied twice, although both keep their ids.

Each message has an origin. It is the message's own id, unless a task has sent it. Then it is derived from
that task's origin, so that all runs of the task give their messages the same origins.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterator
from contextvars import ContextVar

from celery import current_task
from xxhash import xxh3_128_hexdigest

# The name of the message's property.
ORIGIN = "laneway_origin"


class _Sender:
    def __init__(self, origin: str) -> None:
        self._origin = origin
        self._counts: Counter[str] = Counter()

    def derive(self, id: str) -> str:
        # Each id is counted apart, because a repeat may skip some of the first run's other sends.
        self._counts[id] += 1
        return xxh3_128_hexdigest(f"{self._origin}/{id}/{self._counts[id]}".encode())


_named: ContextVar[_Sender | None] = ContextVar("named_sender", default=None)


@contextlib.contextmanager
def named(origin: str) -> Iterator[None]:
    """For sends that any of several tasks may make, such as a chord's callback."""
    token = _named.set(_Sender(origin))
    try:
        yield
    finally:
        _named.reset(token)


def derive(id: str) -> str | None:
    """The origin of the task or chord with this id, which is being sent. `None` outside a worker's task."""
    if sender := _named.get():
        return sender.derive(id)
    request = current_task.request if current_task else None
    if not request or not (origin := (request.properties or {}).get(ORIGIN)):
        return None
    if id == request.id and (request.chain or request.callbacks):
        # A retry continues the same canvas.
        return str(origin)
    own: _Sender = vars(request).setdefault("_laneway_sender", _Sender(origin))
    return own.derive(id)
