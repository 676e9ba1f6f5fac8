"""What jobs and declared handlers need from a client. They import these protocols, and not the clients."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar

from ._message import Sent
from ._middleware import Middleware
from ._producer import Producer
from ._send import Encoded
from ._threads import LoopThread
from ._transport import Settings, Transport
from ._worker import AsyncWorker, WorkerOptions
from ._worker.dispatcher import StartHandler
from ._worker.source import Source

T = TypeVar("T")


class Owner(Protocol):
    """The client, of either kind, on which a job or a handler is declared."""

    _is_async: bool
    _settings: Settings
    _middleware: list[Middleware]
    # The declared jobs, by queue and name.
    _jobs: dict[str, dict[str, Any]]
    # The queue and name of each job that another service runs.
    _foreign_jobs: set[tuple[str, str]]


class Backend(Owner, Protocol):
    """An `AsyncClient`, which also makes the requests of a blocking client."""

    _transport: Transport
    _producers: dict[tuple[type[Producer], str], Producer]

    async def close(self) -> None: ...

    def _job_producer(self, queue: str) -> Producer: ...

    def _worker(
        self, source: Source, start: StartHandler, options: WorkerOptions, handler: object = None
    ) -> AsyncWorker: ...


class BlockingClient(Owner, Protocol):
    """A `Client`."""

    def _backend(self) -> tuple[LoopThread, Backend]: ...

    def _running(self) -> Backend | None: ...

    def _run(self, call: Callable[[Backend], Coroutine[Any, Any, T]]) -> T: ...

    def _send(
        self, kind: type[Producer], queue: str, encoded: Encoded, waiting: bytes | None = None
    ) -> Sent: ...
