"""Jobs emit values to their followers, over plain HTTP: `benchmark.py BINARY [--nodes 3]`.

It starts its own broker, and prints the lag from an emit to its event, the broker's memory over
time, and the commits that a memo takes. Like a library, a worker puts the waiting values of its
jobs into shared requests, and has one request in flight for each job.
"""

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

JOBS_PER_WORKER = 25
MEMOS = 100
QUEUE = "/v1/queues/agents"
SAMPLES = 6


class Connection:
    """One HTTP/1.1 connection. A library would take more time than the broker does."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def open(cls, port: int) -> "Connection":
        return cls(*await asyncio.open_connection("127.0.0.1", port))

    async def start(self, line: str, body: Any = None) -> bytes:
        text = b"" if body is None else json.dumps(body).encode()
        head = (
            f"{line} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {len(text)}\r\n\r\n"
        )
        self.writer.write(head.encode() + text)
        response = await self.reader.readuntil(b"\r\n\r\n")
        if not response.startswith(b"HTTP/1.1 2"):
            raise ConnectionError(
                f"{line}: {response!r} {await self.reader.read(500)!r}"
            )
        return response

    async def text(self, line: str, body: Any = None) -> bytes:
        head = await self.start(line, body)
        length = head.lower().split(b"content-length:")[1].split()[0]
        return await self.reader.readexactly(int(length))

    async def call(self, line: str, body: Any = None) -> Any:
        return json.loads(await self.text(line, body))

    async def settle(self, route: str, items: list[dict[str, Any]]) -> None:
        response = await self.call(f"POST {QUEUE}/{route}", {"receipts": items})
        if not all(result["ok"] for result in response["results"]):
            raise RuntimeError(f"{route}: {response}")

    async def events(self) -> AsyncIterator[Any]:
        """Reads a started stream. The broker ends each chunk with an event."""
        while size := int(await self.reader.readline(), 16):
            for line in (await self.reader.readexactly(size + 2)).split(b"\n"):
                if line.startswith(b"data: "):
                    yield json.loads(line[6:])


@dataclass
class Job:
    id: str
    receipt: str
    first_emit: float = 0.0
    stored: int = 0
    lags: list[float] = field(default_factory=list)


async def start_job(node: Connection) -> Job:
    await node.call(f"POST {QUEUE}/jobs", {"name": "answer"})
    response = await node.call(
        f"POST {QUEUE}/receive", {"waitTime": 20, "visibilityTimeout": 7200}
    )
    message = response["messages"][0]
    return Job(message["job"]["id"], message["receipt"])


async def work(port: int, jobs: list[Job], args: argparse.Namespace) -> None:
    """A value is emitted at its due time, so a late worker adds to the lag."""
    node, count = await Connection.open(port), args.rate * args.seconds
    while open_jobs := [job for job in jobs if job.stored < count]:
        now, items = time.monotonic(), []
        for job in open_jobs:
            due = min(
                count, job.stored + 1_000, int((now - job.first_emit) * args.rate + 1)
            )
            output = [
                {"value": [at, "x" * args.bytes]} for at in range(job.stored, due)
            ]
            if output:
                items.append(
                    {"receipt": job.receipt, "at": job.stored, "output": output}
                )
                job.stored = due
        if items:
            await node.settle("append", items)
        else:
            await asyncio.sleep(
                min(j.first_emit + j.stored / args.rate for j in open_jobs) - now
            )
    await node.settle("ack", [{"receipt": job.receipt} for job in jobs])


async def follow(stream: Connection, job: Job, args: argparse.Namespace) -> None:
    async for event in stream.events():
        if event["kind"] == "output":
            at = event["value"][0]
            if at != len(job.lags):
                raise RuntimeError(
                    f"job {job.id} gave value {at} in place of {len(job.lags)}"
                )
            job.lags.append(time.monotonic() - job.first_emit - at / args.rate)
    if len(job.lags) != args.rate * args.seconds:
        raise RuntimeError(
            f"the stream of job {job.id} ended after {len(job.lags)} values"
        )


async def watch_memory(port: int, pid: int, jobs: list[Job], seconds: int) -> None:
    print("second      values  resident MiB  account KiB  of which stored")
    for sample in range(SAMPLES + 1):
        await asyncio.sleep(
            jobs[0].first_emit + seconds * sample / SAMPLES - time.monotonic()
        )
        node = await Connection.open(port)
        lines = (await node.text("GET /metrics/prometheus")).decode().splitlines()
        node.writer.close()
        kinds = [line for line in lines if line.startswith("laneway_memory_bytes{")]
        account = sum(float(line.split()[-1]) for line in kinds) / 1024
        stored = (
            sum(float(line.split()[-1]) for line in kinds if "partitions" in line)
            / 1024
        )
        resident = int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf(
            "SC_PAGESIZE"
        )
        values = sum(job.stored for job in jobs)
        second = seconds * sample / SAMPLES
        print(
            f"{second:6.0f} {values:11} {resident / 2**20:13.1f} {account:12.0f} {stored:16.0f}"
        )


async def commits(node: Connection) -> int:
    digests = await node.call("GET /admin/v1/digest")
    return sum(int(group["applied_index"]) for group in digests["groups"])


async def measure(ports: list[int], pid: int, args: argparse.Namespace) -> None:
    for _ in range(600):
        try:
            node = await Connection.open(ports[0])
            await node.text("GET /readyz")
            break
        except OSError:
            await asyncio.sleep(0.1)
    else:
        raise RuntimeError("the broker did not start")
    job = await start_job(node)
    before = await commits(node)
    for at in range(MEMOS):
        memos = [{"key": str(at), "value": at}]
        await node.settle(
            "append", [{"receipt": job.receipt, "at": at, "memos": memos}]
        )
    print(f"commits for a memo: {(await commits(node) - before) / MEMOS:.2f}")

    jobs = [await start_job(node) for _ in range(args.jobs)]
    tasks = []
    for index, job in enumerate(jobs):
        stream = await Connection.open(ports[index % len(ports)])
        await stream.start(f"GET /v1/jobs/{job.id}/events")
        tasks.append(follow(stream, job, args))
    begin = time.monotonic() + 0.5
    for index, job in enumerate(jobs):
        job.first_emit = begin + index / len(jobs) / args.rate
    workers = -(-len(jobs) // JOBS_PER_WORKER)
    tasks += [
        work(ports[at % len(ports)], jobs[at::workers], args) for at in range(workers)
    ]
    await asyncio.gather(watch_memory(ports[0], pid, jobs, args.seconds), *tasks)
    lags = [lag * 1000 for job in jobs for lag in job.lags]
    median, p99 = statistics.median(lags), statistics.quantiles(lags, n=100)[-1]
    print(f"lag of {len(lags)} values: median {median:.1f} ms, p99 {p99:.1f} ms")


def start_node(
    binary: str, folder: Path, ports: list[int], at: int
) -> subprocess.Popen[bytes]:
    peers = ",".join(
        f"{number}=127.0.0.1:{port + 1}" for number, port in enumerate(ports, 1)
    )
    flags = f"--node {at + 1} --nodes {peers} --listen 127.0.0.1:{ports[at]}".split()
    command = [binary, "serve", *flags, "--data-dir", str(folder / str(at))]
    return subprocess.Popen(command, env={**os.environ, "LANEWAY_LOG": "error"})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=200)
    parser.add_argument(
        "--rate", type=int, default=50, help="values a second for each job"
    )
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument(
        "--bytes", type=int, default=16, help="of the text in each value"
    )
    parser.add_argument(
        "--port", type=int, default=26600, help="the first of two for each node"
    )
    args = parser.parse_args()
    ports = [args.port + 2 * at for at in range(args.nodes)]
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        brokers = [
            start_node(args.binary, Path(folder), ports, at) for at in range(args.nodes)
        ]
        try:
            asyncio.run(measure(ports, brokers[0].pid, args))
        finally:
            for broker in brokers:
                broker.kill()
                broker.wait()


if __name__ == "__main__":
    main()
