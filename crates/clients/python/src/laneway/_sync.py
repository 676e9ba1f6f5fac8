"""The blocking client. It has no logic of its own, and runs the asyncio client in a background thread."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import logging
import multiprocessing
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Future
from datetime import datetime, timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, cast, overload

from . import _handlers, _json, _middleware, _workflows
from ._async import (
    AsyncClient,
    LaneQueueSettings,
    MessageQueueSettings,
    Start,
)
from ._errors import LanewayError
from ._job_functions import Declared, JobOptions, RetryOptions
from ._job_worker import JobRunner
from ._jobs import Rate
from ._message import FailedMessage, Sent
from ._middleware import Middleware
from ._request import Request
from ._send import BaseLaneQueue, BaseMessageQueue, LaneSendOptions, MessageSendOptions, check_names
from ._signals import stop_on_signals
from ._sources import LaneSource, MessageSource, Source
from ._sync_jobs import Job, JobDecorator, JobFunction, JobHandle, Workflow, WorkflowHandle
from ._sync_state import Kv, Lock, Schedule, Timers, Topic
from ._threads import Handler, HandlerPool, LoopThread, check_blocking_handler
from ._transaction import Operations
from ._transport import Settings, Transport, closed, run_test_jobs
from ._worker import WorkerOptions
from ._workflows import JobState, WorkflowOptions

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from . import _views as views
    from ._sync_jobs import CoroutineJobFunction

T = TypeVar("T")
P = ParamSpec("P")
F = TypeVar("F", bound=Callable[..., Any])
M = TypeVar("M", bound=Middleware)

_log = logging.getLogger("laneway")

_CLOSER = "laneway-closer"


class Client:
    """Connections to a cluster. Make one and share it: it is safe across threads and forks.

    `urls`, `token` and `ca_file` default to `LANEWAY_URL`, `LANEWAY_TOKEN` and `LANEWAY_CA_FILE`. `timeout`
    is the seconds that one request may take, and `delivery_timeout` how long an operation is retried.
    """

    _is_async = False

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        timeout: float | timedelta = 10,
        delivery_timeout: float | timedelta = 60,
    ) -> None:
        self._settings = Settings(urls, token, ca_file, timeout, delivery_timeout)
        # By process id, because a fork copies no threads. A child keeps its parent's entries, since freeing
        # them would close connections that the parent still uses.
        self._backends: dict[int, tuple[LoopThread, AsyncClient]] = {}
        self._locks: dict[int, threading.Lock] = {}
        self._is_closed = False
        # By queue and name.
        self._jobs: dict[str, dict[str, Declared[...]]] = {}
        # The queue and name of each job that another service runs.
        self._foreign_jobs: set[tuple[str, str]] = set()
        self._middleware: list[Middleware] = []

    def use(self, middleware: M) -> M:
        """Calls `middleware(item, call_next)` around each handler and send. The first one is outermost.

        `item` is a `Job`, a `Message` or an `Outgoing`. `call_next()` runs the rest, and returns its result.
        """
        _middleware.check(middleware, self._is_async)
        self._middleware.append(middleware)
        return middleware

    def lane_queue(self, name: str) -> LaneQueue:
        return LaneQueue(self, name)

    def message_queue(self, name: str) -> MessageQueue:
        return MessageQueue(self, name)

    def find_message(self, id: str) -> views.FoundMessage | None:
        """The body, state, attempts and errors of the message whose send returned `id`, in any queue.

        None if nothing is known of it, as after its ack in a message queue.
        """
        return self._run(lambda client: client.find_message(id))

    def job(self, id: str) -> JobHandle[Any]:
        """The job with this id. It makes no request."""
        return JobHandle(self, id)

    def jobs(
        self,
        *,
        queue: str | None = None,
        name: str | None = None,
        state: JobState | None = None,
        since: datetime | float | timedelta | None = None,
    ) -> Iterator[views.Job]:
        """The `status` of each job that the broker keeps, newest first. `since` is a time or an age."""

        def page(cursor: str) -> tuple[list[views.Job], str | None]:
            return self._run(
                lambda via: _workflows.list_page(via._transport, queue, name, state, since, cursor)
            )

        cursor: str | None = ""
        while cursor is not None:
            jobs, cursor = page(cursor)
            yield from jobs

    def workflow(self, **options: Unpack[WorkflowOptions]) -> Workflow:
        """A new workflow: add its steps, and then start it."""
        return Workflow(self, options)

    def workflow_handle(self, id: str) -> WorkflowHandle:
        """The workflow with this id. It makes no request."""
        return WorkflowHandle(self, id)

    def topic(self, name: str) -> Topic:
        return Topic(self, name)

    def topics(self) -> views.List[views.Topic]:
        """The `info` of every topic."""
        return self._run(AsyncClient.topics)

    def schedule(self, name: str) -> Schedule:
        return Schedule(self, lambda client: client.schedule(name))

    def schedules(self) -> views.List[views.Schedule]:
        """The `info` of every schedule."""
        return self._run(AsyncClient.schedules)

    def kv(self, namespace: str) -> Kv:
        return Kv(self, lambda client: client.kv(namespace))

    def lock(
        self,
        name: str,
        *,
        limit: int = 1,
        ttl: int | timedelta = 30,
        timeout: float | timedelta | None = None,
    ) -> Lock:
        """`ttl` and `timeout`, the longest wait, apply to `with`."""
        return Lock(self, lambda client: client.lock(name, limit=limit, ttl=ttl, timeout=timeout))

    def timers(self, queue: str) -> Timers:
        return Timers(self, lambda client: client.timers(queue))

    def transaction(self) -> Transaction:
        return Transaction(self)

    def call(
        self,
        request: Request[T],
        *,
        headers: Mapping[str, str] | None = None,
        timeout: float | timedelta | None = None,
    ) -> T:
        """Calls any route, such as `api.get_v1_queues(limit=10)`. `timeout` is the seconds for one attempt.

        Any method but GET is retried only while nothing was applied.
        """
        return self._run(lambda client: client.call(request, headers=headers, timeout=timeout))

    def close(self) -> None:
        """Stops the workers, waits for every send's result, and closes the connections. Also runs at exit."""
        atexit.unregister(self.close)
        pid = os.getpid()
        # Handlers that are still running may use the client meanwhile.
        if backend := self._backends.get(pid):
            # It fails if another thread has closed the client first.
            with contextlib.suppress(LanewayError):
                backend[0].run(backend[1].close())
        with self._locks.setdefault(pid, threading.Lock()):
            self._is_closed = True
            backend = self._backends.pop(pid, None)
        if backend:
            backend[0].close()

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if isinstance(error, KeyboardInterrupt):
            _log.warning("waiting for unfinished sends and handlers; press Ctrl-C again to quit at once")
        self.close()

    def _backend(self) -> tuple[LoopThread, AsyncClient]:
        pid = os.getpid()
        with self._locks.setdefault(pid, threading.Lock()):
            if self._is_closed:
                raise closed()
            if pid not in self._backends:
                self._backends[pid] = LoopThread(), AsyncClient._of(self._settings)
                atexit.register(self.close)
                if multiprocessing.parent_process():
                    threading.Thread(target=self._close_last, name=_CLOSER, daemon=False).start()
            return self._backends[pid]

    def _close_last(self) -> None:
        """A child of `multiprocessing` skips `atexit`, but waits for its threads, and so for this one."""
        while not self._is_closed:
            # The main thread counts as a daemon if a daemon thread forked the process.
            threads = [threading.main_thread(), *(each for each in threading.enumerate() if not each.daemon)]
            if running := [each for each in threads if each.name != _CLOSER and each.is_alive()]:
                running[0].join(1)
            else:
                self.close()

    def _run(self, call: Callable[[AsyncClient], Coroutine[Any, Any, T]]) -> T:
        thread, client = self._backend()
        return thread.run(call(client))

    def _submit(
        self, queue: str, call: Callable[[AsyncClient], Awaitable[asyncio.Future[Sent]]]
    ) -> Future[Sent]:
        result: Future[Sent] = Future()
        # A send cannot be taken back.
        result.set_running_or_notify_cancel()

        def finish(sent: asyncio.Future[Sent]) -> None:
            if error := sent.exception():
                # Unlike asyncio's futures, this one does not report an error that nobody reads.
                _log.warning("a message submitted to %r failed: %s", queue, error)
                result.set_exception(error)
            else:
                result.set_result(sent.result())

        async def submit(client: AsyncClient) -> None:
            (await call(client)).add_done_callback(finish)

        self._run(submit)
        return result


