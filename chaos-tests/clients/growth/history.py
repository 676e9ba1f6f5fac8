"""Checks that one node serves a long history of finished jobs from its disk.

It finishes COUNT jobs, and then measures their memory, a restart, reads by id, listings and
repeated chosen ids. It does so again with the index files deleted, after a split and after a
restore. At last it moves the clock past the jobs' `keep`, and waits for the disk to be freed.
It needs Linux, and fails if a figure misses its target.
"""

import argparse
import contextlib
import http.client
import json
import os
import random
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

BATCH = 100
SENDERS = 4
# Every tenth batch has chosen ids. These batches have a name or a tenant of their own.
RARE_NAME_BATCH, RARE_TENANT_BATCH = 1, 2
SAMPLES = 200
# The rows of packs and the last receipts take about this much, however few jobs there are.
SMALL_HISTORY = 1_000_000


class Node:
    """One node in a folder, and a connection for each call."""

    def __init__(self, binary: Path, folder: Path, port: int, memory: str) -> None:
        self.binary, self.folder, self.port = binary, folder, port
        self.data = folder / "data"
        self.process: subprocess.Popen[bytes] | None = None
        # Under this name, `laneway dev` can open the data and move its clock.
        (folder / "cluster.toml").write_text('name = "dev"\n')
        (folder / "node.toml").write_text(
            f'listen = "127.0.0.1:{port}"\ndata_dir = "data"\nlog_level = "error"\n'
            f'process_bytes_max = "{memory}"\n'
        )

    def start(self, *command: str) -> float:
        """Returns the seconds until it is ready."""
        began = time.monotonic()
        arguments = command or ("serve", "--config", "node.toml")
        environment = os.environ | {"LANEWAY_LOG": "error"}
        self.process = process = subprocess.Popen(
            [self.binary, *arguments], cwd=self.folder, env=environment, stdout=subprocess.DEVNULL
        )

        def is_ready() -> bool:
            if process.poll() is not None:
                sys.exit("the node has exited")
            with contextlib.suppress(OSError):
                return self.request("GET", "/readyz")[0] == 200
            return False

        if not wait_until(is_ready, 600, 0.02):
            sys.exit("the node did not start")
        return time.monotonic() - began

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def run(self, *arguments: str) -> None:
        subprocess.run([self.binary, *arguments], cwd=self.folder, check=True, stdout=subprocess.DEVNULL)

    def ctl(self, *arguments: str) -> None:
        self.run("ctl", "--url", f"http://127.0.0.1:{self.port}", "--yes", "--timeout", "1800", *arguments)

    def request(self, method: str, path: str, body: object = None) -> tuple[int, bytes]:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=120)) as link:
            text = None if body is None else json.dumps(body)
            link.request(method, path, text, {"content-type": "application/json"})
            response = link.getresponse()
            return response.status, response.read()

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Waits for up to a minute while the node is full or has no leader."""
        for _ in range(600):
            status, text = self.request(method, path, body)
            if status not in (429, 503):
                break
            time.sleep(0.1)
        if status >= 300:
            raise RuntimeError(f"{method} {path}: {status} {text.decode()}")
        return json.loads(text)

    def metric(self, name: str) -> float:
        page = self.request("GET", "/metrics/prometheus")[1].decode()
        return sum(map(float, re.findall(rf"^laneway_{re.escape(name)} (\S+)", page, re.MULTILINE)))

    def stored_bytes(self) -> float:
        return self.metric('memory_bytes{kind="partitions"}')

    def peak_mib(self) -> float:
        assert self.process
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) / 1024

    def file_bytes(self, pattern: str) -> int:
        total = 0
        for path in self.data.rglob(pattern):
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_size
        return total


def wait_until(condition: Callable[[], bool], seconds: float, pause: float = 1) -> bool:
    deadline = time.monotonic() + seconds
    while not (is_met := condition()) and time.monotonic() < deadline:
        time.sleep(pause)
    return is_met


def job(batch: int, at: int) -> dict[str, Any]:
    name = "rare" if batch == RARE_NAME_BATCH else "task"
    message: dict[str, Any] = {"body": "{}", "attributes": {"job": name}, "keep": "1d"}
    if batch == RARE_TENANT_BATCH:
        message["groupId"] = "rare"
    if batch % 10 == 0:
        message["jobId"] = str(uuid.UUID(int=1 << 100 | batch * BATCH + at))
    return message


class History:
    def __init__(self, node: Node, count: int, queues: int, lists: dict[str, list[Any]]) -> None:
        self.lists = lists
        self.node, self.batches, self.queues = node, count // BATCH, queues
        self.count = self.batches * BATCH
        self.ids: list[str] = []
        self.missed = 0

    def report(self, text: str, value: float, most: float | None = None) -> None:
        is_missed = most is not None and value > most
        target = "" if most is None else f" (at most {most:g})"
        print(f"{text}{target}: {value:,.1f}{', missed' if is_missed else ''}", flush=True)
        self.missed += is_missed

    def queue(self, batch: int) -> str:
        return f"/v1/queues/q{batch % self.queues}"

    def finish_batch(self, batch: int) -> None:
        queue, jobs = self.queue(batch), [job(batch, at) for at in range(BATCH)]
        sent = self.node.call("POST", queue + "/messages", {"messages": jobs})["messages"]
        if batch % max(1, self.batches // SAMPLES) == 0 or batch < 10:
            self.ids.append(random.choice(sent)["jobId"])
        left = BATCH
        while left:
            got = self.node.call("POST", queue + "/receive", {"maxMessages": left, "waitTime": 10})
            self.append(queue, got["messages"])
            receipts = [{"receipt": message["receipt"], "result": 1} for message in got["messages"]]
            if receipts:
                self.node.call("POST", queue + "/ack", {"receipts": receipts})
            left -= len(receipts)

    def append(self, queue: str, messages: list[Any]) -> None:
        for name, entries in self.lists.items():
            for at, entry in enumerate(entries if messages else []):
                items = [{"receipt": it["receipt"], "at": at, name: [entry]} for it in messages]
                results = self.node.call("POST", queue + "/append", {"receipts": items})["results"]
                assert all(result["ok"] for result in results), results

    def fill(self) -> None:
        def finish_share(first: int) -> None:
            for batch in range(first, self.batches, SENDERS):
                self.finish_batch(batch)

        began = time.monotonic()
        with ThreadPoolExecutor(SENDERS) as pool:
            list(pool.map(finish_share, range(SENDERS)))
        self.report("jobs finished in a second", self.count / (time.monotonic() - began))

    def check_memory(self, idle: float) -> None:
        """The last records wait 30 seconds for their pack, and the last packs as long for their merge."""

        def each() -> float:
            return (self.node.stored_bytes() - idle) / self.count

        most = 7 if any(self.lists.values()) else 4
        wait_until(lambda: each() <= 4, 70)
        self.report("bytes of memory for a job", each(), most if self.count >= SMALL_HISTORY else None)

    def list_page(self, query: str) -> float:
        """Returns the milliseconds until it has a hundred jobs."""
        began, found, cursor = time.monotonic(), 0, ""
        while found < BATCH:
            page = self.node.call("GET", f"/v1/jobs?limit={BATCH}&{query}{cursor}")
            found += len(page["jobs"])
            assert found >= BATCH or page["nextCursor"], f"{query} has only {found} jobs"
            cursor = f"&cursor={page['nextCursor']}"
        return 1000 * (time.monotonic() - began)

    def read_times(self) -> Iterator[float]:
        for job_id in self.ids:
            began = time.monotonic()
            record = self.node.call("GET", f"/v1/jobs/{job_id}")
            yield 1000 * (time.monotonic() - began)
            assert (record["state"], record["result"]) == ("succeeded", 1), record

    def repeats(self) -> list[bool]:
        """Whether each of some chosen ids is a duplicate."""
        batches = range(0, self.batches, 10 * max(1, self.batches // 500))
        sends = ((self.queue(batch) + "/messages", {"messages": [job(batch, 7)]}) for batch in batches)
        return [self.node.call("POST", *send)["messages"][0]["duplicate"] for send in sends]

    def check(self, when: str) -> None:
        times = list(self.read_times())
        self.report(f"{when}: median ms to read a job", statistics.median(times), 5)
        self.report(f"{when}: ms for the slowest of {len(times)} reads", max(times))
        for query in ("", "name=task", "name=rare", "groupId=rare"):
            self.report(f"{when}: ms to list a page of {query or 'all'}", self.list_page(query))
        self.report(f"{when}: chosen ids that were taken again", self.repeats().count(False), 0)
        self.report(f"{when}: peak resident MiB", self.node.peak_mib())

    def restart(self, when: str) -> None:
        self.report(f"{when}: seconds to start", self.node.start(), 10)
        self.check(when)

    def check_expiry(self) -> None:
        node = self.node
        node.start("dev", "--data", "data", "--listen", f"127.0.0.1:{node.port}")
        before = node.file_bytes("*.backlog")
        self.report("MiB of backlog files before keep ends", before / 2**20)
        node.ctl("dev", "advance", "25h")
        began = time.monotonic()
        wait_until(lambda: node.file_bytes("*.backlog") <= before / 100, 300)
        self.report("seconds until they are deleted", time.monotonic() - began)
        self.report("percent of them that is left", 100 * node.file_bytes("*.backlog") / max(before, 1), 1)
        readable = [node.request("GET", f"/v1/jobs/{job_id}")[0] != 404 for job_id in self.ids]
        self.report("expired jobs that can be read", sum(readable), 0)
        self.report("expired ids that are refused", sum(self.repeats()), 0)


def run(node: Node, history: History, old: Path | None) -> None:
    binary, node.binary = node.binary, old or node.binary
    node.start()
    for number in range(history.queues):
        node.call("POST", "/v1/queues", {"name": f"q{number}", "fairGroups": True})
    # A partition learns of a queue when it is first asked about it.
    node.call("GET", "/v1/queues")
    time.sleep(2)
    idle = node.stored_bytes()
    history.fill()
    if old:
        history.report("bytes of memory for a job before the upgrade", (node.stored_bytes() - idle) / history.count)
        node.kill()
        node.binary = binary
        node.start()
        node.ctl("cluster", "finalize")
    history.check_memory(idle)
    history.check("at first")
    node.kill()
    history.restart("after a kill")

    node.kill()
    indexes = list(node.data.rglob("*.index"))
    history.report("index files to delete", len(indexes))
    for path in indexes:
        path.unlink()
    history.restart("without the index")

    node.ctl("cluster", "grow", "--partitions", "6")
    node.kill()
    history.restart("after a split")

    node.ctl("backup", "create", "backup")
    node.kill()
    history.report("bytes in a backup for a job", (node.folder / "backup").stat().st_size / history.count)
    shutil.rmtree(node.data)
    node.run("restore", "backup", "--config", "node.toml")
    (node.folder / "backup").unlink()
    history.restart("after a restore")
    node.kill()
    history.check_expiry()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("binary", type=Path, help="the broker")
    add("count", type=int, help="the jobs to finish, at least 1000")
    add("--queues", type=int, default=1, help="spread the jobs over so many queues")
    add("--memos", type=int, default=0, help="each job stores so many memos of 20 characters")
    add("--outputs", type=int, default=0, help="each job emits so many values of 20 characters")
    add("--memory", default="512MiB", help="the node's process_bytes_max")
    add("--old", type=Path, metavar="BINARY", help="finish the jobs on this earlier release, and then upgrade")
    add("--port", type=int, default=6632)
    add("--dir", type=Path, default=Path.cwd(), help="where to keep the data meanwhile")
    options = parser.parse_args()
    if options.count < 10 * BATCH or options.queues < 1:
        parser.error("give at least 1000 jobs and one queue")
    with tempfile.TemporaryDirectory(dir=options.dir) as folder:
        node = Node(options.binary.absolute(), Path(folder).absolute(), options.port, options.memory)
        lists = {
            "memos": [{"key": f"call-{at}", "value": "x" * 20} for at in range(options.memos)],
            "output": [{"value": "x" * 20}] * options.outputs,
        }
        history = History(node, options.count, options.queues, lists)
        try:
            run(node, history, options.old and options.old.absolute())
        finally:
            node.kill()
    print(f"{history.missed} figures miss their targets")
    sys.exit(history.missed > 0)


if __name__ == "__main__":
    main()
