"""A soak of three small nodes: `soak.py BINARY [--minutes 60]`. It needs Linux.

Jobs are sent one by one. Each stores two memos, emits output and returns a result, and every
tenth has a follower. A node is killed after one third of the time, and another after two thirds.
The run fails if a confirmed job is lost, a follower gets wrong output, a node refuses work or
exceeds its size, or memory or disk still grow at the end.
"""

import argparse
import asyncio
import json
import os
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from benchmark import QUEUE, Connection

NODES = 3
SENDERS = 20
WORKERS = 6
FOLLOWERS = 12
FOLLOWED_SHARE = 10
OUTPUTS = 4
MEMOS = 2
SAMPLES = 60
DOWN_SECONDS = 10
# The last sixth of the samples may be this much above the sixth before the second kill.
GROWTH_MAX = 1.15


@dataclass
class Ledger:
    sent: int = 0
    finished: int = 0
    followed: int = 0
    # Numbers that only one side has seen so far. A send may be confirmed after its job's ack.
    unfinished: dict[int, str] = field(default_factory=dict)
    unconfirmed: set[int] = field(default_factory=set)
    errors: Counter[str] = field(default_factory=Counter)


class Node:
    def __init__(self, args: argparse.Namespace, folder: Path, at: int) -> None:
        ports = [args.port + 2 * index for index in range(NODES)]
        peers = ",".join(f"{n}=127.0.0.1:{port + 1}" for n, port in enumerate(ports, 1))
        self.port, self.data, self.peak_mib = ports[at], folder / str(at), 0.0
        flags = f"--node {at + 1} --nodes {peers} --listen 127.0.0.1:{self.port}"
        self.command = [args.binary, "serve", *flags.split()]
        self.command += ["--process-bytes-max", f"{args.mib}MiB"]
        self.command += ["--data-dir", str(self.data)]
        self.start()

    def start(self) -> None:
        environment = {"LANEWAY_LOG": "error", **os.environ}
        self.process = subprocess.Popen(self.command, env=environment)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def memory_mib(self) -> float:
        """The memory that the system cannot reclaim, which leaves out the pages of the binary."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        [kib] = re.findall(r"^RssAnon:\s+(\d+)", status, re.MULTILINE)
        self.peak_mib = max(self.peak_mib, int(kib) / 1024)
        return int(kib) / 1024

    def disk_mib(self) -> float:
        blocks = 0
        for path in self.data.rglob("*"):
            with suppress(FileNotFoundError):
                blocks += path.stat().st_blocks
        return blocks / 2048


def output_of(number: int) -> list[str]:
    return [f"{number}.{at} {'x' * 200}" for at in range(OUTPUTS)]


async def read_events(node: Node, job_id: str) -> tuple[list[str], Any]:
    """Returns the output of the job's last run, and its result."""
    values: list[str] = []
    stream = await Connection.open(node.port)
    # A stream that was cut has no length for its next chunk.
    with closing(stream.writer), suppress(ValueError):
        await stream.start(f"GET /v1/jobs/{job_id}/events")
        async for event in stream.events():
            if event["kind"] == "start":
                values.clear()
            elif event["kind"] == "output":
                values.append(event["value"])
            elif event["kind"] == "end":
                return values, event["result"]
    raise EOFError


