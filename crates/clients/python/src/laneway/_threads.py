"""The threads behind the blocking client: one for the event loop, and a pool for each worker's handlers."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import contextvars
import inspect
import os
import queue
import selectors
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import CancelledError
from time import monotonic
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from . import _memory, _tracing, _uwsgi
from ._greenlets import own_running_loop
from ._message import Message
from ._transport import closed
from ._worker.batcher import Batched
from ._worker.outcomes import check_handler, check_result
from .django import _connections as django_connections

if TYPE_CHECKING:
    from typing_extensions import TypeVarTuple, Unpack

    Args = TypeVarTuple("Args")

T = TypeVar("T")

Handler = Callable[[Message], object]

_NOT_ASYNC = "an async handler needs AsyncClient"
_CANCEL_POLL_SECONDS = 0.1
# Passing the GIL between threads costs more than a handler that is this quick.
_QUICK_SECONDS = 0.0002
_BURST_SECONDS = 0.001
# By then the worker has let go of a failed handler's error, and so of its variables.
_FAILURE_TRIM_SECONDS = 0.5


class _Loop(asyncio.SelectorEventLoop):
    def run_in_executor(
        self, executor: Any, func: Callable[[Unpack[Args]], T], *args: Unpack[Args]
    ) -> asyncio.Future[T]:
        try:
            return super().run_in_executor(executor, func, *args)
        except RuntimeError:
            # Executors refuse work once the main thread has ended, but host names must still be resolved.
            future: asyncio.Future[T] = self.create_future()
            try:
                future.set_result(func(*args))
            except Exception as error:
                future.set_exception(error)
            return future


class _Call(Generic[T]):
    """Like `run_coroutine_threadsafe`, without the cost of a second future and its condition variable."""

    def __init__(self, loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, T]) -> None:
        self._loop = loop
        self._running = threading.Lock()
        self._running.acquire()
        loop.call_soon_threadsafe(self._start, coroutine)

    def _start(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._task = self._loop.create_task(coroutine)
        self._task.add_done_callback(lambda _: self._running.release())

    def _cancel(self) -> None:
        # After the task's first step, so that its `finally` blocks run.
        self._loop.call_soon(self._task.cancel)

    def result(self) -> T:
        try:
            self._running.acquire()
        except BaseException:
            # Such as KeyboardInterrupt. The loop is closed if another thread has closed the client.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._cancel)
            raise
        if self._task.cancelled():
            # Unlike asyncio's, it is an `Exception`.
            raise CancelledError
        return self._task.result()


_has_run_exit_functions = False


def run_exit_functions() -> None:
    """Runs them before the interpreter would. It does not call those that they register."""
    global _has_run_exit_functions
    _has_run_exit_functions = True
    atexit._run_exitfuncs()


def is_at_exit() -> bool:
    main = threading.main_thread()
    return _has_run_exit_functions or (threading.current_thread() is main and not main.is_alive())


def is_refused_at_exit(error: RuntimeError) -> bool:
    """Whether a thread could not start for that reason. `is_at_exit` misses it if `threading` came late."""
    return "interpreter shutdown" in str(error)


class LoopThread:
    def __init__(self, works_at_exit: bool = False) -> None:
        """Python 3.12 starts no thread at exit. If it `works_at_exit`, each call then runs the loop."""
        # Not epoll, whose state a forked child shares: its exit would unregister the parent's sockets.
        selector = getattr(selectors, "PollSelector", selectors.SelectSelector)
        self._parking = _uwsgi.ParkingSelector() if _uwsgi.is_master_without_threads() else None
        self.loop = _Loop(self._parking or selector())
        self._thread = threading.Thread(target=self._run_loop, name="laneway", daemon=True)
        try:
            self._thread.start()
        except RuntimeError as error:
            if not (works_at_exit and is_refused_at_exit(error)):
                self.loop.close()
                raise
        self._lock = threading.RLock()
        self._is_closed = False

    @property
    def is_current(self) -> bool:
        return threading.current_thread() is self._thread

    def _run_loop(self) -> None:
        with own_running_loop():
            self.loop.run_forever()

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Waits for the result. The coroutine sees the caller's context variables, and so its trace."""
        if self._thread.ident is None:
            with self._lock:
                return self.loop.run_until_complete(coroutine)
        if self.is_current:
            coroutine.close()
            raise RuntimeError("a future's callback cannot call the client, whose thread it would block")
        with self._lock:
            if self._is_closed:
                coroutine.close()
                raise closed()
            call = _Call(self.loop, coroutine)
        try:
            return call.result()
        finally:
            if self._parking:
                self._parking.wait_until_parked()

    def close(self) -> None:
        """Rejects new calls, and waits for those that other threads have made."""
        with self._lock:
            self._is_closed = True
        if self._thread.ident is not None:
            asyncio.run_coroutine_threadsafe(_wait_for_other_tasks(), self.loop).result()
            self.loop.call_soon_threadsafe(self.loop.stop)
            self._thread.join()
        self.loop.close()


