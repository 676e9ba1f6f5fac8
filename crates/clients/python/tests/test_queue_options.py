"""Compares the options of `create` with the broker's, whose types are generated from its OpenAPI document."""

from datetime import timedelta

import pytest
from conftest import Queue, wait_until

import laneway
from laneway import _wire as wire
from laneway import api
from laneway._async import LaneQueueSettings, MessageQueueSettings

# `pause` sets the first, only the SQS API reads the second, and `job_defaults` stands for the third.
LEFT_OUT = {"paused", "sqsAttributes", "forJobs"}
NOT_ENFORCED = {
    *("maxSize", "minPopWaitTime", "priority", "retryDelay", "ttl"),
    *("retentionSinkHold", "retentionSinkHoldMaxSeconds"),
}

LANE = {
    "retry_limit": 4,
    "retry_delay": 1.5,
    "max_retry_delay": timedelta(seconds=9),
    "lease_expiry_limit": 5,
    "on_exhausted": "park",
    "dedup_window": 61,
    "completed_retention": 62,
    "retention": timedelta(seconds=63),
    "max_wait_time": 64,
    "dead_letters": False,
    "delay": 65,
    "window_buffer": 66,
    "lease_time": 67,
    "encryption_enabled": False,
    "namespace": "shop",
    "task": "bill",
}
MESSAGE = {
    "fifo": True,
    "dead_letter_queue": "all-options-dead",
    "max_receives": 4,
    "retry_delay": 2,
    "max_retry_delay": timedelta(seconds=9),
    "retention": 61,
    "content_based_deduplication": True,
    "limits": laneway.Limits(max_in_flight=3),
    "on_exhausted": "deadLetter",
    "dead_letter_on_expiry": True,
    "dead_letter_on_retention": False,
    "fair_groups": False,
    "encryption_enabled": False,
    "job_defaults": False,
    "max_message_bytes": 2048,
    "delay": 62,
    "dedup_scope": "queue",
    "visibility_timeout": 63,
    "expires_after": timedelta(hours=1),
    "tags": {"team": "shop"},
}


def fields(kind):
    return set(kind.__annotations__) - LEFT_OUT


def test_create_sets_every_option_of_a_lane_queue(proxy, proxied, name):
    assert LANE.keys() == fields(LaneQueueSettings)
    proxied.lane_queue(name).create(**LANE)
    options, controls = (each.json for each in proxy.requests if each.method != "GET")
    assert options["options"].keys() == fields(wire.QueueOptionsPatch) - NOT_ENFORCED
    assert controls.keys() == fields(wire.ControlsPatch)
    assert (controls["retryBackoffMs"], controls["retryBackoffMaxMs"]) == (1500, 9000)
    times = "retentionSeconds", "maxWaitTimeSeconds", "delayedProcessing", "windowBuffer", "leaseTime"
    assert [options["options"][each] for each in times] == [63, 64, 65, 66, 67]


def test_a_lane_queues_retention_is_enabled_and_outlasts_a_later_create(client, name):
    client.lane_queue(name).create(retention=3600)
    client.lane_queue(name).create(retry_limit=1)
    stored = client.call(api.post_api_v1_configure(body={"queue": name, "mode": "merge"}))["options"]
    assert (stored["retentionEnabled"], stored["retentionSeconds"]) == (True, 3600)


def test_create_sets_and_changes_every_option_of_a_message_queue(proxy, proxied, name):
    assert MESSAGE.keys() == fields(MessageQueueSettings)
    queue = proxied.message_queue(name)
    queue.create(**MESSAGE)
    [body] = (each.json for each in proxy.requests if each.json.get("name") == name)
    assert body.keys() == fields(wire.QueueRequest)
    assert body["retry"].keys() == fields(wire.RetryPolicy)
    assert body["redrive"].keys() == fields(wire.RedrivePolicy)
    info = queue.info()
    names = "maxMessageBytes", "delay", "dedupScope", "visibilityTimeout", "expiresAfter", "tags"
    assert [info[each] for each in names] == [2048, 62, "queue", 63, 3600, {"team": "shop"}]
    assert info["retry"]["maxDelay"] == 9
    queue.create(**MESSAGE | {"max_message_bytes": 4096, "expires_after": None})
    assert (queue.info()["maxMessageBytes"], queue.info().get("expiresAfter")) == (4096, None)


@pytest.mark.usefixtures("short_polls")
def test_a_message_above_the_default_size_is_sent_and_becomes_a_dead_letter(client, name):
    queue = Queue(client, "standard", name, attempts=1)
    queue.api.create(max_message_bytes=1 << 20)
    queue.fill(["x" * 500_000])
    with queue.working(lambda _: 1 / 0):
        wait_until(queue.api.dead_letters)
    assert queue.api.replay() == 1


def test_invalid_options_are_refused(client, name):
    with pytest.raises(ValueError, match="max_retry_delay needs retry_delay"):
        client.message_queue(name).create(max_retry_delay=5)
    with pytest.raises(laneway.InvalidRequestError, match="maxMessageBytes"):
        client.message_queue(name).create(max_message_bytes=1)
