"""Job controls, schedules and topics."""

import asyncio
import json
from datetime import datetime, timedelta, timezone

import pytest
from conftest import WAIT, Queue, forward, wait_until

import laneway
from laneway import KeyLimits, Limits, Rate


def peek(url, name):
    return json.loads(forward(url, "GET", f"/v1/queues/{name}/messages?limit=100")[1])["messages"]


def test_a_message_for_later_can_be_rescheduled_and_cancelled(client, url, name):
    queue = Queue(client, "standard", name)
    due = datetime.now(timezone(timedelta(hours=2))).replace(microsecond=0) + timedelta(days=30)
    kept = queue.api.send("kept", deliver_at=due, priority=7, unique_key="k", ttl=3600)
    [shown] = peek(url, name)
    assert datetime.fromisoformat(shown["deliverAt"].replace("Z", "+00:00")) == due
    assert (shown["priority"], shown["uniqueKey"], "expiresAt" in shown) == (7, "k", True)

    dropped = queue.api.send("dropped", delay=86_400)
    assert [queue.api.cancel(dropped.id), queue.api.cancel(dropped.id)] == [True, False]
    with pytest.raises(laneway.NotFoundError):
        queue.api.reschedule(dropped.id, delay=1)
    with pytest.raises(laneway.NotFoundError):
        client.message_queue("missing").cancel(kept.id)
    with pytest.raises(ValueError, match="time zone"):
        queue.api.send("naive", deliver_at=datetime(2030, 1, 1))

    assert queue.api.reschedule(kept.id, delay=0) < shown["deliverAt"]
    wait_until(lambda: json.loads(forward(url, "POST", f"/v1/queues/{name}/receive", "{}")[1])["messages"])
    with pytest.raises(laneway.LanewayError) as caught:
        queue.api.cancel(kept.id)
    assert caught.value.code == "in_flight"


def test_an_invalid_job_fails_alone(client, url, name):
    Queue(client, "standard", name)
    options = [
        {},
        {"priority": 10},
        {"priority": 9},
        {"on_duplicate": "replace"},
        {"ttl": 60},
        {"delay": 1e9},
    ]

    async def main():
        async with laneway.AsyncClient(url) as other:
            sends = [other.message_queue(name).send(index, **each) for index, each in enumerate(options)]
            return await asyncio.gather(*sends, return_exceptions=True)

    assert [type(result) for result in asyncio.run(main())] == [laneway.Sent, laneway.InvalidRequestError] * 3
    assert sorted(message["body"] for message in peek(url, name)) == ["0", "2", "4"]


def test_the_last_send_of_a_unique_key_wins_although_the_first_is_retried(proxied, proxy, url, name):
    queue = Queue(proxied, "standard", name)
    proxy.fail_once("/messages", lambda request: (503, b'{"error":{"code":"no_leader","message":"none"}}'))
    futures = [queue.submit(n, unique_key="k", on_duplicate="replace", delay=3600) for n in range(250)]
    assert [future.result(WAIT).duplicate for future in futures] == [False] + [True] * 249
    assert [message["body"] for message in peek(url, name)] == ["249"]


def test_limits_and_rates_are_set_and_removed(client, name):
    queue = client.message_queue(name)
    queue.create()
    limits = Limits(rate=Rate(100, per=60), per_key=KeyLimits(max_in_flight=2))
    queue.create(limits=limits, dead_letter_queue=f"{name}-dead", dead_letter_on_expiry=True)
    assert queue.info()["limits"] == {
        "rate": {"count": 100, "per": 60, "burst": 0},
        "perKey": {"maxInFlight": 2},
    }
    assert not queue.send(1, group="tenant").duplicate
    queue.create(limits=None, encryption_enabled=True)
    info = queue.info()
    assert (info["limits"], info["deadLetterOnExpiry"], info["encryptionEnabled"]) == (None, True, True)

    lanes = client.lane_queue(f"{name}-lanes")
    lanes.create()
    for rate in (Rate(5), Rate(5, burst=2), None):
        lanes.set_rate("a/b", rate)
        assert lanes.rate("a/b") == rate


