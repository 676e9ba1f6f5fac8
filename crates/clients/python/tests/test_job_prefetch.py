"""Quick jobs are prefetched, and programs that relied on the opposite keep working."""

import logging
import threading
from collections import Counter

import pytest
from conftest import WAIT, wait_until, working
from sim import Simulation, runs
from sim_broker import Record
from test_worker_rules import many, states

import laneway


def prefetched(records):
    return [each for record in records for each in record.deliveries if each.is_prefetched and each.process]


def test_handlers_do_not_wait_for_the_broker_and_results_take_no_request():
    broker = Simulation(jobs := many(400, "return", 0.01)).run().broker
    # The limit is 0.5 s.
    assert runs(jobs[-1])[0].finished < 0.6
    assert "ack" not in broker.verbs[:50] and len(broker.deliveries) == 400


def test_threads_share_fewer_requests_at_the_same_speed():
    tasks, threads = (Simulation([Record("return", n % 7 / 1000) for n in range(1500)]) for _ in range(2))
    threads.has_threads = True
    assert len(threads.run().broker.verbs) < 0.8 * len(tasks.run().broker.verbs)
    assert runs(threads.records[-1])[0].finished < 1.05 * runs(tasks.records[-1])[0].finished


@pytest.mark.parametrize(("seconds", "options"), [(0, {"prefetch": 0}), (0.05, {})])
def test_slow_jobs_and_a_prefetch_of_0_get_none(seconds, options):
    Simulation(jobs := many(100, "return", seconds), **options).run()
    assert not prefetched(jobs)


def test_nothing_is_prefetched_beside_a_suspect():
    Simulation(jobs := [Record("return", 9, expiries=2), *many(100, "return", due=3)]).run()
    assert not prefetched(jobs)


@pytest.mark.parametrize("attempts", [1, 2, 5])
def test_a_crash_makes_no_dead_letter_of_a_job_that_never_started(attempts):
    quick, others = many(60, "return"), many(20, "return", limit=attempts)
    Simulation([*quick, Record("crash", limit=5), *others], concurrency=1).run()
    assert prefetched(quick) and states(quick + others) == {"succeeded"}
    assert max(each.attempts for each in others) == (2 if attempts == 5 else 1)


@pytest.mark.parametrize("act", ["return", "block"])
def test_a_job_that_is_cancelled_behind_a_slow_one_does_not_start(act):
    slow, others = Record(act, 5), many(60, "return")
    Simulation([*many(60, "return"), slow, *others], concurrency=1).run()
    # A job that is leased only after the slow one cannot have missed a cancel.
    assert prefetched(others) and min(runs(each)[0].leased for each in others) >= runs(slow)[0].finished
    assert {each.attempts for each in others} == {1}


def test_a_job_without_the_hint_goes_back_if_its_handler_is_gone():
    jobs = many(7, "return", 0.01, unique=True, due=0.5)
    simulation = Simulation([Record("return", 0.3), *jobs])
    simulation.loop.call_at(0.2, lambda: simulation.process.workers[0].set_concurrency(1))
    simulation.run()
    assert Counter(each.deliveries[0].end for each in jobs) == {"ack": 1, "release": 6}


def fill(queue, numbers, **options):
    for each in [queue.submit({"n": n}, attributes={"job": "work"}, keep=600, **options) for n in numbers]:
        yield each.result(WAIT).job_id


def declare(client, name, function, **settings):
    queue = client.message_queue(name)
    queue.job(name="work")(function)
    queue.create(**settings)
    return queue


def test_slow_jobs_after_quick_ones_spread_and_can_be_cancelled(client, name, short_polls):
    started, slow, done = [], [], threading.Event()

    def work(job, n):
        started.append(job.id)
        if len(started) > 100:
            slow.append(job.id)
            done.wait(WAIT)

    queue = declare(client, name, work)
    ids = set(fill(queue, range(110)))
    with working(queue):
        try:
            wait_until(lambda: slow and queue.info()["approximate"]["inFlight"] == 1)
            client.job(cancelled := min(ids - set(started))).cancel()
            with working(queue, concurrency=8):
                wait_until(lambda: len(slow) == 9)
                done.set()
        finally:
            done.set()
    assert Counter(started) == Counter(ids - {cancelled})


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        ({"limits": laneway.Limits(rate=laneway.Rate(10_000))}, {}),
        ({"limits": laneway.Limits(max_in_flight=50)}, {}),
        ({}, {"priority": 1}),
        ({"fair_groups": True}, {"group": "tenant"}),
    ],
    ids=["rate", "maxInFlight", "priority", "turns"],
)
def test_the_broker_still_decides_each_start(proxy, proxied, name, short_polls, settings, options):
    seen = []
    queue = declare(proxied, name, lambda job, n: seen.append(n), **settings)
    list(fill(queue, range(20), **options))
    with working(queue):
        wait_until(lambda: len(seen) == 20)
    assert {each.json["maxMessages"] for each in proxy.requests if "/receive" in each.path} == {1}


def test_a_low_limit_that_the_header_has_no_room_for_forbids_prefetch(proxy, proxied, name, short_polls):
    seen = []
    queue = declare(proxied, name, lambda job, n: seen.append(n))
    for number in range(33):
        queue.job(name=str(number), max_attempts=4)(lambda job: None)
    list(fill(queue, range(20)))
    with working(queue):
        wait_until(lambda: len(seen) == 20)
    assert not any("prefetch" in each.json for each in proxy.requests)


@pytest.mark.parametrize("status", [None, 413, 429, 507])
def test_each_result_is_stored_and_logged(client, proxy, proxied, name, short_polls, caplog, status):
    caplog.set_level(logging.INFO, "laneway")
    proxy.respond = lambda each: (status, b"") if status and "results" in each.json else each.forward()
    queue = declare(proxied, name, lambda job, n: [n, job.attempt])
    ids = list(fill(queue, range(30)))
    with working(queue, concurrency=4):
        assert [client.job(each).result(WAIT) for each in ids] == [[n, 1] for n in range(30)]
    assert all(
        caplog.text.count(f"succeeded queue={name} job=work id={each} attempt=1 ") == 1 for each in ids
    )
