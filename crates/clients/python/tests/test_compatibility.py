"""Programs for earlier releases, and brokers of later ones."""

import copy
import json
import pickle
import threading

import pytest
from conftest import WAIT, Queue, each_kind, wait_until

import laneway
from laneway import FailedMessage, KeyLimits, Limits, Rate, Sent

# Written by release 0.3.
PICKLE = (
    b"(lp0\nccopy_reg\n_reconstructor\np1\n(claneway._message\nSent\np2\nc__builtin__\nobject\np3\nNtp4\n"
    b"Rp5\n(lp6\nVa\np7\naI01\nabag1\n(claneway._jobs\nLimits\np8\ng3\nNtp9\nRp10\n(lp11\ng1\n"
    b"(claneway._jobs\nRate\np12\ng3\nNtp13\nRp14\n(lp15\nI5\naI60\nabaI2\nag1\n(claneway._jobs\n"
    b"KeyLimits\np16\ng3\nNtp17\nRp18\n(lp19\ng1\n(g12\ng3\nNtp20\nRp21\n(lp22\nI1\naI1\nabaNababag1\n"
    b"(claneway._message\nFailedMessage\np23\ng3\nNtp24\nRp25\n(lp26\nVi\np27\naVl\np28\naVo\np29\naVe\n"
    b"p30\naI2\naVt\np31\naV1\np32\naI00\naba."
)

# A delivered message that has failed, written by release 0.8.
MESSAGE_PICKLE = (
    b"ccopy_reg\n_reconstructor\np0\n(claneway._message\nMessage\np1\nc__builtin__\nobject\np2"
    b"\nNtp3\nRp4\n(dp5\nVid\np6\nVm\np7\nsVqueue\np8\nVq\np9\nsVlane\np10\nNsVattempt\np11\nI2\nsVattr"
    b"ibutes\np12\n(dp13\nVa\np14\nVb\np15\nssV_data\np16\ng0\n(g2\ng2\nNtp17\nRp18\nsV_body\np19\nV"
    b"[1]\np20\nsV_receipt\np21\nVr\np22\nsV_popped\np23\nNsV_is_in_transaction\np24\nI00\nsV_"
    b"awaits_commit\np25\nI00\nsV_lost\np26\ng0\n(claneway._message\nFlag\np27\ng2\nNtp28\nRp29\ns"
    b"V_job\np30\nNsV_first_received_at\np31\nNsVfailure\np32\ncexceptions\nRuntimeError\np33\n"
    b"(Vboom\np34\ntp35\nRp36\nsV_failure\np37\ng36\nsb."
)

# Written by release 0.9.
EVENT_PICKLE = (
    b"ccopy_reg\n_reconstructor\np0\n(claneway._follow\nJobEvent\np1\nc__builtin__\nobject\np2\nNtp3\nRp4\n"
    b"(lp5\nV1\np6\naVoutput\np7\naI7\naI00\naNaNaNaNaNaNaNab."
)


def test_values_that_an_earlier_release_pickled_are_whole():
    assert pickle.loads(EVENT_PICKLE) == laneway.JobEvent("1", "output", 7)
    limits = Limits(Rate(5, 60), 2, KeyLimits(Rate(1)))
    assert pickle.loads(PICKLE) == [
        Sent("a", True),
        limits,
        FailedMessage("i", "l", "o", "e", 2, "t", "1", False),
    ]
    current = [Sent("a", False, "job"), Rate(5, burst=2)]
    assert pickle.loads(pickle.dumps(current)) == current


@pytest.mark.parametrize(
    ("module", "names"),
    {
        "_errors": "DeadLetter JobError LanewayError RetryAfter SendManyError",
        "_failures": "Failure",
        "_follow": "JobEvent",
        "_jobs": "KeyLimits Limits Rate",
        "_kv": "Entry Written",
        "_message": "FailedMessage Flag Message Sent",
        "_middleware": "Outgoing",
        "_outbox": "JobStatement",
        "_request": "Request",
        "_retries": "Backoff",
        "_timers": "Timer",
        "_worker.attempt": "Attempt",
        "_workflows": "JobCall",
    }.items(),
)
def test_a_class_of_values_is_found_where_release_0_9_pickled_it(module, names):
    for name in names.split():
        assert pickle.loads(f"claneway.{module}\n{name}\n.".encode()).__name__ == name


