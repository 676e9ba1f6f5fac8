"""Measures what waiting workers and lone jobs cost, beside BullMQ. docs/benchmarks.md has the method."""

import argparse
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import quantiles

from rig import ROOT, Ask, Rig, Row

SIDES = ["bullmq", "node", "python"]
PARTS = ["alone", "fleet", "queues"]
COLUMNS = ["requests", "peer requests", "entries", "syncs", "CPU ms", "connections", "start ms", "99 % ms"]
SENDERS = 50
CALLS = 500
# A multiple of each library's poll.
SECONDS = 10
# Jobs that wait longer queue up, and then share requests and commits.
START_MS_MAX = 100


class Options:
    binary: Path
    parts: list[str]
    sides: list[str]
    workers: int
    rates: list[int]
    port: int
    tree: Path
    redis_server: Path


def program(name: str) -> Path:
    if not (path := shutil.which(name)):
        raise argparse.ArgumentTypeError(f"cannot find the program {name}")
    return Path(path).absolute()


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse_options() -> Options:
    formatter = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    add = parser.add_argument
    add("binary", type=program, help="the broker")
    add("--parts", nargs="+", choices=PARTS, default=PARTS, help="what to measure")
    add("--sides", nargs="+", choices=SIDES, default=SIDES, help="whose workers run")
    add("--workers", type=positive, default=300, help="the size of the fleet")
    add("--rates", type=positive, nargs="+", default=[20], help="jobs a second for the fleet")
    add("--port", type=positive, default=26_632, help="the first of 23 loopback ports")
    add("--tree", type=Path, default=ROOT, help="the checkout whose libraries run")
    add("--redis-server", type=program, default="redis-server", help="BullMQ's broker")
    options = parser.parse_args(namespace=Options())
    # Python would import an installed library instead.
    if not (options.tree / "crates/clients/python/src").is_dir():
        parser.error(f"{options.tree} is not a checkout of Laneway")
    return options


@contextmanager
def broker(options: Options, side: str, nodes: int) -> Iterator[Rig]:
    with Rig(side, options.port, options.tree.resolve()) as rig:
        if side == "bullmq":
            rig.start_redis(options.redis_server)
        else:
            rig.start_laneway(options.binary, nodes)
        yield rig


def alone(rig: Rig) -> Row:
    rig.workers(1)
    caller = rig.node_client()
    caller("call", CALLS // 5)
    return rig.measure(lambda: caller("call", CALLS), CALLS)


def trickle(workers: Ask, senders: Ask, rate: int, starts: list[float]) -> None:
    """Leaves in `starts` the milliseconds until each job started."""
    starts.clear()
    senders("send", SENDERS, rate, SECONDS)
    deadline = time.monotonic() + SECONDS
    while len(starts) < rate * SECONDS and time.monotonic() < deadline:
        time.sleep(0.05)
        starts.extend(ms for _, ms in workers("runs"))
    if len(starts) != rate * SECONDS:
        sys.exit(f"{len(starts)} of {rate * SECONDS} jobs have started")


def fleet(rig: Rig, options: Options) -> Iterator[tuple[str, Row]]:
    workers, senders = rig.workers(options.workers), rig.node_client()
    time.sleep(SECONDS)
    yield "idle second", rig.measure(lambda: time.sleep(SECONDS), SECONDS)
    for rate in options.rates:
        starts: list[float] = []
        send = partial(trickle, workers, senders, rate, starts)
        send()
        row = rig.measure(send, rate * SECONDS)
        percentiles = quantiles(starts, n=100)
        yield f"job at {rate}/s", row | {"start ms": percentiles[49], "99 % ms": percentiles[98]}


def queues(rig: Rig) -> Row:
    """The worker command's cost for a second, just after a job in each of its queues."""
    rig.start(sys.executable, "-m", "laneway", "work", "queues")
    if rig.start(sys.executable, "queues.py").wait():
        sys.exit("a job did not run")
    time.sleep(1)
    connections = rig.counts()["connections"]
    row = rig.measure(lambda: time.sleep(SECONDS), SECONDS)
    return row | {"connections": max(connections, row["connections"])}


def measure(options: Options) -> Iterator[tuple[str, str, str, Row]]:
    if "alone" in options.parts:
        for side, nodes in [("bullmq", 1), ("node", 1), ("node", 3)]:
            if side in options.sides:
                with broker(options, side, nodes) as rig:
                    yield "1", f"job alone, {nodes} node{'s' * (nodes > 1)}", side, alone(rig)
    for side in options.sides if "fleet" in options.parts else []:
        with broker(options, side, 3) as rig:
            for unit, row in fleet(rig, options):
                yield str(options.workers), unit, side, row
    if "queues" in options.parts and "python" in options.sides:
        with broker(options, "python", 3) as rig:
            yield "1 with 50 queues", "second after a job in each", "python", queues(rig)


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    options = parse_options()
    # An exception stops the servers and workers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print_row("Workers", "For each", "Side", *COLUMNS)
    print_row(*["---"] * (3 + len(COLUMNS)))
    has_void_row = False
    for workers, unit, side, row in measure(options):
        is_void = row.get("start ms", 0) > START_MS_MAX
        has_void_row |= is_void
        cells = [f"{float(f'{row[name]:.3g}'):,g}" if name in row else "" for name in COLUMNS]
        print_row(workers, f"{unit} (void)" if is_void else unit, side, *cells)
    if has_void_row:
        sys.exit("jobs queued up, so a row is void; use an idle machine, or fewer workers")


if __name__ == "__main__":
    main()
