"""Measures the bytes that finished work holds on a node, from which its sustained rates follow.

Memory is the account's stored state. A packed job's bytes are what a second, equal load adds, so
they leave out each slot's last, partly filled pack. A run must end within ten minutes, before
its first acks are forgotten.
"""

import argparse
import tempfile
import time
from pathlib import Path
from typing import Any

from history import BATCH, History, Node

QUEUE = "/v1/queues/q0"
# Too few for a pack, so their records stay in memory for 30 seconds.
FEW = 48
STEPS = 3
KINDS = ("jobs", "lists", "workflows")
LISTS: dict[str, list[Any]] = {
    "memos": [{"key": f"call-{at}", "value": "x" * 20} for at in range(2)],
    "output": [{"value": "x" * 20}] * 4,
}


class Load:
    def __init__(self, node: Node, kind: str) -> None:
        self.node, self.kind = node, kind
        self.history = History(node, 0, 1, LISTS if kind == "lists" else {})

    def send(self, count: int) -> None:
        job = {"body": "{}", "attributes": {"job": "task"}}
        if self.kind != "workflows":
            self.node.call("POST", QUEUE + "/messages", {"messages": [job | {"keep": "1d"}] * count})
            return
        jobs = [job | {"queue": "q0"}]
        steps = [{"name": f"s{at}", "after": [f"s{at - 1}"][:at], "jobs": jobs} for at in range(STEPS)]
        for _ in range(count // STEPS):
            self.node.call("POST", "/v1/workflows", {"steps": steps})

    def finish(self, count: int, per_receive: int = BATCH) -> int:
        """Returns the number of receives."""
        self.send(count)
        receives = 0
        while count:
            request = {"maxMessages": per_receive, "waitTime": 10}
            if messages := self.node.call("POST", QUEUE + "/receive", request)["messages"]:
                self.history.append(QUEUE, messages)
                receipts = [{"receipt": it["receipt"]} for it in messages]
                self.node.call("POST", QUEUE + "/ack", {"receipts": receipts})
                count, receives = count - len(messages), receives + 1
        return receives

    def steady_bytes(self) -> float:
        before = -1.0
        while (now := self.node.stored_bytes()) != before:
            before = now
            time.sleep(3)
        return now

    def packed_bytes(self) -> tuple[float, float]:
        """Returns the memory and the disk once all is packed and merged."""
        for _ in range(2):
            self.node.ctl("dev", "advance", "1m")
            memory = self.steady_bytes()
        return memory, self.node.call("GET", "/v1/quotas")["projects"][0]["storedBytes"]["used"]

    def measure(self, count: int) -> None:
        batch = BATCH // STEPS * STEPS
        count, totals = count // batch * batch, []
        for _ in range(2):
            receives = sum(self.finish(batch) for _ in range(count // batch))
            totals.append(self.packed_bytes())
        in_batches, disk = ((b - a) / count for a, b in zip(*totals, strict=True))

        # Each receive leaves one ack, so jobs that are received alone tell its size.
        for _ in range(4):
            self.finish(FEW, per_receive=1)
        before, _ = self.packed_bytes()
        alone = (before - totals[-1][0]) / (4 * FEW)
        ack = (alone - in_batches) / (1 - receives / count)

        receives = self.finish(FEW)
        unpacked = (self.steady_bytes() - before - ack * receives) / FEW
        print(f"bytes of memory for a packed job: {alone - ack:.1f}, and of disk: {disk:.0f}")
        print(f"for its ack: {ack:.0f}, and until it is packed: {unpacked:.0f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the broker")
    parser.add_argument("kind", choices=KINDS, help="lists are jobs with two memos and four values of output")
    parser.add_argument("--count", type=int, default=15_000, help="the jobs in each of two loads")
    parser.add_argument("--port", type=int, default=6632)
    options = parser.parse_args()
    if options.count < BATCH:
        parser.error(f"give at least {BATCH} jobs")
    with tempfile.TemporaryDirectory() as folder:
        node = Node(options.binary.absolute(), Path(folder), options.port, "512MiB")
        try:
            node.start("dev", "--data", "data", "--listen", f"127.0.0.1:{options.port}")
            node.call("POST", "/v1/queues", {"name": "q0"})
            node.call("PATCH", "/v1/quotas/default", {"storedBytes": 1 << 40})
            Load(node, options.kind).measure(options.count)
        finally:
            node.kill()


if __name__ == "__main__":
    main()
