"""The groups of a standard queue, which may also have messages without one."""

import pytest
from conftest import Queue, running, wait_until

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


def test_one_group_is_limited_paused_and_purged(client, name):
    queue, done = client.message_queue(name), []
    queue.create(fair_groups=True)
    acme = queue.group("acme")
    acme.limit(max_in_flight=2, rate=laneway.Rate(50))
    limit = {"maxInFlight": 2, "rate": {"count": 50, "per": 1, "burst": 0}}
    assert queue.info()["groupLimits"] == {"acme": limit}
    acme.pause(3600)
    for group in ("acme", "acme", "other"):
        queue.send(group, group=group)
    with Queue(client, "standard", name).working(lambda message: done.append(message.data)):
        wait_until(lambda: done)
        assert acme.purge_waiting() == 2
        queue.send("resumed", group="acme")
        acme.resume()
        wait_until(lambda: done == ["other", "resumed"])


def test_a_failure_in_a_batch_does_not_repeat_the_later_messages_of_a_limited_group(client, name):
    queue, seen = client.message_queue(name), []
    queue.create(limits=laneway.Limits(per_key=laneway.KeyLimits(max_in_flight=10)))
    for data in ("bad", "a", "b"):
        queue.send(data, group="tenant")

    def handle(messages: list[laneway.Message]) -> None:
        for message in messages:
            seen.append(message.data)
            if message.data == "bad" and message.attempt == 1:
                message.fail(ValueError("once"))

    def is_empty() -> bool:
        counts = queue.info()["approximate"]
        return bool(counts["visible"] + counts["inFlight"] + counts["delayed"] == 0)

    with running(queue.batch_worker(handle, size=3, wait=1, retry_delay=0)):
        wait_until(lambda: seen.count("bad") == 2)
        wait_until(is_empty)
    assert sorted(seen) == ["a", "b", "bad", "bad"]
