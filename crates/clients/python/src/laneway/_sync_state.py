"""The blocking forms of KV, locks, timers, schedules, topics and groups."""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine, Mapping
from datetime import timedelta
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar

from . import _middleware
from ._async import AsyncClient
from ._groups import AsyncGroup
from ._kv import AsyncKv
from ._locks import AsyncLock, BasePermit, Holders
from ._message import Sent
from ._schedules import AsyncSchedule
from ._timers import AsyncTimers
from ._topics import AsyncTopic

if TYPE_CHECKING:
    from ._sync import Client

A = TypeVar("A")
T = TypeVar("T")
P = ParamSpec("P")


class _Handle(Generic[A]):
    """Makes its asyncio counterpart for each call, because a forked process has a client of its own."""

    def __init__(self, client: Client, make: Callable[[AsyncClient], A]) -> None:
        self._client, self._make = client, make


def _blocking(
    method: Callable[Concatenate[A, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_Handle[A], P], T]:
    def call(self: _Handle[A], /, *args: P.args, **options: P.kwargs) -> T:
        return self._client._run(lambda client: method(self._make(client), *args, **options))

    return wraps(method)(call)


class Kv(_Handle[AsyncKv]):
    """The keys of one namespace. Values are JSON."""

    get = _blocking(AsyncKv.get)
    get_many = _blocking(AsyncKv.get_many)
    wait = _blocking(AsyncKv.wait)
    list = _blocking(AsyncKv.list)
    put = _blocking(AsyncKv.put)
    put_if_absent = _blocking(AsyncKv.put_if_absent)
    delete = _blocking(AsyncKv.delete)
    incr = _blocking(AsyncKv.incr)


class Timers(_Handle[AsyncTimers]):
    """The pending timers of one lane queue, each under its own key."""

    schedule = _blocking(AsyncTimers.schedule)
    cancel = _blocking(AsyncTimers.cancel)
    peek = _blocking(AsyncTimers.peek)
    list = _blocking(AsyncTimers.list)


class Schedule(_Handle[AsyncSchedule]):
    """Sends one message to a queue at each of its times."""

    put = _blocking(AsyncSchedule.put)
    info = _blocking(AsyncSchedule.info)
    run = _blocking(AsyncSchedule.run)
    delete = _blocking(AsyncSchedule.delete)


class Group(_Handle[AsyncGroup]):
    """One group, or tenant, of a standard queue."""

    pause = _blocking(AsyncGroup.pause)
    resume = _blocking(AsyncGroup.resume)
    limit = _blocking(AsyncGroup.limit)
    purge_waiting = _blocking(AsyncGroup.purge_waiting)


class Topic(_Handle[AsyncTopic]):
    """Copies each message to the queues and URLs that subscribe. A name that ends in `.fifo` keeps order."""

    def __init__(self, client: Client, name: str) -> None:
        super().__init__(client, lambda via: via.topic(name))
        self.name = name

    def publish(
        self,
        data: object,
        *,
        attributes: Mapping[str, str | float] | None = None,
        subject: str | None = None,
        group: str | None = None,
        dedup_id: str | None = None,
    ) -> Sent:
        """Like `AsyncTopic.publish`: it returns when the JSON value is durable."""

        def publish(attributes: Mapping[str, Any] | None) -> Sent:
            return self._client._run(
                lambda via: self._make(via)._publish(data, attributes, subject, group, dedup_id)
            )

        return _middleware.send(self._client._middleware, self.name, data, attributes, publish)

    create = _blocking(AsyncTopic.create)
    info = _blocking(AsyncTopic.info)
    delete = _blocking(AsyncTopic.delete)
    subscribe = _blocking(AsyncTopic.subscribe)
    set_filter = _blocking(AsyncTopic.set_filter)
    subscriptions = _blocking(AsyncTopic.subscriptions)
    unsubscribe = _blocking(AsyncTopic.unsubscribe)


class Lock(_Handle[AsyncLock]):
    """A lock, or a semaphore of `limit` permits. `with` waits for a permit, renews and releases it."""

    def __init__(self, client: Client, make: Callable[[AsyncClient], AsyncLock]) -> None:
        super().__init__(client, make)
        self._holders: Holders[Permit] = Holders()

    def acquire(self, *, ttl: int | timedelta, owner: str | None = None) -> Permit | None:
        """A permit for `ttl` seconds, or `None` if all are taken. Calls with one `owner` share a permit."""
        make = partial(Permit, self._client)
        return self._client._run(lambda client: self._make(client)._acquire(make, ttl, owner))

    def __enter__(self) -> Permit:
        permit = self._client._run(lambda client: self._make(client)._hold(partial(Permit, self._client)))
        return self._holders.push(threading.get_ident(), permit)

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> None:
        self._holders.pop(threading.get_ident()).__exit__(kind)


class Permit(BasePermit):
    """A `with` block releases it, and raises `LockLostError` if it did not last until then."""

    def __init__(self, client: Client, acquired: Any, ttl: int, started: float) -> None:
        super().__init__(acquired, ttl, started)
        self._client = client

    def renew(self) -> None:
        """Starts the permit's time again, and raises its token. Raises `LockLostError` if it is too late."""
        self._client._run(lambda client: self._renew(client._transport))

    def release(self) -> bool:
        """False if the permit was no longer held. If it raises, it can be called again."""
        return self._client._run(lambda client: self._release(client._transport))

    def __enter__(self) -> Permit:
        return self

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> None:
        self._client._run(lambda client: self._exit(client._transport, kind is not None))