def test_a_message_that_an_earlier_release_pickled_is_whole():
    message = pickle.loads(MESSAGE_PICKLE)
    assert (message.data, message.id, message.attempt, message.attributes) == ([1], "m", 2, {"a": "b"})
    assert str(message.failure) == "boom" and not message.lease_lost
    message.fail(error := KeyError())
    assert message.failure is error


@each_kind
def test_a_delivered_message_can_be_pickled_and_its_copy_fails_alone(client, kind, name, short_polls):
    def handle(message):
        copy.copy(message).fail("only the copy")
        copies.extend(pickle.loads(pickle.dumps(message, each)) for each in (0, pickle.HIGHEST_PROTOCOL))

    queue, copies = Queue(client, kind, name, attempts=1), []
    queue.fill([1, 2])
    with queue.working(handle):
        wait_until(lambda: len(copies) >= 4)
    assert not queue.api.dead_letters()
    assert sorted((each.data, each.attempt, each.failure) for each in copies) == [
        (data, 1, None) for data in (1, 1, 2, 2)
    ]


def test_a_subclass_of_job_keeps_its_own_group():
    class Assigned(laneway.Job):
        def __init__(self):
            self.group = "acme"
            super().__init__()

    class Computed(laneway.AsyncJob):
        group = property(lambda self: "acme")

    assert Assigned().group == Computed().group == laneway.Job(group="acme").group == "acme"
    assert laneway.Job().group is None


def test_a_subclass_of_message_can_skip_the_constructor_and_shape_its_copies():
    class Bare(laneway.Message):
        __slots__ = ("order",)

        def __init__(self):
            self.order = 17

    class Connected(laneway.Message):
        def __getstate__(self):
            return vars(self) | {"connection": None}

    (bare := Bare()).fail("no")
    assert (str(bare.failure), copy.copy(bare).order) == ("no", 17)
    (connected := Connected(1)).connection = object()
    assert copy.copy(connected).connection is None


def test_a_transaction_takes_an_integer_as_its_lane(client, name):
    queue = Queue(client, "lane", name)
    with client.transaction() as transaction:
        transaction.send(name, "a", lane=42)
        transaction.send(queue.api, "b", lane=0)
        transaction.schedule(name, "k", "c", delay=0, lane=0)
        with pytest.raises(TypeError, match="lane must be"):
            transaction.send(name, "d", lane=True)
    assert {message.data: message.lane for message in queue.take(3)} == {"a": "42", "b": "0", "c": "0"}


def test_a_lane_queue_with_no_retry_delay_retries_at_once(client, name):
    queue, attempts = Queue(client, "lane", name, attempts=12), []
    queue.api.create(retry_delay=0)
    queue.fill([1])
    # The worker's own backoff would take minutes.
    with queue.working(lambda message: 1 / 0):
        wait_until(queue.api.dead_letters)
    queue.fill([2])
    with queue.working(
        lambda message: attempts.append(message.data) or 1 / (message.data - 2), retry_delay=600
    ):
        wait_until(lambda: attempts)
        queue.fill([3], lane="b")
        wait_until(lambda: 3 in attempts)
    assert attempts == [2, 3]


def receives(proxy):
    return [each.json["maxMessages"] for each in proxy.requests if each.path.endswith("/receive")]


def test_one_receive_fills_the_idle_handlers_from_fifo_groups(proxy, proxied, name):
    queue, before = Queue(proxied, "fifo", name), []
    for group in "abcdefgh":
        queue.fill([1, 2], group)
    all_running = threading.Barrier(8, lambda: before or before.extend(receives(proxy)))
    with queue.working(lambda message: all_running.wait(WAIT), concurrency=8):
        wait_until(
            lambda: before
            and not any(queue.api.info()["approximate"][key] for key in ("visible", "inFlight"))
        )
    # The first tells the worker what kind of queue it has.
    assert before == [1, 7]