class Worker:
    """Calls a handler for each message, in threads. A queue's `worker` method makes one. It runs once."""

    def __init__(
        self, client: Client, source: Callable[[Transport], Source], handler: Handler, options: WorkerOptions
    ) -> None:
        self._thread, backend = client._backend()
        check_blocking_handler(handler)
        pool = HandlerPool(_middleware.around_handler(client._middleware, handler))
        self._worker = backend._worker(source(backend._transport), pool.start, options)
        self._end_threads = pool.close

    def run(self) -> None:
        """Works until `stop`. Raises the error that no retry can fix, such as `AuthError`, if one ends it."""
        try:
            self._thread.run(self._worker.run())
        finally:
            self._end_threads()

    def stop(self) -> None:
        """Makes `run` finish the running handlers, return all other messages, and end. For any thread."""
        # The loop is closed if the client is, and then the worker has stopped.
        with contextlib.suppress(RuntimeError):
            self._thread.loop.call_soon_threadsafe(self._worker.stop)

    def _work(self) -> None:
        with stop_on_signals(self.stop):
            self.run()


class _JobWorker(Worker):
    def __init__(self, queue: MessageQueue, options: WorkerOptions) -> None:
        self._thread, backend = queue._client._backend()
        runner = JobRunner(backend, queue.name, queue._jobs())
        self._worker, self._end_threads = runner.worker(options), runner.close


