"""What must hold during every step: the limits on memory and threads, and a neighbour's acks."""

import contextlib
import json
import os
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from client import Failure, Request, require
from node import Broker, Node

CALLERS = 32
MEMORY_SHARE_MAX = 0.85
THREADS_MAX = 128 + 6 * (os.cpu_count() or 1)


class Neighbour:
    """Another application, which received its messages before the flood."""

    QUEUE = "/v1/queues/neighbour"

    def __init__(self, node: Node, hundreds: int = 5) -> None:
        self.node = node
        self.receipts: list[str] = []
        node.call("POST /v1/queues", b'{"name":"neighbour"}')
        for _ in range(hundreds):
            node.call(f"POST {self.QUEUE}/messages", json.dumps({"messages": [{"body": "m"}] * 100}).encode())
        while len(self.receipts) < 100 * hundreds:
            received = node.call(
                f"POST {self.QUEUE}/receive", b'{"maxMessages":100,"visibilityTimeout":7200}'
            )
            self.receipts += [message["receipt"] for message in received.json()["messages"]]

    def ack_until(self, ended: threading.Event) -> None:
        """Each ack must succeed at its first attempt. The pauses grow, so that the receipts last."""
        pause = 0.1
        while True:
            is_last = ended.wait(pause)
            require(self.receipts, "the neighbour has no message left")
            body = json.dumps({"receipts": [{"receipt": self.receipts.pop()}]}).encode()
            response = self.node.exchange(Request(f"POST {self.QUEUE}/ack", body))
            require(response.ok and b"error" not in response.body, f"the neighbour's ack got {response}")
            if is_last:
                return
            pause = min(2 * pause, 2)


@dataclass
class Step:
    name: str
    peak_mib: int = 0
    untracked_mib: int = 0
    threads: int = 0
    is_over_limit: bool = False
    note: str = ""
    faults: list[str] = field(default_factory=list)

    def sample_until(self, ended: threading.Event, nodes: Sequence[Node]) -> None:
        is_last = False
        while not is_last:
            is_last = ended.wait(0.02)
            for peak_mib, threads in map(Node.usage, nodes):
                self.peak_mib = max(self.peak_mib, peak_mib)
                self.threads = max(self.threads, threads)

    def scrape_until(self, ended: threading.Event, nodes: Sequence[Node]) -> None:
        while not ended.wait(0.25):
            self.untracked_mib = max(self.untracked_mib, *map(Node.untracked_mib, nodes))

    @contextlib.contextmanager
    def collecting(self) -> Iterator[None]:
        try:
            yield
        except (Failure, OSError) as error:
            self.faults.append(str(error))


@dataclass
class Run:
    """One part of the check: its options, and the steps so far."""

    broker: Broker
    only: str
    seconds: float
    lanes: int
    steps: list[Step] = field(default_factory=list)

    @contextlib.contextmanager
    def step(self, name: str, nodes: Sequence[Node], neighbour: Neighbour | None) -> Iterator[Step]:
        """Watches the nodes while the block runs. A failure ends the block, and is recorded."""
        step = Step(name)
        started = time.monotonic()
        ended = threading.Event()
        with ThreadPoolExecutor(3) as pool:
            watchers = [pool.submit(watch, ended, nodes) for watch in (step.sample_until, step.scrape_until)]
            if neighbour:
                watchers.append(pool.submit(neighbour.ack_until, ended))
            try:
                with step.collecting():
                    yield step
            finally:
                ended.set()
        # The peak is reset only here, so that what happens between two steps counts for the second.
        for check in [it.result for it in watchers] + [node.reset_peak for node in nodes]:
            with step.collecting():
                check()
        other_faults = len(step.faults)
        share = 1 if self.broker.detects_limit else MEMORY_SHARE_MAX
        if step.peak_mib >= share * nodes[0].size_mib:
            step.faults.append(f"{step.peak_mib} MiB is over {share:.0%} of {nodes[0].size_mib} MiB")
        if step.untracked_mib > (allowance := nodes[0].untracked_mib_max):
            step.faults.append(f"{step.untracked_mib} MiB are untracked, and the plan allows {allowance}")
        if step.threads > THREADS_MAX:
            step.faults.append(f"{step.threads} threads are more than {THREADS_MAX}")
        step.is_over_limit = len(step.faults) > other_faults
        self.steps.append(step)
        figures = f"{step.peak_mib:4} MiB {step.untracked_mib:4} untracked "
        figures += f"{step.threads:3} threads {time.monotonic() - started:5.1f} s"
        print(f"{'FAIL' if step.faults else 'ok  '} {figures}  {name}  {step.note}", flush=True)
        for fault in dict.fromkeys(step.faults):
            print(f"     {fault}", flush=True)