class Load:
    def __init__(self, args: argparse.Namespace, nodes: list[Node]) -> None:
        self.args, self.nodes, self.ledger = args, nodes, Ledger()
        self.to_follow: asyncio.Queue[tuple[int, str]] = asyncio.Queue()
        self.started, self.numbers = time.monotonic(), 0

    async def repeat(self, step: Callable[[Connection], Awaitable[None]]) -> None:
        """Runs `step` for ever, and moves to some node after each failure."""
        while True:
            node = None
            try:
                node = await Connection.open(random.choice(self.nodes).port)
                while True:
                    await asyncio.wait_for(step(node), 30)
            except (OSError, EOFError, asyncio.TimeoutError) as error:
                status = re.search(r"HTTP/1.1 (\d+)", str(error))
                self.ledger.errors[status[1] if status else "connection"] += 1
                await asyncio.sleep(0.1)
            finally:
                if node:
                    node.writer.close()

    async def send(self, node: Connection) -> None:
        number, ledger = self.numbers, self.ledger
        self.numbers += 1
        await asyncio.sleep(self.started + number / self.args.rate - time.monotonic())
        job = {
            "name": "answer",
            "arguments": {"number": number},
            "keep": self.args.keep,
        }
        job_id = (await node.call(f"POST {QUEUE}/jobs", job))["id"]
        ledger.sent += 1
        if number in ledger.unconfirmed:
            ledger.unconfirmed.remove(number)
        else:
            ledger.unfinished[number] = job_id
        if number % FOLLOWED_SHARE == 0:
            self.to_follow.put_nowait((number, job_id))

    async def work(self, node: Connection) -> None:
        request = {"maxMessages": 20, "waitTime": 5, "visibilityTimeout": 10}
        messages = (await node.call(f"POST {QUEUE}/receive", request))["messages"]
        runs = [(it, json.loads(it["body"])["number"]) for it in messages]
        for memo in range(MEMOS):
            items = [item for run in runs for item in appends(*run, memo)]
            if items:
                response = await node.call(f"POST {QUEUE}/append", {"receipts": items})
                if not self.are_ok(response["results"]):
                    return
        if runs:
            acks = [{"receipt": it["receipt"], "result": number} for it, number in runs]
            response = await node.call(f"POST {QUEUE}/ack", {"receipts": acks})
            self.are_ok(response["results"])
            for (_, number), result in zip(runs, response["results"], strict=True):
                self.ledger.finished += result["ok"]
                if result["ok"] and not self.ledger.unfinished.pop(number, None):
                    self.ledger.unconfirmed.add(number)

    def are_ok(self, results: list[Any]) -> bool:
        codes = [it["error"]["code"] for it in results if not it["ok"]]
        self.ledger.errors.update(codes)
        return not codes

    async def follow(self, _: Connection) -> None:
        number, job_id = await self.to_follow.get()
        try:
            outcome = await read_events(random.choice(self.nodes), job_id)
        except BaseException:
            self.to_follow.put_nowait((number, job_id))
            raise
        if outcome != (output_of(number), number):
            raise RuntimeError(f"job {job_id} gave {outcome}")
        self.ledger.followed += 1

    async def check_unfinished(self, node: Connection) -> None:
        """The response to an ack can be lost in a kill, so ask the broker about those jobs."""
        for number, job_id in list(self.ledger.unfinished.items()):
            if number < self.numbers - 15 * self.args.rate:
                job = await node.call(f"GET /v1/jobs/{job_id}")
                if job["state"] == "succeeded":
                    self.ledger.unfinished.pop(number, None)
        await asyncio.sleep(2)


def appends(message: Any, number: int, memo: int) -> list[dict[str, Any]]:
    """A part of the output, and the memo that follows it unless an earlier run stored that."""
    job, count = message["job"], OUTPUTS // MEMOS
    output = [{"value": it} for it in output_of(number)[memo * count :][:count]]
    items = [{"at": job.get("outputs", 0) + memo * count, "output": output}]
    if memo >= job.get("memos", 0):
        items.append({"at": memo, "memos": [{"key": str(memo), "value": "y" * 100}]})
    return [{"receipt": message["receipt"], **item} for item in items]


async def stored_mib(node: Node) -> float:
    connection = await Connection.open(node.port)
    text = (await connection.text("GET /metrics/prometheus")).decode()
    connection.writer.close()
    pattern = r'^laneway_memory_bytes\{.*"partitions".*\} (\S+)'
    return sum(map(float, re.findall(pattern, text, re.MULTILINE))) / 2**20


