"""The PyPI client, with producer and consumer on different nodes. Printing `kill N` has node N killed and restarted."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from queue import Queue
from typing import Any
from unittest.mock import Mock

from tyo_mq_client.message_queue import MessageQueue
from tyo_socket import WAIT_SECONDS, Socket, ports, until

PORTS = A, B, C = ports()
CLIENTS: list[Any] = []


def connected(port: int, kind: str, name: str) -> Any:
    client = getattr(MessageQueue(host="127.0.0.1", port=port, logger=Mock()), f"create{kind}")(name)
    client.socket.reconnection = False
    client.connect()
    CLIENTS.append(client)
    return client


class Consumer:
    def __init__(self, port: int, name: str, **options: Any) -> None:
        self.deliveries: Queue[Any] = Queue()
        self.client = connected(port, "Consumer", name)
        self.client.subscribe("Shop", name, lambda _m, _f, ack, raw: self.deliveries.put({**raw, "ack": ack}), options)
        self.client.socket.call("PING", {})

    def take(self) -> Any:
        return self.deliveries.get(timeout=WAIT_SECONDS)


def ctl(*arguments: str) -> Any:
    flags = ["--json", "--tyo-url", f"127.0.0.1:{C}", "--admin-token", "test-admin"]
    return json.loads(subprocess.check_output([os.environ["LANEWAY"], "ctl", "tyo", *flags, *arguments]))


def queued() -> Any:
    return ctl("stats")["stats"]["realms"]["default"]["queued"]


def dead_letters(consumer: str) -> list[Any]:
    return [entry for entry in ctl("list")["entries"] if entry["consumer"] == consumer]


def produce(event: str, *messages: Any) -> None:
    # A confirmed message makes the node catch up with the subscriptions.
    Socket(A).produce("other", 0)
    client = connected(A, "Producer", "Shop")
    for message in messages:
        client.produce(message, event)
    client.socket.call("PING", {})


def durable_delivery_and_automatic_ack() -> None:
    before, messages = queued(), ["small", "é" * 200_000]
    first = Consumer(B, "mail", durable=True, manual_ack=True)
    first.client.disconnect()
    produce("mail", *messages)
    assert queued() == before + 2
    second = Consumer(C, "mail", durable=True, ack=True)
    assert sorted(second.take()["message"] for _ in messages) == messages
    until(lambda: queued() == before)


def retry_replay_and_discard() -> None:
    before, retry = queued(), {"max_attempts": 3, "delay": "50ms", "backoff": "exponential"}
    failing = Consumer(B, "jobs", manual_ack=True, ack_timeout="100ms", retry=retry)
    produce("jobs", "a", "b")
    deliveries = [failing.take() for _ in range(6)]
    until(lambda: len(dead_letters("jobs")) == 2)
    first, second = dead_letters("jobs")
    assert sorted(d["delivery_attempt"] for d in deliveries if d["msgId"] == first["id"]) == [1, 2, 3]
    assert (first["reason"], first["event"]) == ("ack timeout after 3 attempt(s)", "shop-jobs")
    failing.client.disconnect()
    fixed = Consumer(C, "jobs", manual_ack=True)
    new_id = ctl("replay", second["id"])["new_msg_id"]
    again = fixed.take()
    assert (again["msgId"], again["message"], again["delivery_attempt"]) == (new_id, "b", 1)
    again["ack"]()
    ctl("discard", first["id"])
    until(lambda: queued() == before)
    assert dead_letters("jobs") == []


def kills() -> None:
    """Each node dies once with the consumer's socket, while another takes messages. So leaders die too."""
    attempts: dict[int, int] = {}
    # Nothing is acknowledged, so a last attempt would be sent alone and hold up the rest until it times out.
    patient = {"ack_timeout": 600, "retry": {"max_attempts": 10}}
    impatient = {"ack_timeout": 0.05, "retry": {"max_attempts": 1}}
    consumer, sent = Consumer(A, "crash", manual_ack=True, **patient), 0

    def receive_all() -> None:
        missing = set(range(sent))
        while missing:
            delivery = consumer.take()
            assert delivery["delivery_attempt"] > attempts.get(delivery["message"], 0), delivery
            attempts[delivery["message"]] = delivery["delivery_attempt"]
            missing.discard(delivery["message"])

    for victim in (1, 2, 3):
        source = Socket(PORTS[(victim + 1) % 3])
        source.produce("Shop", sent, "crash")
        sent += 1
        receive_all()
        with ThreadPoolExecutor() as pool:
            restarted = pool.submit(input, f"kill {victim}\n")
            for _ in range(40):
                source.produce("Shop", sent, "crash")
                sent += 1
            until(lambda: not consumer.client.socket.connected)
            consumer = Consumer(PORTS[victim % 3], "crash", manual_ack=True, **(patient if victim < 3 else impatient))
            restarted.result()
    receive_all()
    assert attempts[0] >= 4
    until(lambda: len(dead_letters("crash")) >= sent)
    assert sorted(entry["message"]["message"] for entry in dead_letters("crash")) == list(range(sent))


try:
    for check in (durable_delivery_and_automatic_ack, retry_replay_and_discard, kills):
        check()
        print("ok", check.__name__, flush=True)
finally:
    for each in CLIENTS:
        each.disconnect()