def run_here(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a new loop in this thread, for a process that is exiting and may be unable to start another."""
    with contextlib.closing(_Loop()) as loop:
        return loop.run_until_complete(coroutine)


async def _wait_for_other_tasks() -> None:
    if others := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(others)


# By process id. It is not a client's loop, so a job that blocks it holds up no renewal and may call a client.
_job_loops: dict[int, LoopThread] = {}


def run_async_job(message: Message, job: Callable[[], Awaitable[T]]) -> T:
    """Blocks while the job runs in an event loop that all such jobs share. A lost lease cancels it."""

    async def cancel_if_lost(task: asyncio.Task[Any] | None) -> None:
        # A thread's event has no callback.
        while not message.lease_lost:  # noqa: ASYNC110
            await asyncio.sleep(_CANCEL_POLL_SECONDS)
        if task:
            task.cancel()

    # Neither a frame nor the task may keep the error: a cycle would keep the job's variables in memory.
    errors: list[BaseException] = []

    async def run() -> T | None:
        watcher = asyncio.create_task(cancel_if_lost(asyncio.current_task()))
        try:
            async with django_connections.async_connections():
                return await job()
        except BaseException as error:
            # `SystemExit` would end the loop.
            errors.append(error)
            return None
        finally:
            watcher.cancel()

    if (pid := os.getpid()) not in _job_loops:
        spare = LoopThread()
        if _job_loops.setdefault(pid, spare) is not spare:
            spare.close()
    result = _job_loops[pid].run(run())
    if errors:
        raise errors.pop()
    return cast(T, result)


def check_blocking_handler(handler: Handler) -> None:
    check_handler(handler)
    if inspect.iscoroutinefunction(handler.function if isinstance(handler, Batched) else handler):
        raise TypeError(_NOT_ASYNC)


class HandlerPool:
    """Unlike a `ThreadPoolExecutor`, it lets the process exit while a handler hangs.

    After a quick handler, one thread runs the next ones in a burst, and wakes the loop once. A timer ends
    the burst, so that nothing waits behind a handler that turns out to be slow.
    """

    def __init__(self, handler: Handler) -> None:
        check_blocking_handler(handler)
        self._handler = handler
        self._jobs: deque[tuple[Message, asyncio.Future[None]]] = deque()
        # Each wakes one thread, which ends on `False`.
        self._wakes: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._finished: deque[tuple[asyncio.Future[None], BaseException | None]] = deque()
        self._is_loop_woken = self._is_quick = False
        # Only the event loop changes these.
        self._threads = self._busy = 0
        self._burst: asyncio.TimerHandle | None = None

    def start(self, message: Message) -> asyncio.Future[None]:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._busy += 1
        if self._busy > self._threads:
            self._threads += 1
            threading.Thread(target=self._serve, name="laneway-handler", daemon=True).start()
        self._jobs.append((message, future))
        if self._is_quick and not self._burst:
            self._burst = future.get_loop().call_later(_BURST_SECONDS, self._finish)
            # By then the loop has started all that it can.
            future.get_loop().call_soon(self._wakes.put, True)
        elif not self._burst:
            self._wakes.put(True)
        return future

    def close(self) -> None:
        self._wakes.put(False)

    def _serve(self) -> None:
        has_failed = False
        while self._wait(has_failed):
            has_failed = False
            while job := self._next_job():
                has_failed |= self._run(*job)
        # For the next thread.
        self.close()
        django_connections.close_idle_connections()

    def _wait(self, has_failed: bool) -> bool:
        if has_failed:
            with contextlib.suppress(queue.Empty):
                return self._wakes.get(timeout=_FAILURE_TRIM_SECONDS)
            _memory.trim_thread()
        try:
            return self._wakes.get(timeout=django_connections.IDLE_SECONDS)
        except queue.Empty:
            django_connections.close_idle_connections()
        _memory.trim_thread()
        return self._wakes.get()

    def _next_job(self) -> tuple[Message, asyncio.Future[None]] | None:
        try:
            return self._jobs.popleft()
        except IndexError:
            return None

    def _run(self, message: Message, future: asyncio.Future[None]) -> bool:
        """Returns whether the handler has failed."""
        started = monotonic()
        # The thread's next handler must not see this one's context variables.
        error = contextvars.Context().run(self._handle, message)
        has_failed = error is not None
        self._finished.append((future, error))
        self._is_quick = monotonic() - started < _QUICK_SECONDS
        if not self._is_loop_woken and not (self._burst and self._jobs):
            self._is_loop_woken = True
            # The loop is closed if the handler has outlived its client.
            with contextlib.suppress(RuntimeError):
                future.get_loop().call_soon_threadsafe(self._finish)
        # An error's traceback leads to this frame. A cycle would keep the handler's variables in memory.
        del future, error
        return has_failed

    def _handle(self, message: Message) -> BaseException | None:
        try:
            with _tracing.processing(message), django_connections.fresh_connections():
                result = self._handler(message)
                check_result(result)
            # Acknowledging it would lose a message whose work never ran.
            return TypeError(_NOT_ASYNC) if inspect.isawaitable(result) else None
        except StopIteration as error:
            # A future cannot hold this one.
            return RuntimeError(f"the handler raised {error!r}")
        except BaseException as error:
            return error

    def _finish(self) -> None:
        self._is_loop_woken = False
        if self._burst:
            self._burst.cancel()
            self._burst = None
            for _ in range(len(self._jobs)):
                self._wakes.put(True)
        while self._finished:
            future, error = self._finished.popleft()
            self._busy -= 1
            if error is None:
                future.set_result(None)
            else:
                future.set_exception(error)
