"""Handlers of plain messages that are declared for the worker command."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, TypeVar

from ._clients import Backend, Owner
from ._middleware import around_async_handler, around_handler
from ._send import check_names
from ._tasks import start_as_task
from ._threads import HandlerPool, check_blocking_handler
from ._transport import Transport
from ._worker import AsyncWorker, WorkerOptions
from ._worker.batcher import Batched
from ._worker.outcomes import check_handler
from ._worker.source import Source

F = TypeVar("F", bound=Callable[..., Any])


@dataclass(frozen=True, slots=True)
class DeclaredHandler:
    client: Owner
    queue: str
    function: Callable[..., Any]
    source: Callable[[Transport], Source]
    options: WorkerOptions
    # Only a lane queue's handler has one.
    group: str | None

    def worker(self, via: Backend, defaults: WorkerOptions) -> tuple[AsyncWorker, Callable[[], None]]:
        """Also returns what ends its threads."""
        source, options = self.source(via._transport), defaults | self.options
        if self.client._is_async:
            start = start_as_task(around_async_handler(self.client._middleware, self.function))
            return via._worker(source, start, options, self.function), lambda: None
        pool = HandlerPool(around_handler(self.client._middleware, self.function))
        return via._worker(source, pool.start, options, self.function), pool.close


declared: list[DeclaredHandler] = []


def declare(
    client: Owner,
    queue: str,
    source: Callable[[Transport], Source],
    options: WorkerOptions,
    group: str | None = None,
) -> Callable[[F], F]:
    check_names(options, WorkerOptions)

    def register(function: F) -> F:
        (check_handler if client._is_async else check_blocking_handler)(function)
        declared.append(DeclaredHandler(client, queue, function, source, options, group))
        return function

    return register


def in_batches(register: Callable[[Batched], object], size: int, wait: float | timedelta) -> Callable[[F], F]:
    def decorate(function: F) -> F:
        register(Batched(function, size, wait))
        return function

    return decorate
