# mypy: disable-error-code="import"
"""Measures how cost grows with nodes, finished jobs, queues and tenants. docs/benchmarks.md has the method."""

import argparse
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cluster import Cluster, Node, Refused, start

JOB = {"body": "{}", "attributes": {"job": "task"}, "keep": "1d"}
PEER_REQUESTS = "laneway_peer_requests_total"
PEER_REQUESTS_MAX = {"plain": 15, "priorities": 25, "rate": 30}
PARTITION_BYTES = 'laneway_memory_bytes{kind="partitions"}'
BATCH = 100
CLIENTS = 16
RETRIES = 5
LONE_JOBS = 100
LONE_JOBS_PER_SECOND = 20
FINISHED_JOBS = 3_000_000
FULL_SECONDS = 30
QUEUES = 1_000
QUIET_JOBS_PER_QUEUE = 50
SETTLE_SECONDS = 10
TENANTS = (1_000, 100_000)
CHANGES = 100


class Options:
    binary: Path
    parts: list[str]
    port: int
    check: bool


class Figure(NamedTuple):
    name: str
    value: float
    at_most: float | None = None
    at_least: float | None = None

    def is_missed(self) -> bool:
        is_over = self.at_most is not None and self.value > self.at_most
        return is_over or self.at_least is not None and self.value < self.at_least

    def miss(self) -> str:
        bounds = [("at most", self.at_most), ("at least", self.at_least)]
        target = "".join(f"{words} {number(bound)}" for words, bound in bounds if bound is not None)
        return f"{self.name}: {number(self.value)}, and the target is {target}"


def number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def in_parallel(work: Callable[[int], object], count: int) -> None:
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(work, range(count)))


def finish(node: Node, queue: str, count: int, wait_seconds: int = 0) -> int:
    request = {"maxMessages": count, "waitTime": wait_seconds}
    messages = node.post(f"/v1/queues/{queue}/receive", request)["messages"]
    if messages:
        receipts = [{"receipt": message["receipt"], "result": 1} for message in messages]
        node.post(f"/v1/queues/{queue}/ack", {"receipts": receipts})
    return len(messages)


def create_queues(node: Node) -> None:
    def create(index: int) -> None:
        request = partial(node.post, "/v1/queues", {"name": f"q{index}"})
        # On a busy machine, the partitions may not have the queue in time.
        for _ in range(RETRIES):
            with suppress(Refused):
                request()
                return
        request()

    in_parallel(create, QUEUES)


def lone_job_requests(cluster: Cluster, kind: str) -> float:
    limits = {"limits": {"rate": {"count": 10_000, "per": "1s"}}} if kind == "rate" else {}
    cluster.nodes[0].post("/v1/queues", {"name": kind, **limits})
    draw, stop = random.Random(1), threading.Event()
    done: list[int] = []

    def work(node: Node) -> None:
        while not stop.is_set():
            done.append(finish(node, kind, 8, wait_seconds=10))

    def trickle() -> None:
        done.clear()
        for index in range(LONE_JOBS):
            job = {**JOB, "priority": index % 3} if kind == "priorities" else JOB
            draw.choice(cluster.nodes).post(f"/v1/queues/{kind}/messages", {"messages": [job]})
            time.sleep(1 / LONE_JOBS_PER_SECOND)
        time.sleep(1)
        if sum(done) != LONE_JOBS:
            sys.exit(f"{sum(done)} of {LONE_JOBS} jobs ran")

    def requests_during(action: Callable[[], None]) -> float:
        before = cluster.metric(PEER_REQUESTS)
        action()
        return float(cluster.metric(PEER_REQUESTS) - before)

    with ThreadPoolExecutor(len(cluster.nodes)) as pool:
        workers = [pool.submit(work, node) for node in cluster.nodes]
        try:
            trickle()
            began = time.monotonic()
            busy = requests_during(trickle)
            took = time.monotonic() - began
            time.sleep(2)
            idle = requests_during(partial(time.sleep, took))
        finally:
            stop.set()
    for worker in workers:
        worker.result()
    return (busy - idle) / LONE_JOBS


def nodes(options: Options) -> Iterator[Figure]:
    for count in (3, 9, 15):
        with start(options.binary, options.port, count, partitions=4 * count) as cluster:
            for kind, most in PEER_REQUESTS_MAX.items():
                name = f"peer requests for a lone job on {count} nodes, {kind}"
                yield Figure(name, lone_job_requests(cluster, kind), at_most=most)


