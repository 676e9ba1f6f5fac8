"""Callers that share one large body, keep little of a response, and can hang up at any moment."""

import contextlib
import http.client
import json
import re
import socket
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed, wait
from dataclasses import dataclass
from typing import Any

MIB = 1 << 20
HOST = "127.0.0.1"
WAIT_SECONDS = 180
#: The part of a node that stored state and one request may take.
USABLE_SHARE = 0.725


class Failure(Exception):
    """The broker did not do what the check requires."""


@dataclass(frozen=True)
class Request:
    #: `METHOD /target`, or a protocol and its action.
    line: str
    body: bytes = b""
    is_chunked: bool = False


@dataclass(frozen=True)
class Response:
    #: 0 if the connection ended without a response.
    status: int
    #: The first MiB.
    body: bytes

    @property
    def ok(self) -> bool:
        return 200 <= self.status < 300

    @property
    def is_refusal(self) -> bool:
        """Whether the node asks for a retry. Amazon's protocols have statuses of their own for that."""
        if self.status == 403 and b"OverLimit" in self.body:
            return b"stored state is full" in self.body
        return self.status == 429 or self.status in (400, 403) and b"Throttl" in self.body

    @property
    def fitting_share(self) -> float | None:
        """If the request was too large for the node, about how much of it would fit."""
        if sizes := re.search(rb"needs (\d+) MiB.* node of (\d+) MiB.* has (\d+) MiB", self.body[:1000]):
            peak, needed, size = map(int, sizes.groups())
            return min(0.97, max(0.5, 1 - USABLE_SHARE * (needed - size) / peak))
        return 0.8 if self.status == 413 or self.is_refusal and b"in flight" in self.body else None

    def json(self) -> Any:
        return json.loads(self.body)

    def __str__(self) -> str:
        return f"{self.status} {self.body[:300]!r}"


class Connection:
    def __init__(self, port: int) -> None:
        self.port = port
        self.socket = socket.create_connection((HOST, port), WAIT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def exchange(self, request: Request) -> Response:
        with self.socket:
            try:
                if request.line.startswith("tyo "):
                    return self.emit(request)
                self.send(request)
                return self.receive()
            except (OSError, http.client.HTTPException) as error:
                return Response(0, repr(error).encode())

    def hang_up(self) -> None:
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)

    def send(self, request: Request) -> None:
        line = request.line
        protocol, action = line.split(" ", 1)
        framing = (
            "transfer-encoding: chunked" if request.is_chunked else f"content-length: {len(request.body)}"
        )
        headers = f"host: {HOST}:{self.port}\r\n{framing}\r\n"
        if protocol == "sqs":
            line = "POST /"
            headers += f"content-type: application/x-amz-json-1.0\r\nx-amz-target: AmazonSQS.{action}\r\n"
        elif protocol in ("sns", "sts"):
            line = f"POST /?Action={action}"
            headers += "content-type: application/x-www-form-urlencoded\r\n"
        if request.body.startswith(b"\x1f\x8b"):
            headers += "content-encoding: gzip\r\n"
        # The node may refuse the request and close the connection before it has read the body.
        with contextlib.suppress(ConnectionError):
            self.socket.sendall(f"{line} HTTP/1.1\r\n{headers}\r\n".encode())
            chunk = [b"%x\r\n" % len(request.body), request.body, b"\r\n0\r\n\r\n"]
            for part in chunk if request.is_chunked else [request.body]:
                self.socket.sendall(part)

    def receive(self) -> Response:
        with http.client.HTTPResponse(self.socket) as response:
            response.begin()
            if response.getheader("content-type", "").startswith("text/event-stream"):
                # It begins with a comment, and stays open while its job runs. The next comment is a
                # heartbeat, which follows the stored events.
                response.readline()
                while (line := response.readline()) and not line.startswith(b":"):
                    pass
                return Response(response.status, b"")
            body = response.read(MIB)
            while response.read(MIB):
                pass
            return Response(response.status, body)

    def emit(self, request: Request) -> Response:
        """Sends a tyo-mq event over a WebSocket. Not every event has a response, so a PING follows it."""
        self.socket.sendall(
            f"GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nhost: {HOST}\r\nconnection: Upgrade\r\n"
            f"upgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: {'A' * 22}==\r\n\r\n".encode()
        )
        self.read_until(b"pingInterval")
        self.send_frame(b"40")
        self.read_until(b'40{"sid"')
        self.send_frame(f'420["{request.line[4:]}",'.encode(), request.body, b"]")
        self.send_frame(b'421["PING",{}]')
        received = self.read_until(b"431[")
        _, _, code = received.partition(b'"code":')
        return Response(int(code[:3]) if code[:3].isdigit() else 200, received)

    def send_frame(self, *parts: bytes) -> None:
        # A mask of zeros leaves the bytes as they are.
        self.socket.sendall(b"\x81\xff" + sum(map(len, parts)).to_bytes(8, "big") + bytes(4))
        for part in parts:
            self.socket.sendall(part)

    def read_until(self, mark: bytes) -> bytes:
        received = b""
        while mark not in received:
            more = self.socket.recv(MIB)
            if not more:
                raise ConnectionError(received[-300:])
            if b"\x81\x012" in received[-2:] + more:
                # Answers a ping of Engine.IO.
                self.send_frame(b"3")
            received = received[-MIB:] + more
        return received


def burst(port: int, requests: Sequence[Request], seconds: float = WAIT_SECONDS) -> list[Response]:
    """Sends all at once. After `seconds`, and once one is served, those that still wait hang up."""
    connections = [Connection(port) for _ in requests]
    with ThreadPoolExecutor(len(requests)) as pool:
        calls = [pool.submit(it.exchange, request) for it, request in zip(connections, requests)]
        wait(calls, seconds)
        for call in as_completed(calls):
            # Those who wait would get the same refusal for stored state.
            if not call.result().is_refusal or b"stored state" in call.result().body:
                break
        done = [call for call in calls if call.done()]
        for connection in connections:
            connection.hang_up()
    return [call.result() for call in done]


def tally(responses: Sequence[Response]) -> str:
    counts = Counter(response.status for response in responses)
    return ", ".join(f"{count} x {status}" for status, count in sorted(counts.items()))


def require(condition: object, fault: str) -> None:
    if not condition:
        raise Failure(fault)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        require(time.monotonic() < deadline, f"waited in vain until {what}")
        time.sleep(0.02)
