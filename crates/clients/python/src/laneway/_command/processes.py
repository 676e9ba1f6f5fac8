"""Runs jobs in child processes, one at a time in each, while the parent keeps their leases.

They exchange lines of JSON over a socket. The parent sends what to import, and then jobs. For each job the
child sends `started`, any number of `progress` and `log`, and its `result` or `failure` with its `memory`.
Before the function of a last attempt it also sends `confirm`, and waits for an empty line. It does the same
with `release` before the job pauses or purges its queue.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import dataclasses
import json
import logging
import math
import multiprocessing.connection
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from .. import _sentry, _tracing
from .._errors import JobCancelled, Postpone
from .._failures import ErrorDetails
from .._jobs.functions import AsyncJobFunction, Declared, Report, function_for
from .._jobs.worker import JobRunner, pauses_or_purges
from .._logs import set_up_logging
from .._message import Flag, Message
from .._worker.outcomes import SHUTDOWN, Failed, UnknownJob, conclude
from ..django import _connections as django_connections
from . import guard
from .discovery import find_jobs

if TYPE_CHECKING:
    from .. import _wire as wire
    from .._async import AsyncClient

_log = logging.getLogger("laneway")

_EXIT_SECONDS_MAX = 5.0
# How long a job is held back if no child can take it.
_PAUSE_SECONDS = 1.0
# A result of 1 MiB fits, however it is escaped.
_LINE_BYTES_MAX = 8 << 20
_PR_SET_PDEATHSIG = 1
_JOB_TASK = "laneway-job"
# Read before the modules are imported. They may change it, and do so again in each child.
_START_FOLDER = os.getcwd()


# What the parent has worked out for an attempt.
_SHARED = (
    "record",
    "attempts_max",
    "last_attempt",
    "backoff",
    "can_dead_letter",
    "has_broker_limit",
    "may_reset_output",
)
# What the child adds to its outcome.
_RETURNED = ("waits", "charge", "pauses")


@dataclasses.dataclass(frozen=True, slots=True)
class ProcessOptions:
    modules: Sequence[str]
    serves_all: bool
    timeout: float | None
    start_timeout: float
    jobs_max: int | None
    memory_mib_max: int | None
    captures_logs: bool = False
    # Without it, a shutdown kills a job's child at once.
    cancel_timeout: float | None = None


def _line(**fields: object) -> bytes:
    return json.dumps(fields).encode() + b"\n"


class _Child:
    def __init__(
        self,
        process: asyncio.subprocess.Process,
        channel: socket.socket,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        self.process, self.writer, self._channel, self._reader = process, writer, channel, reader
        self.jobs = 0
        self.ended = asyncio.create_task(self._watch())

    async def _watch(self) -> None:
        await self.process.wait()
        # What it has started may still run, and hold the socket open.
        self._kill_group()
        # Its last lines may still be unread.
        with contextlib.suppress(OSError):
            while data := self._channel.recv(_LINE_BYTES_MAX):
                self._reader.feed_data(data)
        self.writer.transport.abort()

    def kill(self) -> None:
        if self.process.returncode is None:
            self._kill_group()

    def _kill_group(self) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signal.SIGKILL)

    async def read(self) -> dict[str, Any]:
        """Raises `ChildProcessError` if the child has ended."""
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            return dict(json.loads(await self._reader.readuntil()))
        await asyncio.wait([self.ended], timeout=_EXIT_SECONDS_MAX)
        code = self.process.returncode
        how = f"was killed by signal {-code}" if code and code < 0 else f"exited with status {code}"
        raise ChildProcessError(f"the job's process {how}")


class _Guard:
    """The process that ends the children, and all that they have started, if the worker is killed."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Does nothing if it is running."""
        if not self._process or self._process.poll() is not None:
            self.close()
            # In its own session, it outlives a signal to the worker's process group.
            command = [sys.executable, "-I", "-S", guard.__file__]
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)

    def watch(self, children: Iterable[_Child]) -> None:
        """Replaces the children that it knows."""
        if self._process and (pipe := self._process.stdin):
            # If it was killed, the next child starts another.
            with contextlib.suppress(BrokenPipeError):
                pipe.write(b" ".join(b"%d" % child.process.pid for child in children) + b"\n")
                pipe.flush()

    def close(self) -> None:
        if self._process:
            self._process.kill()
            self._process.communicate()
            self._process = None