@pytest.mark.parametrize("limits", [None, Limits(Rate(8, per=86_400, burst=8))])
def test_a_fifo_groups_next_messages_are_not_held_and_spend_nothing(proxy, proxied, name, limits):
    queue, seen, gate = Queue(proxied, "fifo", name, attempts=1), [], threading.Event()
    queue.api.create(limits=limits)
    for group in "ab":
        queue.fill(range(4), group)

    def handle(message):
        seen.append((message.lane, message.data, message.attempt))
        gate.wait(WAIT)

    with queue.working(handle, concurrency=8):
        try:
            wait_until(lambda: len(seen) == 2 and queue.api.info()["approximate"]["inFlight"] == 2)
        finally:
            gate.set()
        wait_until(lambda: len(seen) == 8)
    assert sorted(seen, key=lambda each: each[0]) == [(group, n, 1) for group in "ab" for n in range(4)]
    assert not [each for each in proxy.requests if each.path.endswith("/release")]


def test_a_long_period_without_a_burst_warns_once(client, name, caplog):
    jobs, lanes = client.message_queue(name), client.lane_queue(f"{name}-lanes")
    lanes.create()
    for rate in [Rate(1000, per=3599), Rate(1000, per=86_400, burst=0), Rate(1000, per=86_400, burst=5)]:
        jobs.create(limits=Limits(rate))
    assert caplog.messages == []
    for _ in range(2):
        jobs.create(limits=Limits(Rate(1000, per=86_400)))
        lanes.set_rate("g", Rate(10, per=3600))
    assert jobs.info()["limits"]["rate"] == {"count": 1000, "per": 86_400, "burst": 0}
    first, second = caplog.messages
    assert "every 86.4 s; pass burst=1000" in first and "every 360 s" in second


def with_new_fields(value):
    if isinstance(value, list):
        return [with_new_fields(each) for each in value]
    if not isinstance(value, dict):
        return value
    # The keys of attributes are the user's.
    known = {key: each if key == "attributes" else with_new_fields(each) for key, each in value.items()}
    return {**known, "addedLater": {"a": [1]}}


@pytest.fixture
def newer(proxy, proxied):
    """A client whose broker adds a field to every object."""

    def respond(request):
        status, body = request.forward()
        return status, body and json.dumps(with_new_fields(json.loads(body))).encode()

    proxy.respond = respond
    return proxied


@each_kind
def test_new_fields_in_the_responses_of_queues_are_ignored(newer, name, kind):
    queue = Queue(newer, kind, name, attempts=1)
    sent = queue.submit(7).result(WAIT)
    assert queue.api.find_message(sent.id)["addedLater"]
    with queue.working(lambda message: 1 / 0, retry_delay=0):
        [letter] = wait_until(queue.api.dead_letters)
    assert (letter.data, letter.failures[0].error_class) == (7, "ZeroDivisionError")
    assert queue.api.replay() == 1
    assert [message.data for message in queue.take(1)] == [7]
    if kind == "lane":
        queue.api.set_rate("g", Rate(5, burst=2))
        assert queue.api.rate("g") == Rate(5, burst=2)


def test_new_fields_in_other_responses_are_ignored(newer, name):
    queue, kv, topic = newer.message_queue(name), newer.kv(name), newer.topic(name)
    double = queue.job(name="double")(lambda job, n: job.progress(1) or n * 2)
    flow = newer.workflow()
    flow.step("all", [double.call(2)])
    job, started, worker = double.send(1), flow.start(), queue.job_worker()
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        assert (job.result(WAIT), started.wait(WAIT)["state"]) == (2, "succeeded")
    finally:
        worker.stop()
        thread.join()
    assert list(started.results("all")) == [4]

    with newer.lock(name) as permit, newer.transaction() as transaction:
        transaction.guard(permit)
        transaction.kv_put(name, "a", 1, forever=True)
        transaction.schedule(f"{name}-lanes", "k", 5, delay=3600)
    assert (kv.incr("a", forever=True).value, kv.get("a").value, len(kv.list())) == (2, 2, 1)
    timers = newer.timers(f"{name}-lanes")
    assert (timers.peek("k").data, len(timers.list()), timers.cancel("k")) == (5, 1, True)

    topic.create()
    assert topic.subscribe(queue=name) == topic.subscriptions()[0]["id"]
    assert not topic.publish(1).duplicate
    schedule = newer.schedule(name)
    schedule.put(1, queue=name, cron="@yearly")
    assert not schedule.run().duplicate
    schedule.delete()
    with pytest.raises(laneway.NotFoundError) as caught:
        schedule.info()
    assert caught.value.code == "schedule_not_found"
