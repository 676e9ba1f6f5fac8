"""The worker's rules on a virtual clock. LANEWAY_TEST_SEED replays a seed; LANEWAY_TEST_SEEDS runs more."""

import logging
import math
import os
import random

import pytest
from sim import BAD, Simulation, runs
from sim_broker import Record, text_of

# A fixture clears these variables before each test.
SEED, SEEDS = os.environ.get("LANEWAY_TEST_SEED"), os.environ.get("LANEWAY_TEST_SEEDS")

ACTS = ["raise", "fail", "give up", "retry after", "postpone", "sleep", "progress", "hang", "thread"]
ACTS += ["memo", "wait"]
BLOCKING = ["block", "await, block"]


def draw_job(draw, act):
    record = Record(act, draw.choice([0, 0.01, 1, 8]), due=draw.choice([0, 0, draw.uniform(0, 30)]))
    record.name = draw.choice(["work"] * 6 + ["once", "new"])
    record.limit = None if record.name == "once" else draw.choice([None, None, 1, 1, 3])
    record.group, record.unique = draw.choice([(None, False)] * 3 + [("a", False), (None, True)])
    if act in BLOCKING:
        record.seconds = draw.choice([0.5, 5, 9])
    elif act == "hang":
        record.name, record.seconds = draw.choice(["retry", "wait"]), 30
    elif act == "crash":
        record.seconds, record.limit = 0.5, 5
    elif act == "thread":
        record.seconds = 50
    return record


def scenario(seed):
    """Each seed has only some of the features, so that they do not mask each other."""
    draw = random.Random(seed)

    def some(choices, share=0.4):
        return [each for each in choices if draw.random() < share]

    acts = ["return", *some(ACTS), *some(["sleep", "thread"], 0.3) * 3, *some(BLOCKING, 0.2) * 8]
    records = [draw_job(draw, act) for act in some(["crash"], 0.25) + draw.choices(acts, k=16)]
    if draw.random() < 0.25:
        records += [Record(act, queue="rows", limit=1000) for act in ["return"] * 7 + [BAD[0]]]
    names = some(["deploy", "deploy", "cancel", "resize", "low_disk"], 0.3)
    names += some([draw.choice(["outage", "cut_off"])], 0.6)
    events = [(draw.uniform(0.1, draw.choice([1, 8, 40])), name) for name in names]
    if draw.random() < 0.4:
        # A backlog of quick jobs makes the worker prefetch when it meets the others.
        records[:0] = many(60, "return", draw.choice([0, 0.01])) + many(draw.choice([0, 30]), "return", 0.2)
        events += [(draw.uniform(0.03, 0.1), name) for name in some(["kill", "deploy"], 0.2)]
    simulation = Simulation(records, events, some([413, 429, 503, 507, "lost", "late"]), seed)
    simulation.has_threads = set(BLOCKING).isdisjoint(acts) and draw.random() < 0.5
    return simulation


def test_the_rules_hold(caplog):
    caplog.set_level(logging.INFO if SEED else logging.CRITICAL, "laneway")
    first = int(SEED or 0)
    for seed in range(first, first + int(SEEDS or (1 if SEED else 50))):
        try:
            scenario(seed).run()
        except BaseException:
            print(f"replay with LANEWAY_TEST_SEED={seed}")
            raise


def test_a_seed_replays():
    def trace(seed):
        return [(each.record.id, each.started, each.end) for each in scenario(seed).run().broker.deliveries]

    assert [trace(seed) for seed in range(3)] == [trace(seed) for seed in range(3)]


def many(count, *arguments, **fields):
    return [Record(*arguments, **fields) for _ in range(count)]


def states(records):
    return {each.state for each in records}


def overlap(deliveries):
    return max(each.started for each in deliveries) < min(each.finished for each in deliveries)


