"""The worker command, behind `python -m laneway work` and Django's `laneway_work`."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import functools
import logging
import os
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence

from .. import _handlers
from .._async import AsyncClient
from .._errors import LanewayError
from .._handlers import DeclaredHandler
from .._jobs.functions import Declared
from .._jobs.registry import registered_jobs
from .._jobs.worker import JobRunner
from .._logs import set_up_logging
from .._memory import enable_trimming, trim_when_idle
from .._signals import stop_on_signals
from .._transport import Settings
from .._worker import (
    CANCEL_SECONDS_DEFAULT,
    LEASE_SECONDS_MAX,
    SHORT_POLL_SECONDS,
    AsyncWorker,
    WorkerOptions,
    are_empty,
)
from .._worker.batcher import NO_JOBS, Batched
from . import exit as _exit
from . import reload
from .discovery import UsageError, find_jobs
from .health import Health
from .processes import ProcessOptions, ProcessRunner

_log = logging.getLogger("laneway")

ABOUT = "Runs the jobs and handlers that modules declare, until SIGTERM or Ctrl-C."

_CONCURRENCY_DEFAULT = 8
_CONCURRENCY_MAX = 10_000
_SECONDS_MAX = 366 * 24 * 3600
_EMPTY_POLL_SECONDS = 0.1

Queues = Mapping[str, Mapping[str, Declared[...]]]
ClientFor = Callable[[Settings], AsyncClient]


def _number(kind: type[float], least: float, most: float) -> Callable[[str], float]:
    def parse(text: str) -> float:
        with contextlib.suppress(ValueError):
            if least <= (value := kind(text)) <= most:
                return value
        what = "an integer" if kind is int else "a number"
        raise argparse.ArgumentTypeError(f"must be {what} from {least} to {most}")

    return parse


def add_flags(work: argparse.ArgumentParser) -> None:
    work.add_argument("--queue", action="append", metavar="NAME", help="serve only this queue; repeatable")
    modes = work.add_mutually_exclusive_group()
    for flag, text in [
        (
            "--concurrency",
            f"jobs at once for each queue, in threads or tasks (default {_CONCURRENCY_DEFAULT})",
        ),
        ("--processes", "jobs at once for each queue, in child processes that can be killed"),
    ]:
        modes.add_argument(flag, type=_number(int, 1, _CONCURRENCY_MAX), metavar="N", help=text)
    for flag, kind, default, text in [
        ("--timeout", _number(float, 0.001, _SECONDS_MAX), None, "fail an attempt that takes longer"),
        ("--lease", _number(int, 1, LEASE_SECONDS_MAX), 30, "how long a crashed worker keeps its jobs (30)"),
        (
            "--shutdown-timeout",
            _number(float, 0, _SECONDS_MAX),
            25,
            "how long jobs may run after a stop (25)",
        ),
        (
            "--cancel-timeout",
            _number(float, 0, _SECONDS_MAX),
            None,
            "how long they then have to end, once cancelled (1)",
        ),
        (
            "--start-timeout",
            _number(float, 0.001, _SECONDS_MAX),
            120,
            "fail an attempt whose new child process takes longer to import the modules (120)",
        ),
    ]:
        work.add_argument(flag, type=kind, default=default, metavar="SECONDS", help=text)
    text = "jobs that may wait for a handler; 0 turns prefetch off (default: adaptive)"
    work.add_argument("--prefetch", type=_number(int, 0, 10_000), metavar="N", help=text)
    text = (
        "retry a job that has timed out at once, or wait until its handler has ended "
        "(default: wait for a unique key, a FIFO group, a lane or maxInFlight)"
    )
    work.add_argument("--on-timeout", choices=["retry", "wait"], help=text)
    for flag, unit, text in [
        ("--max-jobs-per-process", "N", "replace a child process after this many jobs"),
        ("--max-memory-per-process", "MIB", "replace a child process that holds more memory after a job"),
    ]:
        work.add_argument(flag, type=_number(int, 1, 10**9), metavar=unit, help=text)
    text = "serve GET /livez and GET /readyz on this port"
    work.add_argument("--health-port", type=_number(int, 1, 65_535), metavar="PORT", help=text)
    work.add_argument(
        "--health-host", metavar="HOST", help="the address for that port (default: all interfaces)"
    )
    for flag, text in [
        ("--until-empty", "exit once the queues have no ready job, and none runs here"),
        ("--all", "also serve the other queues whose jobs the modules import"),
        ("--capture-logs", "also write what a job gives to logging to the job's log"),
        ("--prune-schedules", "delete the schedules of the served queues that no job declares any more"),
        ("--reload", "restart when a Python file under the current folder changes"),
    ]:
        work.add_argument(flag, action="store_true", help=text)


def _without_reload(args: argparse.Namespace) -> list[str]:
    """The command line that `args` stands for."""
    parser, words = argparse.ArgumentParser(), list(args.modules)
    add_flags(parser)
    for name in vars(parser.parse_args([])).keys() - {"reload"}:
        flag, given = "--" + name.replace("_", "-"), getattr(args, name)
        for value in given if isinstance(given, list) else [given]:
            if value is not None and value is not False:
                words.append(flag if value is True else f"{flag}={value}")
    return words


def _check(args: argparse.Namespace) -> None:
    if args.processes and os.name != "posix":
        raise UsageError("--processes is not available on Windows")
    if (args.max_jobs_per_process or args.max_memory_per_process) and not args.processes:
        raise UsageError("--max-jobs-per-process and --max-memory-per-process need --processes")
    if args.health_host is not None and not args.health_port:
        raise UsageError("--health-host needs --health-port")
    if args.until_empty and args.reload:
        raise UsageError("use --until-empty or --reload, not both")


def _choose(args: argparse.Namespace) -> tuple[Queues, list[DeclaredHandler]]:
    queues = find_jobs(args.modules, args.all)
    served = dict.fromkeys([*queues, *(handler.queue for handler in _handlers.declared)])
    for name in args.queue or []:
        if name not in served:
            raise UsageError(f"the modules have no jobs for the queue {name!r}, only for {', '.join(served)}")
    chosen = args.queue or served
    handlers = [handler for handler in _handlers.declared if handler.queue in chosen]
    # Each message would reach only one of them, and a plain handler would acknowledge jobs that never ran.
    taken: set[tuple[str, str | None]] = {(name, None) for name in queues}
    for handler in handlers:
        if isinstance(handler.function, Batched) and handler.group is None and handler.queue in queues:
            raise UsageError(f"{NO_JOBS}, so give those of {handler.queue!r} another queue")
        if (handler.queue, handler.group) in taken:
            raise UsageError(
                f"a handler of {handler.queue!r} would share its messages with another handler or with jobs"
            )
        taken.add((handler.queue, handler.group))
    return {name: jobs for name, jobs in queues.items() if name in chosen}, handlers


def _options(args: argparse.Namespace) -> WorkerOptions:
    return {
        "concurrency": args.processes or args.concurrency or _CONCURRENCY_DEFAULT,
        "prefetch": args.prefetch,
        "lease_seconds": args.lease,
        "shutdown_timeout": args.shutdown_timeout,
        "timeout": args.timeout,
        "on_timeout": args.on_timeout,
    }


def _job_worker(
    queue: str,
    jobs: Mapping[str, Declared[...]],
    args: argparse.Namespace,
    client_for: ClientFor,
    cleanup: contextlib.AsyncExitStack,
) -> AsyncWorker:
    client, options = client_for(next(iter(jobs.values()))._settings), _options(args)
    runner: JobRunner
    try:
        if args.processes:
            limits = args.max_jobs_per_process, args.max_memory_per_process
            # The runner starts the clock once a child has begun the job.
            timeouts, options["timeout"] = (args.timeout, args.start_timeout), None
            runner = ProcessRunner(
                client,
                queue,
                jobs,
                ProcessOptions(
                    args.modules, args.all, *timeouts, *limits, args.capture_logs, args.cancel_timeout
                ),
            )
            cleanup.push_async_callback(runner.end_children)
        else:
            runner = JobRunner(client, queue, jobs)
    except TypeError as error:
        raise UsageError(str(error)) from None
    cleanup.callback(runner.close)
    runner.source.prunes_schedules = args.prune_schedules
    _log.info("serving the queue %r: %s", queue, ", ".join(jobs))
    worker = runner.worker(options)
    if args.cancel_timeout is not None:
        # A child is killed after that time, and its job then needs a moment to end.
        worker._cancel_timeout = args.cancel_timeout + (CANCEL_SECONDS_DEFAULT if args.processes else 0)
    return worker


def _handler_worker(
    handler: DeclaredHandler,
    args: argparse.Namespace,
    client_for: ClientFor,
    cleanup: contextlib.AsyncExitStack,
) -> AsyncWorker:
    try:
        worker, close = handler.worker(client_for(handler.client._settings), _options(args))
    except (TypeError, ValueError) as error:
        raise UsageError(f"the handler of {handler.queue!r}: {error}") from None
    cleanup.callback(close)
    if args.cancel_timeout is not None:
        worker._cancel_timeout = args.cancel_timeout
    name = getattr(handler.function, "__name__", "")
    _log.info("serving the queue %r with the handler %s", handler.queue, name)
    return worker


async def _work(
    queues: Queues, handlers: Sequence[DeclaredHandler], args: argparse.Namespace, exits: bool, health: Health
) -> int:
    loop, status, exit = asyncio.get_running_loop(), 0, _exit.Exit()

    def stop() -> None:
        for worker in workers:
            worker.stop()

    def on_signal() -> None:
        if not any(each._stopping.is_set() for each in workers):
            running = sum(len(each._dispatcher.running) for each in workers)
            _log.info("stopping; %d running handler(s) have %g s to finish", running, args.shutdown_timeout)
        stop()

    async def stop_when_empty() -> None:
        while not are_empty(workers):  # noqa: ASYNC110
            await asyncio.sleep(_EMPTY_POLL_SECONDS)
        _log.info("the queues are empty")
        stop()

    @functools.cache
    def client_for(settings: Settings) -> AsyncClient:
        """The queues of one client share its connections, and what it learns of the nodes."""
        client = AsyncClient._of(settings)
        cleanup.push_async_callback(client.close)
        return client

    async def run(worker: AsyncWorker) -> None:
        nonlocal status
        try:
            await worker.run()
        except LanewayError as error:
            _log.error("the worker of %r cannot go on: %s", worker._source.queue, error)
            status = 1
        finally:
            stop()

    async with contextlib.AsyncExitStack() as cleanup:
        clients = {job._client for jobs in queues.values() for job in jobs.values()}
        for client in clients | {handler.client for handler in handlers}:
            if isinstance(client, AsyncClient):
                cleanup.push_async_callback(client.close)
        workers = [_job_worker(queue, jobs, args, client_for, cleanup) for queue, jobs in queues.items()]
        workers += [_handler_worker(handler, args, client_for, cleanup) for handler in handlers]
        if exits:
            _exit.release_together(workers, exit.run_handlers)
            trimming = trim_when_idle(lambda: max(each._settled_at for each in workers))
            cleanup.callback(asyncio.create_task(trimming).cancel)
        if args.health_port:
            cleanup.callback(asyncio.create_task(health.watch(workers)).cancel)
        if args.until_empty:
            for worker in workers:
                worker._poll_seconds = min(worker._poll_seconds, SHORT_POLL_SECONDS)
            cleanup.callback(asyncio.create_task(stop_when_empty()).cancel)
        with stop_on_signals(lambda: loop.call_soon_threadsafe(on_signal)):
            await asyncio.gather(*map(run, workers))
    _log.info("stopped")
    if exits and any(each._dispatcher.has_interrupted for each in workers):
        exit.force_soon(status)
    return status


def run(args: argparse.Namespace, exits: bool = True) -> int:
    """Returns the exit status. `exits` says that the process then ends."""
    try:
        _check(args)
        if args.reload:
            return reload.run(_without_reload(args))
        if exits:
            enable_trimming()
        health = Health(args.lease)
        with contextlib.ExitStack() as cleanup:
            # Before the imports, which may take long. It also responds while the process exits.
            if args.health_port:
                close = health.serve(args.health_host, args.health_port)
                if not exits:
                    cleanup.callback(close)
            with _exit.on_sigterm_as_init():
                queues, handlers = _choose(args)
            set_up_logging(args.capture_logs)
            others = sorted({job.queue for job in registered_jobs()} - queues.keys())
            if others and not args.queue:
                _log.info("the modules also import jobs of %s; pass --all to serve them", ", ".join(others))
            return asyncio.run(_work(queues, handlers, args, exits, health))
    except UsageError as error:
        if error.__cause__:
            traceback.print_exception(error.__cause__)
        print(f"error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
