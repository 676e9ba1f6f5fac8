"""Transactions with message queues, and names of the other kind."""

import logging

import pytest
from conftest import Queue, wait_until

import laneway
from laneway import testing


def counts(queue):
    found = queue.info()["approximate"]
    return found["visible"], found["delayed"], found["inFlight"]


def test_name_of_the_other_kind_says_what_to_use(client, name):
    client.message_queue(name).create()
    lanes = client.lane_queue(name)

    def schedule_in_transaction():
        with client.transaction() as transaction:
            transaction.schedule(name, "k", 1, delay=60)

    for call in (
        lambda: lanes.send(1),
        lambda: lanes.worker(print, group="g").run(),
        lambda: client.timers(name).schedule("k", 1, delay=60),
        schedule_in_transaction,
    ):
        with pytest.raises(laneway.LanewayError, match="is a message queue") as caught:
            call()
        assert (caught.value.code, caught.value.retryable) == ("wrong_queue_kind", False)
    assert client.timers(name).list() == []
    client.lane_queue(f"{name}-lanes").send(1)
    with pytest.raises(laneway.NotFoundError, match="a lane queue has this name"):
        client.message_queue(f"{name}-lanes").send(1)


def test_name_goes_to_the_message_queue_until_it_has_a_twin(client, name):
    emails = Queue(client, "fifo", name)
    with client.transaction() as transaction:
        transaction.send(name, {"to": "ada"}, lane="a")
    assert [(message.lane, message.data) for message in emails.take(1)] == [("a", {"to": "ada"})]
    with pytest.raises(laneway.NotFoundError):
        client.lane_queue(name).info()

    twin = Queue(client, "lane", name)
    twin.fill([1])
    with client.transaction() as transaction:
        transaction.send(name, 2)
        transaction.send(twin.api, 3)
        transaction.send(emails.api, 4, group="a")
    assert (twin.stored(), emails.stored()) == (3, 1)


def test_send_takes_the_options_of_its_queue(client, name):
    emails = Queue(client, "standard", name)
    with client.transaction() as transaction:
        transaction.send(emails.api, "later", delay=3600)
        transaction.send(emails.api, "once", unique_key="k", priority=9, attributes={"a": "b"})
        with pytest.raises(TypeError, match="needs a message queue"):
            transaction.send(name, "lost", delay=3600)
        with pytest.raises(TypeError, match="lane"):
            transaction.send(emails.api, "lost", lane="a")
        with pytest.raises(TypeError, match="can send only"):
            transaction.send(client.topic(name), "lost")
    assert emails.api.send("twice", unique_key="k").duplicate
    assert counts(emails.api) == (1, 1, 0)
    assert [(message.data, message.attributes) for message in emails.take(1)] == [("once", {"a": "b"})]


@pytest.mark.parametrize("kind", ["fifo", "standard"])
def test_handler_acknowledges_in_a_transaction(proxy, proxied, name, kind, caplog):
    jobs, emails, done = Queue(proxied, kind, name), Queue(proxied, "standard", f"{name}-emails"), []
    jobs.fill(range(6))

    def renewals():
        return sum(request.path.endswith("/visibility") for request in proxy.requests)

    def handle(job):
        if job.data % 2:
            with pytest.raises(laneway.ConditionError), proxied.transaction() as transaction:
                transaction.ack(job)
                transaction.send(emails.api, "rolled back")
                transaction.kv_delete(name, "missing", expect=7)
            with proxied.transaction() as transaction:
                transaction.ack(job)
                transaction.send(emails.api, job.data)
                transaction.send(f"{name}-events", job.data)
                transaction.kv_incr(name, "count", forever=True)
                transaction.schedule(f"{name}-events", str(job.data), job.data, delay=3600)
        if job.data == 3:
            seen = renewals()
            wait_until(lambda: renewals() > seen)
            job.wait_for_lease_loss(0.3)
        done.append((job, job.lease_lost))

    with caplog.at_level(logging.WARNING, "laneway"), jobs.working(handle, prefetch=10, lease_seconds=6):
        wait_until(lambda: len(done) >= 6 and counts(jobs.api) == (0, 0, 0))
    assert sorted((job.data, is_lost) for job, is_lost in done) == [(n, False) for n in range(6)]
    assert caplog.messages == []
    settled = b"".join(each.body for each in proxy.requests if each.path.endswith(("/ack", "/receive")))
    assert sorted(job.data for job, _ in done if job._receipt.encode() in settled) == [0, 2, 4]
    assert sorted(message.data for message in emails.take(3)) == [1, 3, 5]
    assert proxied.lane_queue(f"{name}-events").info()["totals"]["total"] == 3
    assert (proxied.kv(name).get("count").value, len(proxied.timers(f"{name}-events").list())) == (3, 3)


def test_lost_response_sends_once(proxy, proxied, name):
    emails = Queue(proxied, "standard", name)
    for queue in (name, emails.api):
        proxy.fail_once("/transaction")
        with proxied.transaction() as transaction:
            transaction.send(queue, 1)
    proxy.fail_once("/transaction")
    with pytest.raises(laneway.OutcomeUnknownError), proxied.transaction() as transaction:
        transaction.send(emails.api, 1, unique_key="k")
    assert emails.stored() == 3


def test_recording_shows_a_send_to_a_message_queue(proxied, proxy):
    job = laneway.Message({"to": "ada"})
    with testing.record_transactions(proxied) as commits, proxied.transaction() as transaction:
        transaction.ack(job)
        transaction.send(proxied.message_queue("emails"), job.data, group="ada", delay=5)
        transaction.send("events", 1)
    [commit] = commits
    sent = [(each.queue, each.lane, each.data) for each in commit.sent]
    assert sent == [("emails", "ada", job.data), ("events", "Default", 1)]
    assert (commit.acked, commit.send_options) == ([job], [{"group": "ada", "delay": 5}, {}])
    assert proxy.requests == []
