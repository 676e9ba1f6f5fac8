"""`python -m laneway work shop.jobs` runs the jobs that modules declare."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import logging
import os
import sys
import traceback
from collections.abc import Callable, Mapping

from ._async import AsyncClient
from ._discovery import UsageError, find_jobs
from ._errors import LanewayError
from ._job_functions import AsyncJobFunction, Declared
from ._job_worker import JobRunner
from ._message import Message
from ._processes import ProcessRunner
from ._signals import stop_on_signals
from ._worker import LEASE_SECONDS_MAX, AsyncWorker, WorkerOptions

_log = logging.getLogger("laneway")

_CONCURRENCY_DEFAULT = 8
_CONCURRENCY_MAX = 10_000
_SECONDS_MAX = 366 * 24 * 3600


def _number(kind: type[float], least: float, most: float) -> Callable[[str], float]:
    def parse(text: str) -> float:
        with contextlib.suppress(ValueError):
            if least <= (value := kind(text)) <= most:
                return value
        what = "an integer" if kind is int else "a number"
        raise argparse.ArgumentTypeError(f"must be {what} from {least} to {most}")

    return parse


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m laneway")
    about = "Runs the jobs that modules declare with @queue.job, until SIGTERM or Ctrl-C."
    work = parser.add_subparsers(dest="command", required=True).add_parser(
        "work", help=about, description=about
    )
    work.add_argument("modules", nargs="+", metavar="MODULE", help="such as shop.jobs")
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
            "--start-timeout",
            _number(float, 0.001, _SECONDS_MAX),
            120,
            "fail an attempt whose new child process takes longer to import the modules (120)",
        ),
    ]:
        work.add_argument(flag, type=kind, default=default, metavar="SECONDS", help=text)
    args = parser.parse_args()
    if args.processes and os.name != "posix":
        work.error("--processes is not available on Windows")
    return args


def _choose(args: argparse.Namespace) -> dict[str, dict[str, Declared[...]]]:
    queues = find_jobs(args.modules)
    for name in args.queue or []:
        if name not in queues:
            raise UsageError(f"the modules have no jobs for the queue {name!r}, only for {', '.join(queues)}")
    return {name: jobs for name, jobs in queues.items() if not args.queue or name in args.queue}


def _set_up_logging() -> None:
    # This changes nothing if the modules have configured logging.
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    if not _log.level:
        _log.setLevel(logging.INFO)
    # The one line of each attempt replaces the worker's own remarks on a message.
    _log.addFilter(lambda record: not any(isinstance(each, Message) for each in record.args or ()))


def _worker(
    queue: str,
    jobs: Mapping[str, Declared[...]],
    args: argparse.Namespace,
    cleanup: contextlib.AsyncExitStack,
) -> AsyncWorker:
    client = AsyncClient._of(next(iter(jobs.values()))._settings)
    cleanup.push_async_callback(client.close)
    options: WorkerOptions = {
        "concurrency": args.processes or args.concurrency or _CONCURRENCY_DEFAULT,
        "lease_seconds": args.lease,
        "shutdown_timeout": args.shutdown_timeout,
    }
    runner: JobRunner
    try:
        if args.processes:
            runner = ProcessRunner(client, queue, jobs, args.modules, args.timeout, args.start_timeout)
            cleanup.push_async_callback(runner.end_children)
        else:
            runner, options["timeout"] = JobRunner(client, queue, jobs), args.timeout
    except TypeError as error:
        raise UsageError(str(error)) from None
    cleanup.callback(runner.close)
    return runner.worker(options)


async def _work(queues: Mapping[str, Mapping[str, Declared[...]]], args: argparse.Namespace) -> int:
    loop, status = asyncio.get_running_loop(), 0

    def stop() -> None:
        for worker in workers.values():
            worker.stop()

    async def run(queue: str) -> None:
        nonlocal status
        _log.info("serving the queue %r: %s", queue, ", ".join(queues[queue]))
        try:
            await workers[queue].run()
        except LanewayError as error:
            _log.error("the worker of %r cannot go on: %s", queue, error)
            status = 1
        finally:
            stop()

    async with contextlib.AsyncExitStack() as cleanup:
        every = [job for jobs in queues.values() for job in jobs.values()]
        for client in {job._client for job in every if isinstance(job, AsyncJobFunction)}:
            cleanup.push_async_callback(client.close)
        workers = {queue: _worker(queue, jobs, args, cleanup) for queue, jobs in queues.items()}
        with stop_on_signals(lambda: loop.call_soon_threadsafe(stop)):
            await asyncio.gather(*map(run, workers))
    _log.info("stopped")
    return status


def main() -> int:
    args = _parse()
    try:
        queues = _choose(args)
        _set_up_logging()
        return asyncio.run(_work(queues, args))
    except UsageError as error:
        if error.__cause__:
            traceback.print_exception(error.__cause__)
        print(f"error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
