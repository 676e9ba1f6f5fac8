"""A standard queue may mix messages with and without a group."""

import pytest
from conftest import Queue, wait_until

import laneway

pytestmark = pytest.mark.usefixtures("short_polls")


def test_a_message_without_a_group_restores_full_receives(proxy, proxied, name):
    queue, done = Queue(proxied, "standard", name), []
    queue.api.create(limits=laneway.Limits(per_key=laneway.KeyLimits(max_in_flight=3)))
    queue.api.send("grouped", group="tenant")
    with queue.working(done.append, concurrency=8):
        wait_until(lambda: done)
        proxy.requests.clear()
        queue.api.send("plain")
        wait_until(lambda: any(each.json.get("maxMessages", 1) > 1 for each in proxy.requests))