async def watch(load: Load) -> list[tuple[float, float]]:
    """Kills the nodes on time. Returns the largest memory and disk of a node at each sample."""
    nodes, ledger, samples = load.nodes, load.ledger, []
    print("minute  finished  followed  memory MiB    stored MiB      disk MiB  errors")
    for sample in range(1, SAMPLES + 1):
        end = load.started + 60 * load.args.minutes * sample / SAMPLES
        while True:
            memory = [node.memory_mib() for node in nodes]
            if time.monotonic() >= end:
                break
            await asyncio.sleep(0.2)
        disk = [node.disk_mib() for node in nodes]
        columns = [" ".join(f"{mib:3.0f}" for mib in memory)]
        with suppress(OSError):
            columns.append(" ".join([f"{await stored_mib(it):4.1f}" for it in nodes]))
        columns.append(" ".join(f"{mib:4.0f}" for mib in disk))
        minute = (time.monotonic() - load.started) / 60
        counts = f"{minute:6.1f} {ledger.finished:9} {ledger.followed:9}"
        print(counts, *columns, dict(ledger.errors), sep="  ", flush=True)
        samples.append((max(memory), max(disk)))
        if sample in (SAMPLES // 3, 2 * SAMPLES // 3):
            victim = nodes[sample * 3 // SAMPLES - 1]
            victim.kill()
            await asyncio.sleep(DOWN_SECONDS)
            victim.start()
    return samples


def faults(load: Load, samples: list[tuple[float, float]]) -> list[str]:
    ledger, args, sixth, found = load.ledger, load.args, SAMPLES // 6, []
    if ledger.unfinished:
        found.append(f"{len(ledger.unfinished)} confirmed jobs did not finish")
    if ledger.sent < 0.99 * args.rate * 60 * args.minutes:
        found.append(f"only {ledger.sent} jobs were sent")
    if ledger.followed < 0.99 * ledger.sent / FOLLOWED_SHARE:
        found.append(f"only {ledger.followed} jobs were followed to their end")
    refusals = ("429", "507", "limit_reached")
    found += [f"a node refused work with {it}" for it in refusals if ledger.errors[it]]
    if max(node.peak_mib for node in load.nodes) > args.mib:
        found.append("a node exceeded its size")
    for name, values in zip(("memory", "disk"), zip(*samples), strict=True):
        before = statistics.mean(values[3 * sixth : 4 * sixth])
        after = statistics.mean(values[-sixth:])
        print(
            f"{name}: {before:.0f} MiB before the second kill, {after:.0f} at the end"
        )
        if after > GROWTH_MAX * before:
            found.append(f"{name} still grows")
    return found


async def soak(args: argparse.Namespace, nodes: list[Node]) -> list[str]:
    for _ in range(600):
        with suppress(OSError):
            await (await Connection.open(nodes[0].port)).text("GET /readyz")
            break
        await asyncio.sleep(0.1)
    load = Load(args, nodes)
    async with asyncio.TaskGroup() as group:
        senders = [group.create_task(load.repeat(load.send)) for _ in range(SENDERS)]
        steps = [load.work] * WORKERS + [load.follow] * FOLLOWERS
        others = [
            group.create_task(load.repeat(step))
            for step in [*steps, load.check_unfinished]
        ]
        samples = await watch(load)
        for task in senders:
            task.cancel()
        deadline = time.monotonic() + 60
        while load.ledger.unfinished and time.monotonic() < deadline:
            await asyncio.sleep(0.1)
        for task in others:
            task.cancel()
    peaks = ", ".join(f"{node.peak_mib:.0f}" for node in nodes)
    print(f"sent {load.ledger.sent} jobs; the nodes' memory peaked at {peaks} MiB")
    return faults(load, samples)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--rate", type=int, default=200, help="jobs a second")
    parser.add_argument("--keep", type=int, default=120, help="seconds")
    parser.add_argument("--mib", type=int, default=128, help="the size of each node")
    parser.add_argument(
        "--port", type=int, default=26620, help="the first of two for each node"
    )
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        nodes = [Node(args, Path(folder), at) for at in range(NODES)]
        try:
            found = asyncio.run(soak(args, nodes))
        finally:
            for node in nodes:
                node.kill()
    sys.exit("; ".join(found) or None)


if __name__ == "__main__":
    main()