class Transaction(Operations[JobHandle[Any]]):
    """Commits at the end of a `with` block, unless that raises."""

    def __init__(self, client: Client) -> None:
        super().__init__()
        self._client = client

    def _job_handle(self, id: str, convert: Callable[[Any], Any] | None) -> JobHandle[Any]:
        return JobHandle(self._client, id, False, convert)

    def commit(self) -> None:
        """Raises `TransactionError` or `LockLostError` if nothing was applied, or `OutcomeUnknownError`."""
        _middleware.prepare(self._client._middleware, self._sends())
        self._client._run(self._commit)
        run_test_jobs()

    def __enter__(self) -> Transaction:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if kind is not None:
            self._end()
        elif not self._is_over:
            self.commit()


class LaneQueue(BaseLaneQueue):
    """Ordered lanes that several consumer groups can read. The first send creates the queue."""

    def __init__(self, client: Client, name: str) -> None:
        self.name, self._client = name, client

    def send(self, data: object, **options: Unpack[LaneSendOptions]) -> Sent:
        """Stores a JSON value, and returns when it is durable. Concurrent sends share requests."""

        async def send(client: AsyncClient, attributes: Mapping[str, str] | None) -> Sent:
            return await (await client.lane_queue(self.name)._submit(data, options, attributes))

        return _middleware.send(
            self._client._middleware,
            self.name,
            data,
            None,
            lambda each: self._client._run(lambda via: send(via, each)),
        )

    def submit(self, data: object, **options: Unpack[LaneSendOptions]) -> Future[Sent]:
        """Starts a send, and returns its future. It waits only while the client's buffer is full."""

        def submit(attributes: Mapping[str, str] | None) -> Future[Sent]:
            return self._client._submit(
                self.name, lambda via: via.lane_queue(self.name)._submit(data, options, attributes)
            )

        return _middleware.send(self._client._middleware, self.name, data, None, submit)

    def work(
        self, handler: Handler, *, group: str, start: Start = "oldest", **options: Unpack[WorkerOptions]
    ) -> None:
        """Runs a worker until SIGTERM or SIGINT."""
        self.worker(handler, group=group, start=start, **options)._work()

    def worker(
        self, handler: Handler, *, group: str, start: Start = "oldest", **options: Unpack[WorkerOptions]
    ) -> Worker:
        """A worker in the consumer group `group`. `start` applies only if that group is new."""
        return Worker(self._client, lambda via: LaneSource(via, self.name, group, start), handler, options)

    def handler(
        self, *, group: str, start: Start = "oldest", **options: Unpack[WorkerOptions]
    ) -> Callable[[F], F]:
        """Declares a handler for the worker command, whose flags these options replace."""
        return _handlers.declare(
            self._client, self.name, lambda via: LaneSource(via, self.name, group, start), options, group
        )

    def create(self, **settings: Unpack[LaneQueueSettings]) -> None:
        """Creates the queue, or changes the given settings of an existing one."""
        self._client._run(lambda client: client.lane_queue(self.name).create(**settings))

    def info(self, *, lanes: int | None = None, cursor: str | None = None) -> views.QueueDetailWithLaneCount:
        """The broker's description of the queue, with its lanes and counts.

        `lanes`, from 0 to 1,000, lists only one page. Pass its `nextCursor` as `cursor` to get the next.
        """
        return self._client._run(lambda client: client.lane_queue(self.name).info(lanes=lanes, cursor=cursor))

    def dead_letters(self, limit: int = 100) -> list[FailedMessage]:
        """The newest dead letters of all groups."""
        return self._client._run(lambda client: client.lane_queue(self.name).dead_letters(limit))

    def find_message(self, id: str) -> views.FoundMessage | None:
        """Like the client's `find_message`, in this queue and its dead letters."""
        return self._client._run(lambda client: client.lane_queue(self.name).find_message(id))

    def replay(self, id: str | None = None, *, only_failed_group: bool = False) -> int:
        """Appends one dead letter, or all, to its lane again. Returns how many."""
        return self._client._run(
            lambda client: client.lane_queue(self.name).replay(id, only_failed_group=only_failed_group)
        )

    def rate(self, group: str) -> Rate | None:
        """The consumer group's rate, in messages."""
        return self._client._run(lambda client: client.lane_queue(self.name).rate(group))

    def set_rate(self, group: str, rate: Rate | None) -> None:
        """Limits all workers of a consumer group together. `None` removes the limit."""
        self._client._run(lambda client: client.lane_queue(self.name).set_rate(group, rate))