def test_a_schedule_sends_once_per_run(proxied, proxy, url, name):
    Queue(proxied, "standard", name)
    schedule = proxied.schedule(name)
    info = schedule.put({"n": 1}, queue=name, cron="0 0 29 2 *", time_zone="Europe/Berlin", priority=3)
    assert len(info["nextRuns"]) == 5
    proxy.fail_once("/run")
    sent = schedule.run()
    assert [(each["messageId"], each["body"], each["priority"]) for each in peek(url, name)] == [
        (sent.id, '{"n":1}', 3)
    ]
    schedule.put(1, queue=name, every=60, paused=True)
    assert schedule.info()["nextRuns"] == []
    assert schedule.info() in proxied.schedules()
    schedule.delete()
    with pytest.raises(laneway.NotFoundError):
        schedule.info()


def test_a_topic_copies_matching_messages_once(proxied, proxy, name):
    queue, topic = Queue(proxied, "standard", name), proxied.topic(name)
    topic.create()
    subscription = topic.subscribe(queue=name, raw=True, filter={"region": ["eu"]})
    topic.publish("skipped", attributes={"region": "us"})
    proxy.fail_once("/messages")
    topic.publish({"order": 1}, attributes={"region": "eu"})
    wait_until(queue.stored)
    assert queue.stored() == 1
    assert [message.data for message in queue.take(1)] == [{"order": 1}]
    assert [each["id"] for each in topic.subscriptions()] == [subscription]
    topic.unsubscribe(subscription)
    assert topic.info()["subscriptions"] == 0
    topic.delete()
    with pytest.raises(laneway.NotFoundError):
        topic.publish(1)


def test_a_filter_compares_an_attribute_that_is_a_number(client, name):
    queue, topic = Queue(client, "standard", name), client.topic(name)
    topic.create()
    topic.subscribe(queue=name, raw=True, filter={"price": [{"numeric": [">", 100]}]})
    for price in [100, "200", 100.5, 2**64 + 1]:
        topic.publish(price, attributes={"price": price, "region": "eu"})
    for price in [True, float("nan")]:
        with pytest.raises((laneway.InvalidRequestError, ValueError)):
            topic.publish(price, attributes={"price": price})
    arrived = {message.data: message.attributes for message in queue.take(2)}
    assert arrived == {price: {"price": str(price), "region": "eu"} for price in [100.5, 2**64 + 1]}


def test_a_topic_feeds_both_kinds_of_queue_through_a_filter_that_changes(client, name):
    lanes, jobs, topic = (
        Queue(client, "lane", name),
        Queue(client, "standard", f"{name}-jobs"),
        client.topic(name),
    )
    topic.create()
    with pytest.raises(laneway.InvalidRequestError, match="pass the lane queue object"):
        topic.subscribe(queue=name)
    subscription = topic.subscribe(queue=lanes.api, raw=True, filter={"region": ["eu"]})
    topic.subscribe(queue=jobs.api, raw=True)
    topic.publish("skipped", attributes={"region": "us"})
    topic.set_filter(subscription, {"order": [1]}, filter_scope="body")
    first, second = (topic.publish({"order": 1}, group="ann", dedup_id="1") for _ in range(2))
    assert (first.duplicate, second.duplicate, second.id) == (False, True, first.id)
    topic.set_filter(subscription, None)
    topic.publish("all")
    wait_until(lambda: (lanes.stored(), jobs.stored()) == (2, 3))
    assert {message.lane: message.data for message in lanes.take(2)} == {
        "ann": {"order": 1},
        "Default": "all",
    }


def test_a_fifo_topic_keeps_order_and_listings_have_every_page(client, url, name):
    queue = Queue(client, "fifo", name)

    async def main():
        async with laneway.AsyncClient(url) as other:
            topic = other.topic(f"{name}.fifo")
            await topic.create()
            await topic.create(content_based_deduplication=True)
            await topic.subscribe(queue=name, raw=True)
            await asyncio.gather(*(topic.publish(n, group="g") for n in range(120)))
            await asyncio.gather(*(other.topic(f"{name}-{n}").create() for n in range(100)))
            return await other.topics()

    assert sum(topic["name"].startswith(name) for topic in asyncio.run(main())) == 101
    assert [message.data for message in queue.take(120)] == list(range(120))
