"""Runs async handlers as tasks."""

from __future__ import annotations

import asyncio
import inspect
import os
from collections.abc import Awaitable, Callable

from . import _tracing
from ._message import Message
from ._signals import is_from_signal_handler
from ._worker.dispatcher import StartHandler
from ._worker.outcomes import check_handler, check_result
from ._worker.stalls import pacer
from .django import _connections as django_connections

AsyncHandler = Callable[[Message], Awaitable[object] | None]


def start_as_task(handler: AsyncHandler) -> StartHandler:
    check_handler(handler)

    async def handle(message: Message) -> None:
        pid = os.getpid()
        try:
            async with django_connections.async_connections():
                with _tracing.processing(message):
                    result = handler(message)
                    check_result(await result if inspect.isawaitable(result) else result)
        except SystemExit as error:
            if os.getpid() != pid or is_from_signal_handler(error):
                raise
            # asyncio would let it end the event loop.
            raise RuntimeError(f"the handler raised {error!r}") from error

    async def paced(message: Message) -> None:
        await pacer().run(handle(message), message)

    return lambda message: asyncio.create_task(paced(message))
