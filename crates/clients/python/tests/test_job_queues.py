"""A queue for jobs gets defaults under which no job is deleted unnoticed."""

import asyncio
from datetime import timedelta

import pytest
from conftest import WAIT, wait_until, working
from test_job_functions import error_of

from laneway import AsyncClient, AuthError, Client, Limits
from laneway.testing import dev_broker

pytestmark = pytest.mark.usefixtures("short_polls")

DAY = 86_400
DEFAULTS = 14 * DAY, True, 10


def summary(queue):
    info = queue.info()
    attempts = info["redrive"] and info["redrive"]["maxReceiveCount"]
    return info["retention"], info.get("deadLetterOnRetention", False), attempts


def test_a_job_waits_for_14_days_and_its_dead_letter_for_14_more():
    with dev_broker() as broker, Client(broker) as client:
        queue, late = client.message_queue("math"), client.message_queue("late")
        add = queue.job(name="add")(lambda job, a, b: a + b)
        waiting, brief = add.options(keep=30 * DAY).send(2, 3), add.options(ttl=60).send(0, 0)
        failing = late.job(name="fail", max_attempts=1)(lambda job: 1 / 0).send()
        broker.advance(61)
        assert error_of(brief).reason == "expired"

        broker.advance(timedelta(days=13))
        assert (waiting.status()["state"], queue.dead_letters()) == ("ready", [])
        with working(late):
            error_of(failing)
        broker.advance(timedelta(days=1))
        error = error_of(waiting)
        assert (error.reason, error.error) == ("deadLettered", "expired")

        broker.advance(timedelta(days=12))
        assert (len(late.dead_letters()), queue.replay()) == (1, 1)
        with working(queue):
            assert waiting.result(WAIT) == 5


def test_workflows_transactions_and_workers_create_the_same_queue(client, name):
    queues = [client.message_queue(f"{name}-{n}") for n in range(3)]
    jobs = [queue.job(name="job")(lambda job: None) for queue in queues]
    flow = client.workflow()
    flow.step("only", [jobs[0].call()])
    flow.start()
    with client.transaction() as transaction:
        transaction.send(jobs[1].call())
    queues[2].job(name="daily", every=DAY)(lambda job: None)
    with working(queues[2]):
        wait_until(lambda: any(each["name"] == f"{name}-2.daily" for each in client.schedules()))
    assert [summary(queue) for queue in queues] == [DEFAULTS] * 3


def test_a_job_ends_in_a_queue_that_was_created_with_limits(client, name):
    queue = client.message_queue(name)
    once = queue.job(name="once", max_attempts=1)(lambda job: 1 / 0)
    for _ in range(2):
        queue.create(limits=Limits(max_in_flight=2))
    assert (summary(queue), queue.info()["limits"]["maxInFlight"]) == (DEFAULTS, 2)
    with working(queue):
        assert error_of(once.send()).reason == "deadLettered"


@pytest.mark.parametrize(
    ("suffix", "settings", "expected"),
    [
        ("", {"fifo": True}, DEFAULTS),
        ("", {"retention": 60, "dead_letter_on_retention": False}, (60, False, 10)),
        ("", {"dead_letter_queue": "shared-dead"}, (14 * DAY, True, 5)),
        ("x" * 48, {}, (14 * DAY, False, None)),
    ],
)
def test_create_fills_in_only_what_is_missing_and_possible(url, client, name, suffix, settings, expected):
    async def create():
        async with AsyncClient(url) as other:
            other.message_queue(name + suffix).declare("job")(lambda: None)
            await other.message_queue(name + suffix).create(**settings)

    asyncio.run(create())
    assert summary(client.message_queue(name + suffix)) == expected


@pytest.mark.parametrize("has_dead_letter_queue", [False, True])
def test_an_existing_queue_stays_as_it_is_and_its_worker_warns_of_endless_retries(
    client, name, caplog, has_dead_letter_queue
):
    queue = client.message_queue(name)
    queue.create(**{"dead_letter_queue": f"{name}-dead"} if has_dead_letter_queue else {})
    job = queue.job(name="job")(lambda job: None)
    queue.create()
    with working(queue):
        job.send().result(WAIT)
    assert summary(queue) == (4 * DAY, False, 5 if has_dead_letter_queue else None)
    assert ["keep retrying" in each for each in caplog.messages] == ([] if has_dead_letter_queue else [True])


def test_a_key_that_cannot_change_queues_can_repeat_its_create(proxy, proxied, name):
    proxy.respond = lambda each: (403, b"") if each.method == "PATCH" else each.forward()
    queue = proxied.message_queue(name)
    queue.declare("job")(lambda: None)
    for _ in range(2):
        queue.create(retention=60)
    with pytest.raises(AuthError):
        queue.create(retention=120)


@pytest.mark.parametrize("fifo", [False, True])
@pytest.mark.parametrize("order", [1, -1])
def test_services_with_and_without_jobs_make_the_same_create(proxy, proxied, name, fifo, order):
    proxy.respond = lambda each: (403, b"") if each.method == "PATCH" else each.forward()
    with Client(proxy.url) as other:
        queues = [proxied.message_queue(name), other.message_queue(name)]
        queues[0].declare("job")(lambda: None)
        for queue in queues[::order]:
            queue.create(fifo=fifo, limits=Limits(max_in_flight=2))
            with pytest.raises(AuthError):
                queue.create(fifo=fifo, limits=Limits(max_in_flight=3))
    assert summary(queues[0]) == (DEFAULTS if order == 1 else (4 * DAY, False, None))


def test_the_defaults_can_be_declined_or_asked_for(client, name):
    declined, asked = client.message_queue(name), client.message_queue(f"{name}-asked")
    job = declined.declare("job")(lambda: None)
    declined.create(job_defaults=False)
    job.send()
    asked.create(job_defaults=True)
    assert (summary(declined), summary(asked)) == ((4 * DAY, False, None), DEFAULTS)


def test_a_create_that_parks_with_the_default_attempts_can_be_repeated(client, name):
    queue = client.message_queue(name)
    queue.declare("job")(lambda: None)
    for _ in range(2):
        queue.create(fifo=True, on_exhausted="park")
    assert (summary(queue), queue.info()["onExhausted"]) == (DEFAULTS, "park")