class ProcessRunner(JobRunner):
    """The worker's concurrency bounds the number of children. Each is started when it is needed."""

    def __init__(
        self,
        client: AsyncClient,
        queue: str,
        jobs: Mapping[str, Declared[...]],
        options: ProcessOptions,
    ) -> None:
        super().__init__(client, queue, jobs)
        self.source.isolates_suspects = False
        # All children watch this pipe, and cancel their jobs once it is readable.
        self._cancel_pipe = list(os.pipe()) if options.cancel_timeout else []
        self._setup = _line(
            path=sys.path,
            modules=options.modules,
            serves_all=options.serves_all,
            queue=queue,
            captures_logs=options.captures_logs,
            cancel_pipe=self._cancel_pipe[:1],
        )
        self._options = options
        self._guard = _Guard()
        self._children: set[_Child] = set()
        self._idle: list[_Child] = []

    async def end_children(self) -> None:
        """Gives them time to run their exit handlers, which may still have messages to send."""
        for child in self._children:
            child.writer.close()
        try:
            if self._children:
                await asyncio.wait([child.ended for child in self._children], timeout=_EXIT_SECONDS_MAX)
        finally:
            for child in self._children:
                child.kill()
            await asyncio.gather(*(child.ended for child in self._children))
            self._guard.close()
            for descriptor in self._cancel_pipe:
                os.close(descriptor)

    def _launch(self, job: Declared[...], message: Message) -> asyncio.Future[None]:
        return asyncio.create_task(self._run(message, job._timeout or self._options.timeout))

    async def _run(self, message: Message, timeout: float | None) -> None:
        try:
            child = await self._hand_over(message)
        except asyncio.CancelledError:
            # It has not begun, so a shutdown costs it nothing.
            message._attempt.interruption = None
            raise
        message._attempt.started = time.monotonic()
        try:
            outcome = await asyncio.wait_for(self._outcome(child, message), timeout)
            while "confirm" in outcome:
                await self._starts.confirm(message)
                child.writer.write(b"\n")
                outcome = await asyncio.wait_for(self._outcome(child, message), timeout)
        except BaseException as error:
            try:
                if self._cancel_pipe and message._attempt.interruption == SHUTDOWN:
                    await self._cancel_in_child(child, message)
            finally:
                child.kill()
            if isinstance(error, asyncio.TimeoutError):
                raise Failed("nack", f"TimeoutError: the handler timed out after {timeout:g} s") from None
            if isinstance(error, ChildProcessError):
                raise Failed("nack", f"ChildProcessError: {error}") from None
            raise
        self._reuse_or_end(child, outcome["memory"])
        vars(message._attempt).update(outcome["returned"])
        if failure := outcome.get("failure"):
            verb, text, delay, details = failure
            kind = UnknownJob if outcome.get("is_unknown_job") else Failed
            raise kind(verb, text, delay, details and ErrorDetails(*details), is_logged=True)
        message._attempt.result = outcome["result"].encode()

    async def _cancel_in_child(self, child: _Child, message: Message) -> None:
        """Cancels the jobs of all children, and waits for the end of this one."""
        os.write(self._cancel_pipe[1], b"x")
        with contextlib.suppress(ChildProcessError, asyncio.TimeoutError):
            if not message._attempt.confirm_start:
                await asyncio.wait_for(self._outcome(child, message), self._options.cancel_timeout)

    def _reuse_or_end(self, child: _Child, memory: int) -> None:
        child.jobs += 1
        jobs_max, memory_max = self._options.jobs_max or math.inf, self._options.memory_mib_max or math.inf
        if child.jobs < jobs_max and memory <= memory_max * 2**20:
            self._idle.append(child)
            return
        _log.info("replacing a process that has run %d job(s) and holds %d MiB", child.jobs, memory >> 20)
        # Its exit handlers may still have messages or error reports to send.
        child.writer.close()
        timer = asyncio.get_running_loop().call_later(_EXIT_SECONDS_MAX, child.kill)
        child.ended.add_done_callback(lambda _: timer.cancel())

    async def _hand_over(self, message: Message) -> _Child:
        """Returns once a child has begun the job. Only a new child that hangs costs the job an attempt."""
        fields = {
            name: getattr(message, name) for name in ("body", "id", "queue", "lane", "attempt", "attributes")
        }
        shared = {name: getattr(message._attempt, name) for name in _SHARED}
        line = _line(message=fields, delivery=message._receipt, shared=shared)
        while True:
            child = self._idle.pop() if self._idle else None
            was_idle = child is not None
            try:
                child = child or await self._spawn()
                child.writer.write(line)
                # A thread of an earlier job may have sent progress since.
                while "started" not in await asyncio.wait_for(child.read(), self._options.start_timeout):
                    pass
                return child
            except BaseException as error:
                if child:
                    child.kill()
                if not isinstance(error, (OSError, asyncio.TimeoutError)):
                    raise
                if not was_idle and isinstance(error, asyncio.TimeoutError):
                    seconds = self._options.start_timeout
                    text = f"the job's process did not import its modules within {seconds:g} s"
                    raise Failed("nack", f"TimeoutError: {text}") from None
                if not was_idle:
                    _log.error("cannot start a process for the jobs of %r: %r", message.queue, error)
                    raise Postpone(_PAUSE_SECONDS) from None

    async def _outcome(self, child: _Child, message: Message) -> dict[str, Any]:
        while "receipt" in (line := await child.read()):
            if line["receipt"] != message._receipt:
                continue
            if "release" in line:
                await self._worker._release_prefetched()
                child.writer.write(b"\n")
            elif "log" in line:
                self._report(message, line["log"])
            else:
                self.source.report(message, line["progress"].encode())
        return line

    async def _spawn(self) -> _Child:
        self._guard.start()
        ours, theirs = socket.socketpair()
        with theirs:
            reader, writer = await asyncio.open_connection(sock=ours, limit=_LINE_BYTES_MAX)
            code = f"from {__name__} import serve; serve({theirs.fileno()})"
            try:
                # Its own session keeps Ctrl-C away from it, and lets one signal end all that it has started.
                process = await asyncio.create_subprocess_exec(
                    *(sys.executable, "-c", code),
                    cwd=_START_FOLDER,
                    stdin=asyncio.subprocess.DEVNULL,
                    pass_fds=[theirs.fileno(), *self._cancel_pipe[:1]],
                    start_new_session=True,
                )
            except BaseException:
                writer.close()
                raise
        child = _Child(process, ours, reader, writer)
        self._children.add(child)
        child.ended.add_done_callback(lambda _: self._forget(child))
        # The child runs none of the user's code before it gets the setup.
        self._guard.watch(self._children)
        writer.write(self._setup)
        return child

    def _forget(self, child: _Child) -> None:
        self._children.discard(child)
        # Its id may go to another process.
        self._guard.watch(self._children)