def days(options: Options) -> Iterator[Figure]:
    with start(options.binary, options.port, own='process_bytes_max = "64MiB"\n') as cluster:
        [node] = cluster.nodes
        node.post("/v1/queues", {"name": "days"})
        finished, finished_at = 0, time.monotonic()
        while finished < FINISHED_JOBS and time.monotonic() - finished_at < FULL_SECONDS:
            try:
                node.post("/v1/queues/days/messages", {"messages": [JOB] * BATCH})
            except Refused as error:
                if error.status != 429:
                    raise
                time.sleep(0.2)
            while count := finish(node, "days", BATCH):
                finished, finished_at = finished + count, time.monotonic()
    yield Figure("jobs that a node of 64 MiB finishes before it stays full", finished, at_least=FINISHED_JOBS)


def quiet(options: Options) -> Iterator[Figure]:
    # Acks are remembered for ten minutes, and would hide what stays for a day.
    with start(options.binary, options.port, shared="[limits]\nkept_answers_max = 100\n") as cluster:
        [node] = cluster.nodes
        create_queues(node)

        def run_job(index: int) -> None:
            node.post(f"/v1/queues/q{index}/messages", {"messages": [JOB]})
            if not finish(node, f"q{index}", 1, wait_seconds=10):
                sys.exit("a job did not arrive")

        def bytes_after_jobs() -> float:
            for _ in range(QUIET_JOBS_PER_QUEUE):
                in_parallel(run_job, QUEUES)
            earlier, now = None, cluster.metric(PARTITION_BYTES)
            while now != earlier:
                time.sleep(2 * SETTLE_SECONDS)
                earlier, now = now, cluster.metric(PARTITION_BYTES)
            return float(now)

        before = bytes_after_jobs()
        each = (bytes_after_jobs() - before) / (QUIET_JOBS_PER_QUEUE * QUEUES)
    yield Figure(f"counted bytes of a finished job, with {QUEUES:,} quiet queues", each, at_most=4)


def queue_mib(options: Options, partitions: int) -> list[float]:
    """The growth of the nodes' memory once the queues exist, and once they have also been read."""
    with start(options.binary, options.port, 3, partitions) as cluster:
        before = cluster.anonymous_mib()
        create_queues(cluster.nodes[0])
        time.sleep(SETTLE_SECONDS)
        created = cluster.anonymous_mib()
        in_parallel(lambda index: finish(cluster.nodes[index % 3], f"q{index}", 8, wait_seconds=1), QUEUES)
        for node in cluster.nodes:
            for path in ("/metrics/prometheus", "/metrics/detailed", "/v1/queues", "/v1/overview"):
                node.get(path)
        time.sleep(SETTLE_SECONDS)
        return [created - before, cluster.anonymous_mib() - before]


def queues(options: Options) -> Iterator[Figure]:
    stages = ("new", "polled and listed")
    for stage, few, many in zip(stages, queue_mib(options, 4), queue_mib(options, 64), strict=True):
        yield Figure(f"MiB for {QUEUES:,} {stage} queues on 4 partitions", few)
        yield Figure("the same on 64 partitions", many)
        yield Figure("their ratio", many / few, at_most=1.5)


def change_seconds(options: Options, count: int) -> float:
    with start(options.binary, options.port) as cluster:
        [node] = cluster.nodes
        node.post("/v1/queues", {"name": "tenants", "fairGroups": True})

        def send(batch: int) -> None:
            messages = [{"body": "{}", "groupId": f"t{batch * BATCH + index}"} for index in range(BATCH)]
            node.post("/v1/queues/tenants/messages", {"messages": messages})

        in_parallel(send, count // BATCH)
        time.sleep(SETTLE_SECONDS)
        actions = [("limit", {"maxInFlight": 5}), ("limit", {}), ("pause", {}), ("resume", {})]
        before = cluster.cpu_seconds()
        for index in range(CHANGES):
            action, body = actions[index % len(actions)]
            node.post(f"/v1/queues/tenants/groups/{action}", {"groupId": f"t{index // len(actions)}", **body})
        return float(cluster.cpu_seconds() - before)


def tenants(options: Options) -> Iterator[Figure]:
    for count in TENANTS:
        name = f"CPU seconds for {CHANGES} changes of one tenant's limit or pause, among {count:,}"
        yield Figure(name, change_seconds(options, count))


PARTS = {part.__name__: part for part in (nodes, days, quiet, queues, tenants)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("binary", type=lambda path: Path(path).absolute(), help="the broker")
    add("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}; by default all")
    add("--port", type=int, default=26_632, help="the first of 40 free ports")
    add("--check", action="store_true", help="fail if a figure misses its target")
    options = parser.parse_args(namespace=Options())
    if not options.binary.is_file():
        parser.error(f"there is no file {options.binary}")
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)}")
    # An exception stops the nodes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print("| Measurement | Result |\n| --- | --- |")
    missed = []
    for name in options.parts or PARTS:
        for figure in PARTS[name](options):
            print(f"| {figure.name} | {number(figure.value)} |", flush=True)
            if figure.is_missed():
                missed.append(figure.miss())
    if options.check and missed:
        sys.exit("\n".join(missed))


if __name__ == "__main__":
    main()
