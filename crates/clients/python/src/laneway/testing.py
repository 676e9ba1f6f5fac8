"""Jobs and transactions without a broker, and a throwaway broker. pytest gets fixtures for them."""

from __future__ import annotations

import http.client
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from base64 import b64decode
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Any
from unittest import mock

from ._async import AsyncClient
from ._dev import DevBroker
from ._inline import InMemoryBroker, Redirect
from ._inline_jobs import SentMessage
from ._jobs.calls import JobCall
from ._jobs.registry import keeping_jobs
from ._message import Message
from ._sync import Client, Transaction
from ._transaction import AsyncTransaction, Operations
from ._transport import StandIn, Transport

__all__ = [
    "Commit",
    "DevBroker",
    "SentMessage",
    "dev_broker",
    "inline",
    "record",
    "record_transactions",
    "redirect",
]

_WAIT_SECONDS = 60
_STOP_SECONDS = 5
_ADDRESS = re.compile(r"^console: http://(127\.0\.0\.1:\d+)/", re.MULTILINE)
_NODE_ADDRESS = re.compile(r"^node \d+: http://(127\.0\.0\.1:\d+)", re.MULTILINE)


@contextmanager
def inline(*, raise_errors: bool = True) -> Iterator[list[SentMessage]]:
    """Runs each job and workflow in its sender, before the send returns, and yields all that was sent.

    It applies to every client of the process. With `raise_errors`, the send raises the error of a job's last
    attempt.

    * Retries happen without their backoff. Delays, timeouts and the broker's limits do not apply. A job that
      another job sends runs after that one.
    * A plain message goes to its queue's `batch_handler` as a batch of one, and is otherwise only listed.
    * A job that sleeps waits until the test wakes it.
    * Other calls, such as those for KV, fail at once unless the test also has `laneway_broker`.
    """
    broker = InMemoryBroker(Transport.stand_in, runs_jobs=True, raises=raise_errors)
    with _standing_in(broker), keeping_jobs():
        yield broker.sent


@contextmanager
def record() -> Iterator[list[SentMessage]]:
    """Like `inline`, but it runs nothing."""
    broker = InMemoryBroker(Transport.stand_in, runs_jobs=False, raises=False)
    with _standing_in(broker):
        yield broker.sent


@contextmanager
def redirect(url: str) -> Iterator[None]:
    """Points every client of the process at this broker, without their tokens."""
    with _standing_in(Redirect(url)):
        yield


@contextmanager
def _standing_in(stand_in: StandIn) -> Iterator[None]:
    with mock.patch.object(Transport, "stand_in", stand_in):
        yield


@dataclass(frozen=True, slots=True)
class Commit:
    """What a transaction would have applied."""

    acked: list[Message]
    sent: list[Message]
    """Each has its `queue`, `lane` and `data`. In a message queue, `lane` is the group."""
    writes: list[dict[str, Any]]
    """The KV operations of the HTTP API, with `op`, `ns`, `key` and `value` or `delta`."""
    timers: list[dict[str, Any]]
    """The timer operations of the HTTP API, with `op`, `queue`, `timerKey` and the decoded `payload`."""
    send_options: list[dict[str, Any]]
    """For each of `sent`, the options that it was sent with, such as `delay`."""


@contextmanager
def record_transactions(
    client: Client | AsyncClient, *, error: Exception | None = None
) -> Iterator[list[Commit]]:
    """Makes the client's transactions commit to the yielded list, or raise `error`, without a broker.

    They can acknowledge any `Message`. Conditions and guards are not checked.
    """
    commits: list[Commit] = []

    class Recording(Operations[Any]):
        _send_options: tuple[dict[str, Any], ...] = ()

        def send(self, queue: Any, *data: object, **options: Any) -> Any:
            handle = super().send(queue, *data, **options)
            options.pop("data", None)
            self._send_options += (dict(queue.options) if isinstance(queue, JobCall) else options,)
            return handle

        async def _create_job_queues(self, client: AsyncClient) -> None:
            pass

        def ack(self, message: Message) -> None:
            self._add({"type": "ack"})
            self._acked.append(message)

        async def _post(self, transport: Transport) -> None:
            if error:
                raise error
            commits.append(_commit_of(self, list(self._send_options)))

    class Blocking(Recording, Transaction):
        pass

    class Async(Recording, AsyncTransaction):
        pass

    def transaction() -> Operations[Any]:
        return Blocking(client) if isinstance(client, Client) else Async(client)

    with mock.patch.object(client, "transaction", transaction):
        yield commits