class MessageQueue(BaseMessageQueue):
    """Jobs that one pool of workers shares. Only `job` and its workers create it by themselves."""

    def __init__(self, client: Client, name: str) -> None:
        self.name, self._client = name, client

    def send(self, data: object, **options: Unpack[MessageSendOptions]) -> Sent:
        """Stores a JSON value, and returns when it is durable. Concurrent sends share requests."""

        def send(attributes: Mapping[str, str] | None) -> Sent:
            options["attributes"] = attributes
            return self._client._run(lambda client: client.message_queue(self.name).send(data, **options))

        sent = _middleware.send(self._client._middleware, self.name, data, options.get("attributes"), send)
        run_test_jobs()
        return sent

    def submit(self, data: object, **options: Unpack[MessageSendOptions]) -> Future[Sent]:
        """Starts a send, and returns its future. It waits only while the client's buffer is full."""

        def submit(attributes: Mapping[str, str] | None) -> Future[Sent]:
            options["attributes"] = attributes
            return self._client._submit(
                self.name, lambda via: via.message_queue(self.name).submit(data, **options)
            )

        return _middleware.send(self._client._middleware, self.name, data, options.get("attributes"), submit)

    def cancel(self, id: str) -> bool:
        """Deletes a waiting message. False if it is gone. One that a worker holds fails with `in_flight`."""
        return self._client._run(lambda client: client.message_queue(self.name).cancel(id))

    def reschedule(
        self, id: str, *, delay: float | timedelta | None = None, deliver_at: datetime | None = None
    ) -> str:
        """Moves a waiting message to another time, and returns that in RFC 3339."""
        return self._client._run(
            lambda client: client.message_queue(self.name).reschedule(id, delay=delay, deliver_at=deliver_at)
        )

    def work(self, handler: Handler, **options: Unpack[WorkerOptions]) -> None:
        """Runs a worker until SIGTERM or SIGINT."""
        self.worker(handler, **options)._work()

    def worker(self, handler: Handler, **options: Unpack[WorkerOptions]) -> Worker:
        """A worker that the caller runs and stops."""
        return Worker(self._client, lambda via: MessageSource(via, self.name), handler, options)

    @overload
    def job(
        self, function: Callable[Concatenate[Job, P], Coroutine[Any, Any, T]], /
    ) -> CoroutineJobFunction[P, T]: ...

    @overload
    def job(self, function: Callable[Concatenate[Job, P], T], /) -> JobFunction[P, T]: ...

    @overload
    def job(self, /, **options: Unpack[JobOptions]) -> JobDecorator: ...

    def job(self, function: Callable[..., Any] | None = None, /, **options: Unpack[JobOptions]) -> Any:
        """Declares a function as a job of this queue. It makes no request.

        The first parameter gets the `Job`. The others travel as JSON, checked by their annotations.
        The function can be async; its `send` and the methods of its `Job` still block.
        """

        def declare(function: Callable[..., Any]) -> JobFunction[..., Any]:
            return JobFunction(self._client, self.name, function, options)._register()

        return declare if function is None else declare(function)

    @overload
    def declare(self, function: Callable[P, T], /) -> JobFunction[P, T]: ...

    @overload
    def declare(
        self, name: str = ..., /, **options: Unpack[RetryOptions]
    ) -> Callable[[Callable[P, T]], JobFunction[P, T]]: ...

    def declare(self, name: Any = None, /, **options: Unpack[RetryOptions]) -> Any:
        """Declares another service's job, by a stub without the `job` parameter. No worker serves it here."""
        check_names(options, RetryOptions)

        def declare(function: Callable[..., Any]) -> JobFunction[..., Any]:
            named = cast(JobOptions, _json.given(**options, name=None if name is function else name))
            return JobFunction(self._client, self.name, function, named, has_handler=False)._register()

        return declare(name) if callable(name) else declare

    def handler(self, **options: Unpack[WorkerOptions]) -> Callable[[F], F]:
        """Declares a handler of plain messages for the worker command, whose flags these options replace."""
        return _handlers.declare(self._client, self.name, lambda via: MessageSource(via, self.name), options)

    def work_jobs(self, **options: Unpack[WorkerOptions]) -> None:
        """Runs this queue's jobs until SIGTERM or SIGINT."""
        self.job_worker(**options)._work()

    def job_worker(self, **options: Unpack[WorkerOptions]) -> Worker:
        """A worker for this queue's jobs that the caller runs and stops. It creates a missing queue."""
        return _JobWorker(self, options)

    def _jobs(self) -> Mapping[str, Declared[...]]:
        return self._client._jobs.get(self.name, {})

    def create(self, **settings: Unpack[MessageQueueSettings]) -> None:
        """Creates the queue, or changes the given settings of an existing one."""
        self._client._run(lambda client: client.message_queue(self.name).create(**settings))

    def info(self) -> views.Queue:
        """The broker's description of the queue, with its settings and `approximate` counts."""
        return self._client._run(lambda client: client.message_queue(self.name).info())

    def dead_letters(self, limit: int = 100) -> list[FailedMessage]:
        """This queue's newest messages in its dead-letter queue, or if it has none, those in itself."""
        return self._client._run(lambda client: client.message_queue(self.name).dead_letters(limit))

    def find_message(self, id: str) -> views.FoundMessage | None:
        """Like the client's `find_message`, in this queue and its dead letters."""
        return self._client._run(lambda client: client.message_queue(self.name).find_message(id))

    def replay(self, id: str | None = None) -> int:
        """Returns one dead letter, or all, to the queue that it failed in. Returns how many."""
        return self._client._run(lambda client: client.message_queue(self.name).replay(id))