def serve(descriptor: int) -> None:
    """A child's main function."""
    _follow_parent()
    os.set_inheritable(descriptor, False)
    # A signal handler may log while its thread holds the lock.
    channel, turn, pid = socket.socket(fileno=descriptor), threading.RLock(), os.getpid()
    # A thread of a job must not read the next job's line.
    reading, cancelled = threading.Lock(), Flag()

    def send(**fields: object) -> None:
        with turn:
            channel.sendall(_line(**fields))

    def report(message: Message, value: bytes | wire.DeliveryLogLine) -> None:
        if isinstance(value, bytes):
            send(progress=value.decode(), receipt=message._receipt)
        # Nothing reads between jobs, and the writes of a forked process could mix with this one's.
        elif not message._attempt.ended and os.getpid() == pid:
            with contextlib.suppress(OSError):
                send(log=value, receipt=message._receipt)

    def confirm() -> None:
        send(confirm=True)
        if not lines.readline():
            raise JobCancelled

    async def confirm_async() -> None:
        confirm()

    async def before_call(message: Message, method: str, path: str) -> None:
        if pauses_or_purges(message.queue, method, path) and os.getpid() == pid:
            with reading:
                if not message._attempt.ended:
                    send(release=True, receipt=message._receipt)
                    lines.readline()

    with channel, channel.makefile("rb") as lines, contextlib.closing(asyncio.new_event_loop()) as loop:
        setup = json.loads(lines.readline())
        sys.path[:] = setup["path"]
        jobs = find_jobs(setup["modules"], setup["serves_all"])[setup["queue"]]
        set_up_logging(setup["captures_logs"])
        # After the imports, which cannot apply gevent's patches beside a second thread.
        for pipe in setup["cancel_pipe"]:
            os.set_inheritable(pipe, False)
            threading.Thread(target=_await_cancel, args=(pipe, cancelled, loop), daemon=True).start()
        for line in lines:
            request = json.loads(line)
            message = Message(**request["message"])
            message._receipt, message._lost = request["delivery"], cancelled
            vars(message._attempt).update(request["shared"], started=time.monotonic())
            job = function_for(message, jobs)
            if message._attempt.is_last:
                message._attempt.confirm_start = confirm_async if job._is_async else confirm
            message._attempt.before_call = partial(before_call, message)
            send(started=True)
            outcome = _attempt(job, message, report, loop)
            with reading:
                message._attempt.ended = time.monotonic()
            returned = {name: getattr(message._attempt, name) for name in _RETURNED}
            send(**outcome, returned=returned, memory=_resident_bytes())
            if not multiprocessing.connection.wait([channel], django_connections.IDLE_SECONDS):
                django_connections.close_idle_connections()
        django_connections.close_idle_connections()
        for client in {job._client for job in jobs.values() if isinstance(job, AsyncJobFunction)}:
            loop.run_until_complete(client.close())