def _commit_of(transaction: Operations[Any], send_options: list[dict[str, Any]]) -> Commit:
    sent = [_sent(each) for each in map(json.loads, transaction._operations) if each["type"] != "ack"]
    timers = [json.loads(each) for each in transaction._timers]
    for timer in timers:
        if "payload" in timer:
            timer["payload"] = json.loads(b64decode(timer["payload"]))
    writes = [json.loads(each) for each in transaction._writes]
    return Commit(transaction._acked, sent, writes, timers, send_options)


def _sent(operation: dict[str, Any]) -> Message:
    queue = operation["queue"]
    if not (item := operation.get("message")):
        return Message(operation["payload"], queue=queue, lane=operation["partition"])
    lane, attributes = item.get("groupId"), item.get("attributes")
    return Message(body=item["body"], queue=queue, lane=lane, attributes=attributes)


@contextmanager
def dev_broker(
    binary: str | os.PathLike[str] | None = None,
    *,
    faults: str | None = None,
    seed: int | None = None,
    nodes: int | None = None,
    require_faults: bool = True,
) -> Iterator[DevBroker]:
    """Runs `laneway dev` on a free port with a temporary directory, and yields its URL.

    `binary` defaults to `LANEWAY_BINARY`, then to `laneway` on the path, and then to that of the package
    `laneway-server`. `faults`, `seed` and `nodes` are the flags of `laneway dev`. If the block raises an
    error under faults, the seed and the faults that happened are printed. With `require_faults`, a block that
    ends without a fault that it asked for raises `AssertionError`.
    """
    options = {"faults": faults, "seed": seed, "nodes": nodes}
    flags = [f"--{name}={value}" for name, value in options.items() if value is not None]
    program = os.fspath(binary or os.environ.get("LANEWAY_BINARY") or _default_binary())
    if not shutil.which(program):
        raise FileNotFoundError(
            f"no executable {program!r}: put the broker `laneway` on the path, or set LANEWAY_BINARY to it"
        )
    # The broker reads settings from such variables.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("LANEWAY_")}
    with tempfile.TemporaryDirectory(prefix="laneway-") as folder:
        log = Path(folder, "log")
        with log.open("wb") as output:
            process = subprocess.Popen(
                [program, "dev", "--listen", "127.0.0.1:0", "--data", Path(folder, "data"), *flags],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=environment,
            )
        try:
            broker = _wait_until_ready(process, log)
            broker.has_had_faults = bool(faults)
            with _reporting(broker):
                yield broker
                if require_faults:
                    broker.check_faults()
        finally:
            # A launcher, such as that of the npm package, cannot pass SIGKILL on to its broker.
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(_STOP_SECONDS)
            process.kill()
            process.wait()


@contextmanager
def _reporting(broker: DevBroker) -> Iterator[None]:
    try:
        yield
    except Exception:
        if broker.has_had_faults:
            print(broker.report(), file=sys.stderr)
        raise


def _default_binary() -> str:
    if shutil.which("laneway"):
        return "laneway"
    # Unless the environment is activated, its scripts are not on the path. The installer has listed them.
    with suppress(metadata.PackageNotFoundError):
        for file in metadata.files("laneway-server") or []:
            if file.name == "laneway" and (found := shutil.which(str(file.locate()))):
                return found
    raise FileNotFoundError(
        "cannot find the broker: install the package laneway-server, put `laneway` on the path, "
        "or set LANEWAY_BINARY to it"
    )


def _wait_until_ready(process: subprocess.Popen[bytes], log: Path) -> DevBroker:
    deadline = time.monotonic() + _WAIT_SECONDS
    while process.poll() is None and time.monotonic() < deadline:
        text = log.read_text(errors="replace")
        found = _ADDRESS.search(text)
        # A node is listed again when it restarts.
        addresses = dict.fromkeys([found[1], *_NODE_ADDRESS.findall(text)] if found else [])
        if found and all(map(_is_ready, addresses)):
            broker = DevBroker(f"http://{found[1]}")
            broker.urls = [f"http://{address}" for address in addresses]
            return broker
        time.sleep(0.02)
    raise RuntimeError(f"the broker did not start:\n{log.read_text(errors='replace')}")


def _is_ready(address: str) -> bool:
    # Unlike urllib, this ignores proxy variables.
    with closing(http.client.HTTPConnection(address, timeout=5)) as connection:
        try:
            connection.request("GET", "/readyz")
            with connection.getresponse() as response:
                return response.status == 200
        except OSError:
            return False