@pytest.mark.parametrize(("act", "repeats"), [("block", 0), ("await, block", 0), ("block in a task", 8)])
def test_forty_jobs_that_block_succeed(act, repeats):
    Simulation(jobs := many(40, act, 5)).run()
    assert states(jobs) == {"succeeded"}
    assert sum(len(runs(each)) for each in jobs) <= 40 + repeats


@pytest.mark.parametrize(("stall", "seconds"), [(5, 1), (20, 20)])
def test_a_thousand_handlers_wait_at_once_after_a_stall(stall, seconds):
    jobs = many(1000, "return", seconds, due=1)
    Simulation([Record("block", stall), *jobs], concurrency=1000).run()
    assert overlap([runs(each)[0] for each in jobs])


@pytest.mark.parametrize("act", BLOCKING)
def test_waiting_for_a_renewal_does_not_time_a_handler_out(act):
    Simulation(jobs := many(8, act, 2.5), timeout=5).run()
    assert [len(each.deliveries) for each in jobs] == [1] * 8


@pytest.mark.parametrize("place", [0, 7])
@pytest.mark.parametrize(("attempts", "crash", "seconds"), [(3, 1, 5), (10, 1, 5), (10, 20, 40)])
def test_only_the_job_that_crashes_is_a_dead_letter(attempts, crash, seconds, place):
    bad, good = Record("crash", crash, limit=attempts), many(7, "return", seconds, limit=attempts)
    Simulation([*good[:place], bad, *good[place:]]).run()
    assert (bad.state, states(good)) == ("dead", {"succeeded"})


def test_one_kill_costs_no_concurrency():
    Simulation(jobs := many(8, "return", 5), [(1, "kill")]).run()
    assert overlap([runs(each)[1] for each in jobs])


def test_only_last_attempts_wait_for_a_suspect():
    suspect, last, other = Record("return", 9, expiries=4), Record("return", 1, limit=1), Record("return", 1)
    Simulation([suspect, last, other]).run()
    assert overlap(runs(suspect) + runs(other)) and not overlap(runs(suspect) + runs(last))


def test_after_two_kills_the_jobs_start_a_second_apart():
    Simulation(jobs := many(8, "return", 6), [(1, "kill"), (34, "kill")]).run()
    starts = [runs(each)[2].started for each in jobs]
    assert max(starts) - min(starts) < 10


@pytest.mark.parametrize(("expiries", "bound"), [(2, 1), (3, 1), (4, 60)])
@pytest.mark.parametrize("kinds", ["suspect last", "last suspect", "suspect suspect"])
def test_a_parent_keeps_its_child_out_only_for_a_time(kinds, expiries, bound):
    first, second = ({"limit": 1} if each == "last" else {"expiries": expiries} for each in kinds.split())
    child = Record("return", due=math.inf, **second)
    Simulation([parent := Record("return", child=child, **first), child]).run()
    assert bound - 0.1 <= runs(child)[0].started - runs(parent)[0].started < bound + 3


STALLS = [(at, "stall") for at in (1, *range(20, 200, 8))]


def test_the_applications_stalls_cost_an_embedded_worker_no_concurrency():
    Simulation(jobs := many(100, "return", 5), STALLS, is_embedded=True, concurrency=50).run()
    assert overlap([runs(each)[0] for each in jobs[50:]])


@pytest.mark.parametrize("is_embedded", [False, True])
def test_parents_that_wait_do_not_keep_their_children_out_during_stalls(is_embedded):
    children = many(10, "return", due=math.inf)
    parents = [Record("return", 25, child=each) for each in children]
    Simulation(parents + children, STALLS, is_embedded=is_embedded, concurrency=50).run()
    assert max(runs(each)[0].finished for each in parents) < 40


def test_a_stop_fails_a_job_that_has_timed_out_and_is_waited_for():
    Simulation([job := Record("hang", 600, "wait")], [(5, "deploy")]).run()
    assert [each.end for each in runs(job)] == ["nack", "ack"] and "timed out" in job.error