def _await_cancel(pipe: int, cancelled: Flag, loop: asyncio.AbstractEventLoop) -> None:
    def cancel_task() -> None:
        for task in asyncio.all_tasks(loop):
            if task.get_name() == _JOB_TASK:
                task.cancel()

    multiprocessing.connection.wait([pipe])
    cancelled.set()
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(cancel_task)


async def _handle_async(job: AsyncJobFunction[..., Any], message: Message, report: Report) -> None:
    async with django_connections.async_connections():
        await job._handle(message, report)


def _attempt(
    job: Declared[...], message: Message, report: Report, loop: asyncio.AbstractEventLoop
) -> dict[str, object]:
    pid = os.getpid()
    _sentry.fork_scopes(message)
    try:
        with _tracing.processing(message):
            if isinstance(job, AsyncJobFunction):
                loop.run_until_complete(loop.create_task(_handle_async(job, message, report), name=_JOB_TASK))
            else:
                with django_connections.fresh_connections():
                    job._handle(message, report)
        return {"result": message._attempt.result.decode()}
    except BaseException as error:
        if os.getpid() != pid:
            # The job has forked, and this copy must not answer for it.
            raise
        # Only this process has the exception, for an error tracker.
        failure = conclude(message, error, None, message.lease_lost)
        details = failure.details and dataclasses.astuple(failure.details)
        fields = [failure.verb, failure.error, failure.delay, details]
        return {"failure": fields, "is_unknown_job": failure.is_unknown_job}
    finally:
        # A later job may get this process killed.
        with contextlib.suppress(OSError, ValueError):
            sys.stdout.flush()


def _resident_bytes() -> int:
    try:
        with open("/proc/self/statm", encoding="ascii") as sizes:
            return int(sizes.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        # Windows, where this never runs, lacks the module.
        import resource

        # The peak, which macOS counts in bytes.
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def _follow_parent() -> None:
    """Makes this process end with its parent, and no sooner."""
    # A service manager may signal all processes at once, and the parent decides how long jobs may still run.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: None)
    # A `Pool` that a job makes ends its processes with SIGTERM.
    os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))
    if sys.platform == "linux":
        # In case the guard was killed too.
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
