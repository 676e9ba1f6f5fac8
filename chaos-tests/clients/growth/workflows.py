#!/usr/bin/env python3
"""The memory and disk that one node keeps for each finished job of a workflow, and for each result of Celery.

Every workflow has two parallel jobs and a third that waits for them. A result is the KV entry that Celery's backend
writes for a task that returns a small number. Each part starts its own node. It uses plain HTTP, and needs Linux.

The first half of the items warms the node up. The figures are the growth during the second half, beside the total
growth, which includes what a node keeps once for each slot and its caches.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

JOBS = 3
BATCH = 100
CLIENTS = 8
JOB_BYTES_MAX = 16
ACCOUNT = r'memory_bytes\S*kind="partitions"\S*'
# What the log still holds does not show as lasting use of the disk, so it is kept short.
STORAGE = "[storage]\nwal_segment_bytes = 4194304\nwal_segments_max = 2\n"
# Remembered acks would hide what stays for a day, and a quiet partition drops them only at its next write.
LIMITS = "[limits]\nkept_answers_max = 100\n"


@dataclass
class Node:
    port: int
    connections: threading.local

    def call(self, method: str, path: str, body: object = None) -> bytes:
        """Waits while the node is full."""
        if not hasattr(self.connections, "open"):
            self.connections.open = HTTPConnection("127.0.0.1", self.port, timeout=120)
        connection: HTTPConnection = self.connections.open
        for _ in range(600):
            try:
                connection.request(
                    method,
                    path,
                    None if body is None else json.dumps(body),
                    {"content-type": "application/json"},
                )
                response = connection.getresponse()
                text = response.read()
            except OSError:
                connection.close()
                raise
            if response.status < 300:
                return text
            if response.status not in (429, 503):
                break
            time.sleep(0.2)
        raise RuntimeError(f"{method} {path}: {response.status} {text!r}")

    def post(self, path: str, body: object) -> Any:
        return json.loads(self.call("POST", path, body))

    def metric(self, pattern: str) -> float:
        text = self.call("GET", "/metrics/prometheus").decode()
        # The node would close it before the next reading.
        self.connections.open.close()
        return sum(map(float, re.findall(rf"^laneway_(?:{pattern}) (\S+)", text, re.MULTILINE)))

    def usage(self, quiet_seconds: int) -> dict[str, float]:
        """Waits until the account has stopped falling."""
        lowest, since = self.metric(ACCOUNT), time.monotonic()
        while time.monotonic() - since < quiet_seconds:
            time.sleep(1)
            if (account := self.metric(ACCOUNT)) < lowest:
                lowest, since = account, time.monotonic()
        return {
            "account": self.metric(ACCOUNT),
            "resident": self.metric("memory_resident_bytes"),
            "disk beside the log": self.metric("backlog_bytes|checkpoint_bytes|dedup_bytes"),
            "live in backlog files": self.metric("backlog_live_bytes"),
            "written to the log": self.metric(r"partition_bytes_total\S+"),
        }


@contextmanager
def start(binary: str, port: int) -> Iterator[Node]:
    with tempfile.TemporaryDirectory(dir=os.getcwd()) as folder:
        Path(folder, "cluster.toml").write_text(f"partitions = 4\nreplicas = 1\n{LIMITS}")
        config = Path(folder, "node.toml")
        config.write_text(
            f'node = 1\nlisten = "127.0.0.1:{port}"\ndata_dir = "data"\nlog_level = "error"\n{STORAGE}'
        )
        with subprocess.Popen([binary, "serve", "--config", config], cwd=folder) as process:
            try:
                node = Node(port, threading.local())
                while process.poll() is None:
                    with suppress(OSError):
                        node.call("GET", "/readyz")
                        break
                    time.sleep(0.2)
                yield node
            finally:
                process.kill()


def finish_workflows(node: Node, queues: list[str], batch: int) -> None:
    """Each client has its own queues, so it finishes exactly the jobs that it has sent."""
    job = {"body": "{}", "attributes": {"job": "task"}}
    chosen = [queues[(batch * BATCH + at) % len(queues)] for at in range(BATCH)]
    for queue in chosen:
        jobs = [job | {"queue": queue}]
        steps = [
            {"name": "parts", "jobs": jobs * (JOBS - 1)},
            {"name": "join", "after": ["parts"], "jobs": jobs},
        ]
        node.post("/v1/workflows", {"steps": steps})
    left = {queue: JOBS * chosen.count(queue) for queue in chosen}
    while left:
        for queue in list(left):
            messages = node.post(f"/v1/queues/{queue}/receive", {"maxMessages": 100, "waitTime": 5})[
                "messages"
            ]
            if messages:
                receipts = [{"receipt": message["receipt"], "result": 1} for message in messages]
                node.post(f"/v1/queues/{queue}/ack", {"receipts": receipts})
            left[queue] -= len(messages)
            if left[queue] <= 0:
                del left[queue]


def store_results(node: Node) -> None:
    def put(task: str) -> object:
        meta = {"status": "SUCCESS", "result": 1, "traceback": None, "children": [], "task_id": task}
        text = json.dumps(meta | {"date_done": "2027-01-01T00:00:00.000000+00:00"})
        value = {"text": text, "task": "tasks.add", "state": "SUCCESS", "number": 1}
        return {
            "op": "put",
            "ns": "celery",
            "key": f"celery-task-meta-{task}",
            "value": value,
            "ttlSeconds": 86_400,
        }

    node.post("/api/v1/kv", {"operations": [put(str(uuid.uuid4())) for _ in range(BATCH)]})


def measure(
    node: Node, item: str, per_batch: int, options: argparse.Namespace, run: Callable[[int, int], None]
) -> float:
    """Calls `run` with a client and a batch. Returns the account's growth for each item of the second half."""
    batches: int = max(1, options.count // BATCH // 2)
    usages = [node.usage(2)]

    def work(client: int) -> None:
        for batch in range(client, batches, CLIENTS):
            run(client, batch)

    for _ in range(2):
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(work, range(CLIENTS)))
        usages.append(node.usage(options.quiet))
    (empty, half, full), items = usages, batches * per_batch
    print(f"bytes for each of {2 * items:,} {item}: in the second half; in total")
    for name in full:
        print(
            f"  {name}: {(full[name] - half[name]) / items:,.1f}; {(full[name] - empty[name]) / items / 2:,.1f}",
            flush=True,
        )
    return (full["account"] - half["account"]) / items


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("count", type=int, nargs="?", default=200_000, help="workflows, and results")
    parser.add_argument("--only", choices=["workflows", "celery"])
    parser.add_argument("--queues", type=int, default=CLIENTS, help=f"at least {CLIENTS}")
    parser.add_argument(
        "--quiet", type=int, default=40, help="seconds without a fall of the account before a reading"
    )
    parser.add_argument("--port", type=int, default=int(os.environ.get("LW_PORT", "6632")))
    options, job_bytes = parser.parse_args(), 0.0
    if options.only != "celery":
        with start(options.binary, options.port) as node:
            queues = [f"q{number}" for number in range(max(options.queues, CLIENTS))]
            for name in queues:
                node.post("/v1/queues", {"name": name})
            job_bytes = measure(
                node,
                "finished jobs of workflows",
                JOBS * BATCH,
                options,
                lambda client, batch: finish_workflows(node, queues[client::CLIENTS], batch),
            )
    if options.only != "workflows":
        with start(options.binary, options.port) as node:
            measure(node, "results of Celery", BATCH, options, lambda *_: store_results(node))
    if job_bytes > JOB_BYTES_MAX:
        sys.exit(f"the account keeps more than {JOB_BYTES_MAX} bytes for a finished job of a workflow")


if __name__ == "__main__":
    main()
