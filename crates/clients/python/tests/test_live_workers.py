"""A worker appears in its queue's list of live workers."""

import json
import os
import socket
import threading

from conftest import WAIT, Queue, each_kind, forward, wait_until

import laneway


@each_kind
def test_busy_worker_is_listed_with_an_odd_host_name(url, kind, name, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "büro &=\r\n\udcff")
    started, done = threading.Event(), threading.Event()

    def listed():
        return json.loads(forward(url, "GET", f"/v1/overview/workers?queue={name}")[1])["workers"]

    def handle(message):
        started.set()
        done.wait(WAIT)

    with laneway.Client(url) as client:
        queue = Queue(client, kind, name)
        queue.fill([1])
        with queue.working(handle, prefetch=0, lease_seconds=3):
            try:
                assert started.wait(WAIT)
                [first] = listed()
                # Its only handler is busy, so the next contact is a renewal.
                wait_until(lambda: listed()[0]["lastContactAt"][:19] > first["lastContactAt"][:19])
                [worker] = listed()
            finally:
                done.set()
    assert (worker["host"], worker["pid"], worker["concurrency"]) == ("büro &=\r\n?", os.getpid(), 1)
    assert worker["consumerGroup"] == ("g" if kind == "lane" else None)
