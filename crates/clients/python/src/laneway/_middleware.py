"""Runs a client's middleware around handlers and sends."""

from __future__ import annotations

import inspect
import json
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, TypeVar

from ._message import Message
from ._worker.batcher import Batched
from ._worker.outcomes import check_handler, check_result

T = TypeVar("T")

# Takes a `Job`, `Message` or `Outgoing`, and `call_next`.
Middleware = Callable[[Any, Callable[[], Any]], object]
Chain = Sequence[Middleware]

_NOT_ASYNC = "an async middleware needs AsyncClient"


@dataclass(frozen=True, slots=True, eq=False)
class Outgoing:
    """A message that is about to be sent. A middleware may change its `attributes`."""

    queue: str
    """The name of the queue or topic."""
    data: Any
    """The payload, which for a job is a dict of its arguments."""
    attributes: dict[str, Any]

    @property
    def name(self) -> str | None:
        """The job's name, or `None` for a plain message."""
        return self.attributes.get("job")


def check(middleware: Middleware, is_async: bool) -> None:
    check_handler(middleware)
    if inspect.iscoroutinefunction(middleware) and not is_async:
        raise TypeError(_NOT_ASYNC)


def run(chain: Chain, item: object, last: Callable[[], T]) -> list[T]:
    """Returns the results of `last`: none if a middleware skips it or catches its error."""
    if not chain:
        return [last()]
    results: list[T] = []

    def call(index: int) -> T | None:
        if index == len(chain):
            results.append(last())
        else:
            outcome = chain[index](item, lambda: call(index + 1))
            check_result(outcome)
            if inspect.isawaitable(outcome) and not results:
                # Acknowledging would lose a message whose handler never ran.
                raise TypeError(_NOT_ASYNC)
        return results[-1] if results else None

    call(0)
    return results


async def run_async(chain: Chain, item: object, last: Callable[[], Awaitable[T]]) -> list[T]:
    if not chain:
        return [await last()]
    results: list[T] = []

    async def call(index: int) -> T | None:
        if index == len(chain):
            results.append(await last())
            return results[-1]
        calls: list[Coroutine[Any, Any, T | None]] = []

        def call_next() -> Awaitable[T | None]:
            calls.append(call(index + 1))
            return calls[-1]

        outcome = chain[index](item, call_next)
        check_result(await outcome if inspect.isawaitable(outcome) else outcome)
        for each in calls:
            if inspect.getcoroutinestate(each) == inspect.CORO_CREATED:
                each.close()
                raise TypeError("a middleware of AsyncClient must await call_next()")
        return results[-1] if results else None

    await call(0)
    return results


def around_handler(chain: Chain, handler: Callable[[Message], object]) -> Callable[[Message], object]:
    """The chain is read for each message, so it may still grow."""

    def handle(message: Message) -> object:
        if not chain:
            return handler(message)
        results = run(chain, message, lambda: handler(message))
        return results[-1] if results else None

    return handler if isinstance(handler, Batched) else handle


def around_async_handler(
    chain: Chain, handler: Callable[[Message], Awaitable[object] | None]
) -> Callable[[Message], Awaitable[object] | None]:
    async def last(message: Message) -> object:
        result = handler(message)
        value = await result if inspect.isawaitable(result) else result
        check_result(value)
        return value

    def handle(message: Message) -> Awaitable[object] | None:
        return run_async(chain, message, lambda: last(message)) if chain else handler(message)

    return handler if isinstance(handler, Batched) else handle


def send(
    chain: Chain,
    queue: str,
    data: object,
    attributes: Mapping[str, Any] | None,
    last: Callable[[Mapping[str, Any] | None], T],
) -> T:
    """Calls `last` with the attributes that the middleware has left."""
    if not chain:
        return last(attributes)
    item = Outgoing(queue, data, dict(attributes or {}))
    return _sent(run(chain, item, lambda: last(item.attributes)))


async def send_async(
    chain: Chain,
    queue: str,
    data: object,
    attributes: Mapping[str, Any] | None,
    last: Callable[[Mapping[str, Any] | None], Awaitable[T]],
) -> T:
    if not chain:
        return await last(attributes)
    item = Outgoing(queue, data, dict(attributes or {}))
    return _sent(await run_async(chain, item, lambda: last(item.attributes)))


def _sent(results: list[T]) -> T:
    if not results:
        raise RuntimeError("a middleware returned although its send was not made: it must raise instead")
    return results[-1]


def prepare(chain: Chain, items: Iterable[dict[str, Any]]) -> None:
    """For the messages of one larger request, in their wire form. `call_next` only keeps their attributes."""
    for item in items if chain else ():
        message, field, data = _parts(item)
        attributes = send(chain, item["queue"], data, message.get(field), lambda each: dict(each or {}))
        _set(message, field, attributes)


async def prepare_async(chain: Chain, items: Iterable[dict[str, Any]]) -> None:
    async def keep(attributes: Mapping[str, Any] | None) -> dict[str, Any]:
        return dict(attributes or {})

    for item in items if chain else ():
        message, field, data = _parts(item)
        _set(message, field, await send_async(chain, item["queue"], data, message.get(field), keep))


def prepare_at_once(chain: Chain, item: dict[str, Any]) -> None:
    """Runs async middleware for a caller that cannot await it, which works while that waits for nothing."""
    with closing(prepare_async(chain, [item])) as steps, suppress(StopIteration):
        steps.send(None)
        raise RuntimeError("around outbox_insert, a middleware can await only call_next()")


def _set(message: dict[str, Any], field: str, attributes: dict[str, Any]) -> None:
    if attributes or field in message:
        message[field] = attributes


def _parts(item: dict[str, Any]) -> tuple[dict[str, Any], str, object]:
    message = item.get("message", item)
    if "body" in message:
        return message, "attributes", json.loads(message["body"])
    return message, "headers", message["payload"]
