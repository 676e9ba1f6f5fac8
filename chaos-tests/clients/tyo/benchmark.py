"""Measures tyo-mq delivery on three local nodes. Linux only.

Usage: python benchmark.py LANEWAY_BINARY [FIRST_PORT]    (needs the websocket-client package)
"""

import re
import resource
import select
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from tyo_socket import Socket, connect

BURST, IDLE_SOCKETS = 20_000, 10_000
A = int(sys.argv[2]) if len(sys.argv) > 2 else 17352
B, C = A + 1, A + 2


def subscription_delay(durable: bool) -> None:
    consumer, sources, delays = Socket(A), [Socket(port) for port in (A, B, C)], []
    for number in range(20):
        name, started = f"new-{durable:d}-{number}", time.monotonic()
        consumer.subscribe(name, name, durable=durable)
        inbox, missing = consumer.inbox(f"CONSUME-{name}-e"), {0, 1, 2}
        while missing:
            for node in missing:
                sources[node].emit("PRODUCE", {"from": name, "event": "e", "message": node})
            time.sleep(0.005)
            while not inbox.empty():
                missing.discard(inbox.get()["message"])
        delays.append(time.monotonic() - started)
    print(f"subscribe until delivery from all nodes, {durable=}: worst of 20 {max(delays):.3f} s (target 0.5)")


def retry_error() -> None:
    retry = {"max_attempts": 6, "delay": 0.1, "backoff": "exponential"}
    consumer, times = Socket(B).subscribe("retry", "retry", ack=True, ack_timeout=0.3, retry=retry), []
    Socket(A).produce("retry", 1)
    for _ in range(6):
        consumer.take("CONSUME-retry-e")
        times.append(time.monotonic())
    worst = max(abs(times[k + 1] - times[k] - 0.3 - 0.1 * 2**k) for k in range(5))
    print(f"retry off schedule: worst of 5 {worst:.3f} s (target 0.25)")


def burst(name: str, **options: Any) -> None:
    source, consumer = Socket(A), Socket(B).subscribe(name, name, **options)
    time.sleep(0.5)
    started = time.monotonic()
    for number in range(BURST):
        source.emit("PRODUCE", {"from": name, "event": "e", "message": number})
    for number in range(BURST):
        delivery = consumer.take(f"CONSUME-{name}-e")
        assert delivery["message"] == number, (number, delivery)
        if "msgId" in delivery:
            consumer.emit("ACK", {"msgId": delivery["msgId"]})
    print(f"{name} burst of {BURST}: whole and in order in {time.monotonic() - started:.2f} s")


def idle_memory(pid: str) -> None:
    def resident() -> int:
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()

    before, poller, sockets = resident(), select.epoll(), {}
    for number in range(IDLE_SOCKETS):
        socket = connect(C)
        socket.send(f'42["CONSUMER",{{"name":"idle-{number}"}}]')
        sockets[socket.fileno()] = socket
        poller.register(socket.fileno(), select.EPOLLIN)
        for descriptor, _ in poller.poll(0):
            assert sockets[descriptor].recv() == "2", "an idle socket was closed"
            sockets[descriptor].send("3")
    print(f"{IDLE_SOCKETS} idle sockets: {(resident() - before) / IDLE_SOCKETS / 1000:.1f} KB each (target 50)")


_, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
with tempfile.TemporaryDirectory() as data:
    flags = ["--nodes", "3", "--listen", "127.0.0.1:0", "--tyo-listen", f"127.0.0.1:{A}", "--data", data]
    with subprocess.Popen([sys.argv[1], "dev", *flags], stdout=subprocess.PIPE, text=True) as dev:
        try:
            assert dev.stdout
            pids = [re.findall(r"pid (\d+)", dev.stdout.readline())[0] for _ in range(3)]
            time.sleep(5)
            subscription_delay(durable=False)
            subscription_delay(durable=True)
            retry_error()
            burst("plain")
            burst("durable", durable=True)
            burst("acked", ack=True)
            idle_memory(pids[2])
        finally:
            dev.terminate()