def test_deploys_use_no_attempt_and_repeat_no_only_attempt():
    twice, once = Record("thread", 600, limit=2), Record("thread", 600, limit=1)
    Simulation([twice, once], [(10, "deploy"), (100, "deploy")]).run()
    assert [each.end for each in runs(twice)] == ["release", "release", "ack"]
    assert (len(runs(once)), once.error) == (1, "interrupted by shutdown")


@pytest.mark.parametrize("is_embedded", [False, True])
@pytest.mark.parametrize("seconds", [20, 600])
def test_an_outage_does_not_prolong_a_stop_beyond_30_seconds(is_embedded, seconds):
    events = [(4, "outage"), (5, "deploy")]
    simulation = Simulation([Record("thread", seconds)], events, is_embedded=is_embedded, lease_seconds=60)
    was_stopping = []
    simulation.loop.call_at(36, lambda: was_stopping.append(simulation.process.is_stopping))
    simulation.run()
    assert was_stopping == [False]


def test_a_stop_outlasts_a_failover_that_begins_as_its_handlers_end():
    simulation = Simulation([job := Record("thread", 600)], [(5, "deploy")])
    simulation.loop.call_at(30.5, setattr, simulation, "down_until", 40)
    simulation.run()
    assert runs(job)[0].end == "release"


@pytest.mark.parametrize(("name", "unique"), [("retry", False), ("retry", True), ("wait", False)])
def test_a_call_that_hangs_is_logged_and_retried(name, unique, caplog):
    Simulation([job := Record("hang", 45, name, unique=unique)]).run()
    first, second = runs(job)
    assert (job.state, second.started >= first.started + 45) == ("succeeded", name == "wait" or unique)
    assert "timed out after 2 s" in job.error and "runs on after its timeout" in caplog.text


@pytest.mark.parametrize(("events", "state"), [([(5, "deploy")], "succeeded"), ([], "dead")])
def test_an_unknown_job_waits_for_a_deploy_but_not_for_ever(events, state, caplog):
    Simulation([job := Record("return", name="new", limit=1)], events, retry_delay=0).run()
    assert job.state == state and "last time" not in caplog.text


@pytest.mark.parametrize(("event", "seconds"), [("outage", 1), ("outage", 35), ("low_disk", 1)])
def test_a_sleep_arrives_and_holds_up_no_other_job(event, seconds):
    sleeper, other = Record("sleep", seconds), Record("return")
    Simulation([sleeper, other], [(0.5, event)], concurrency=1).run()
    assert [each.end for each in runs(sleeper)] == ["sleep", "ack"]
    assert event == "outage" or runs(other)[0].started < 2


@pytest.mark.parametrize("event", ["outage", "cut_off"])
def test_an_only_attempt_outlasts_its_lease_unless_it_has_a_key(event):
    jobs = [Record("return", 35, limit=1, **key) for key in ({}, {"unique": True}, {"group": "a"})]
    Simulation([*jobs, Record("return", due=50)], [(1, event)]).run()
    assert [[run.job.cancelled for run in runs(each)] for each in jobs] == [[False], [True], [True]]


@pytest.mark.parametrize("event", ["deploy", "kill", "outage", "cut_off", "low_disk"])
def test_memos_and_output_outlast_an_event(event):
    jobs = many(4, "memo", 40)
    Simulation(jobs, [(55, event)], [413, 503, "lost", "late"]).run()
    assert states(jobs) == {"succeeded"}
    assert {text_of(each.deliveries[-1]) for each in jobs} == {"aA.bB.cC."}


@pytest.mark.parametrize("event", ["deploy", "kill", "outage", "cut_off", "low_disk"])
@pytest.mark.parametrize("at", [1, 3, 6])
def test_waits_outlast_an_event(event, at):
    jobs = many(4, "wait", 2)
    Simulation(jobs, [(at, event)], [413, 503, "lost", "late"]).run()
    assert states(jobs) == {"succeeded"}
