"""What the Python agents share. `src/failover/agent.rs` describes the protocol."""

import os
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

ROLE = sys.argv[1]
URLS = os.environ["LANEWAY_URL"].split(",")
THREADS = 32


def report(event: str, n: int, detail: str = "") -> None:
    os.write(1, f"{event} {n} {detail}\n".encode())


def send_each(send: Callable[[int], str]) -> None:
    def send_one(n: int) -> None:
        try:
            report("sent", n, send(n))
        except Exception as error:
            report("error", n, repr(error))

    with ThreadPoolExecutor(THREADS) as threads:
        for line in sys.stdin:
            threads.submit(send_one, int(line))
