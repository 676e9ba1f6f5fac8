"""Compares SQS (JSON) with /v1 on the same work: send, receive and delete 256-byte messages in batches of 10.

Usage: python3 compare_rates.py PATH_TO_LANEWAY [SECONDS_PER_RUN]. Starts three nodes of its own, and alternates the two APIs.
Requests are written by hand, because an SDK would use more CPU than the cluster.
"""

import asyncio
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

CONNECTIONS = 24
PAIRS = 6
BATCH = 10
BODY = "x" * 256
V1_SEND = json.dumps({"messages": [{"body": BODY}] * BATCH})
SQS_SEND = json.dumps({"QueueUrl": "q", "Entries": [{"Id": str(index), "MessageBody": BODY} for index in range(BATCH)]})


@dataclass
class Connection:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def post(self, path: str, body: str, headers: str = "") -> str:
        self.writer.write(f"POST {path} HTTP/1.1\r\nhost: localhost\r\n{headers}content-length: {len(body)}\r\n\r\n{body}".encode())
        head = await self.reader.readuntil(b"\r\n\r\n")
        text = (await self.reader.readexactly(int(re.findall(rb"content-length: (\d+)", head)[0]))).decode()
        assert head.startswith(b"HTTP/1.1 20") and '"error"' not in text and '"Failed"' not in text, text
        return text

    async def action(self, name: str, body: str) -> str:
        return await self.post("/", body, f"x-amz-target: AmazonSQS.{name}\r\n")


async def v1(connection: Connection) -> int:
    await connection.post("/v1/queues/q/messages", V1_SEND)
    received = await connection.post("/v1/queues/q/receive", f'{{"maxMessages":{BATCH}}}')
    if receipts := re.findall(r'"receipt":("\w+")', received):
        await connection.post("/v1/queues/q/ack", f'{{"receipts":[{",".join(receipts)}]}}')
    return len(receipts)


async def sqs(connection: Connection) -> int:
    await connection.action("SendMessageBatch", SQS_SEND)
    received = await connection.action("ReceiveMessage", f'{{"QueueUrl":"q","MaxNumberOfMessages":{BATCH}}}')
    if handles := re.findall(r'"ReceiptHandle":"\w+"', received):
        entries = ",".join(f'{{"Id":"{index}",{handle}}}' for index, handle in enumerate(handles))
        await connection.action("DeleteMessageBatch", f'{{"QueueUrl":"q","Entries":[{entries}]}}')
    return len(handles)


async def rate(cycle: Callable[[Connection], Awaitable[int]], connections: list[Connection], seconds: float) -> float:
    started = time.monotonic()

    async def work(connection: Connection) -> int:
        count = 0
        while time.monotonic() < started + seconds:
            count += await cycle(connection)
        return count

    return sum(await asyncio.gather(*map(work, connections))) / (time.monotonic() - started)


async def compare(ports: list[int], seconds: float) -> None:
    connections = [Connection(*await asyncio.open_connection("127.0.0.1", ports[index % len(ports)])) for index in range(CONNECTIONS)]
    await connections[0].action("CreateQueue", '{"QueueName":"q"}')
    await rate(v1, connections, seconds)  # Warm-up.
    ratios = []
    for pair in range(PAIRS):
        rates = {cycle: await rate(cycle, connections, seconds) for cycle in ([v1, sqs] if pair % 2 else [sqs, v1])}
        ratios.append(rates[sqs] / rates[v1])
        print(f"/v1 {rates[v1]:.0f} messages/s, SQS {rates[sqs]:.0f} messages/s: {ratios[-1]:.0%}")
    print(f"median: SQS has {statistics.median(ratios):.0%} of the /v1 rate")


def wait_until_ready(port: int) -> None:
    for _ in range(600):
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz").close()
            return
        except OSError:
            time.sleep(0.1)
    raise TimeoutError(f"the node on port {port} is not ready")


def main(binary: str, seconds: str = "3") -> None:
    with tempfile.TemporaryDirectory() as data:
        command = [binary, "dev", "--nodes", "3", "--listen", "127.0.0.1:0", "--data", f"{data}/nodes"]
        cluster = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        try:
            assert cluster.stdout
            announced = (int(port) for line in cluster.stdout for port in re.findall(r"^node \d: http://127.0.0.1:(\d+)", line))
            ports = [next(announced) for _ in range(3)]
            for port in ports:
                wait_until_ready(port)
            asyncio.run(compare(ports, float(seconds)))
        finally:
            cluster.terminate()
            cluster.communicate()


main(*sys.argv[1:])
