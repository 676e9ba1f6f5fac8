"""A bare Socket.IO client that keeps events in arrival order, and other shared code of the tyo-mq scripts."""

import hmac
import json
import os
import time
import uuid
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from queue import Queue
from threading import Lock, Thread
from typing import Any

import websocket

WAIT_SECONDS = 30
MANAGE = "AUTH_MANAGEMENT_COMMAND"


def ports() -> list[int]:
    return [int(port) for port in os.environ["TYO_PORTS"].split(",")]


def until(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + WAIT_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.05)
    return result


def signed(secret: str = "test-admin", action: str = MANAGE, age: int = 0, **body: Any) -> dict[str, Any]:
    timestamp, nonce = int((time.time() - age) * 1000), uuid.uuid4().hex
    canonical = json.dumps(body, sort_keys=True, separators=(",", ":"))
    text = f"{action}\n{timestamp}\n{nonce}\n{canonical}"
    signature = hmac.new(secret.encode(), text.encode(), "sha256").hexdigest()
    return {"body": body, "proof": {"timestamp": timestamp, "nonce": nonce, "signature": signature}}


def connect(port: int) -> Any:
    url = f"ws://127.0.0.1:{port}/socket.io/?EIO=4&transport=websocket"
    connection = websocket.create_connection(url, timeout=WAIT_SECONDS, skip_utf8_validation=True)
    connection.recv()
    connection.send("40")
    while connection.recv() == "2":
        connection.send("3")
    return connection


class Socket:
    def __init__(self, port: int) -> None:
        self.connection = connect(port)
        self.events: dict[str, Queue[Any]] = defaultdict(Queue)
        self.lock = Lock()
        Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        with suppress(OSError, websocket.WebSocketException):
            while (packet := self.connection.recv()) not in ("", "41"):
                if packet == "2":
                    self.connection.send("3")
                elif packet.startswith("42"):
                    event, payload = json.loads(packet[2:])
                    self.inbox(event).put(payload)
                elif packet.startswith("430"):
                    self.inbox("callback").put(json.loads(packet[3:])[0])
        self.inbox("closed").put(True)

    def inbox(self, event: str) -> Queue[Any]:
        with self.lock:
            return self.events[event]

    def take(self, event: str) -> Any:
        return self.inbox(event).get(timeout=WAIT_SECONDS)

    def emit(self, event: str, payload: Any) -> None:
        self.connection.send("42" + json.dumps([event, payload]))

    def call(self, event: str, payload: Any) -> Any:
        self.connection.send("420" + json.dumps([event, payload]))
        return self.take("callback")

    def confirm(self, event: str, payload: Any) -> Any:
        response = self.call(event, payload)
        assert response["ok"], response
        return response

    def subscribe(self, consumer: str, producer: str, event: str = "e", **options: Any) -> "Socket":
        self.confirm("SUBSCRIBE", {"consumer": consumer, "producer": producer, "event": event, **options})
        return self

    def produce(self, producer: str, message: Any, event: str = "e", **options: Any) -> None:
        self.confirm("PRODUCE", {"from": producer, "event": event, "message": message, **options})

    def register(self, producer: str) -> "Socket":
        self.confirm("PRODUCER", {"name": producer, "id": "me"})
        return self

    def await_subscribers(self, *names: str) -> None:
        missing = set(names)
        while missing:
            missing.discard(self.take("SUBSCRIBE-TO-me")["name"])
