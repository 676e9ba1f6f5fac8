"""Scenarios without faults: canvas, results, order, monitoring, and the previous release beside this one."""

import json
import re
import sys
import threading
from contextlib import suppress
from datetime import datetime, timedelta, timezone

from celery import chord, group
from celery.exceptions import TimeoutError as ResultTimeout
from rig import WAIT, get, wait_until
from scenario import MANUAL, Site, differs, same


@same({"chain": 3, "group": [0, 1, 2], "chord": 3, "retried": 2, "failed": "KeyError", "expired": "REVOKED"})
def canvas(site: Site) -> object:
    site.worker("a")
    tasks = site.app.tasks
    members = [site.note.s(number) for number in range(3)]
    expired = site.note.apply_async(["late"], countdown=2, expires=1)
    expired.get(WAIT, propagate=False)
    return {
        "chain": (site.note.s([1, 2]) | tasks["total"].s())().get(WAIT),
        "group": group(members)().get(WAIT),
        "chord": chord([site.note.s(1), site.note.s(2)], tasks["total"].s())().get(WAIT),
        "retried": tasks["retry_twice"].delay().get(WAIT),
        "failed": type(tasks["fail"].delay().get(WAIT, propagate=False)).__name__,
        "expired": expired.state,
    }


@same([1, [2, 3], "KeyError", 4])
def rpc_backend(site: Site) -> object:
    site.configure(result_backend="rpc://")
    site.worker("a")
    outcome = [
        site.note.delay(1).get(WAIT),
        group(site.note.s(2), site.note.s(3))().get(WAIT),
        type(site.app.send_task("fail").get(WAIT, propagate=False)).__name__,
    ]
    polled = site.note.delay(4)
    wait_until("the result", polled.ready)
    return [*outcome, polled.result]


@same(True)
def backlog_of_200_runs_nearly_in_order(site: Site) -> object:
    site.configure(task_ignore_result=True)
    for number in range(200):
        site.note.delay(number)
    site.worker("a")
    order = site.await_started(200)
    assert sorted(order) == list(range(200))
    # The manual gives this bound for a standard queue.
    return all(number - place <= 32 for place, number in enumerate(order)) or order


@differs("Countdown and ETA", redis="inspect scheduled", laneway="the console")
def waiting_task_is_found_by_its_id(site: Site) -> object:
    site.worker("a", "--pool", "solo")
    due = datetime.now(timezone.utc) + timedelta(minutes=30)
    task = site.note.apply_async(["an argument"], eta=due).id
    site.note.delay("later").get(WAIT)
    place, shown = "inspect scheduled", str(site.app.control.inspect(limit=1, timeout=WAIT).scheduled())
    if task not in shown:
        place, shown = "the console", str(get(site.port, f"/v1/messages/{task}"))
    assert all(part in shown for part in ("note", "an argument", f"{due:%Y-%m-%dT%H:%M:%S}")), shown
    return place


@differs("Queue length", redis={"LLEN": 3}, laneway={"laneway_message_queue_visible": 3})
def queue_length_for_exporters(site: Site) -> object:
    for number in range(3):
        site.note.delay(number)
    if site.is_redis:
        return {"LLEN": site.redis().llen("celery")}
    series = re.compile(r'^(laneway_message_queue_visible){.*queue="celery"} (3)$', re.M)
    found = wait_until("the series", lambda: series.search(get(site.port, "/metrics/detailed") or ""))
    assert found[1] in MANUAL
    return {found[1]: int(found[2])}


@same({"a@test"})
def flower_with_only_variables(site: Site) -> object:
    site.worker("a", "--task-events")
    port = site.rig.free_port()
    command = [sys.executable, "-m", "celery", "flower", "--address=127.0.0.1", f"--port={port}"]
    site.rig.start("flower", *command, variables={"FLOWER_UNAUTHENTICATED_API": "1"})
    wait_until("a heartbeat", lambda: "true" in (get(port, "/api/workers?status=1") or ""))
    site.note.delay(1)
    tasks = wait_until("the task", lambda: json.loads(get(port, "/api/tasks?state=SUCCESS") or "{}"))
    return {task["worker"] for task in tasks.values()}


@differs("Gossip", redis=True, laneway=False)
def workers_gossip(site: Site) -> object:
    worker = site.worker("a", "--pool", "solo", "--loglevel", "debug")
    worker.await_log(" ready.")
    return "Starting Gossip" in worker.log


@differs("Sizes", redis="sent", laneway="refused")
def argument_of_5_mib(site: Site) -> object:
    try:
        site.note.delay("x" * (5 << 20))
    except Exception as error:
        assert str(4 << 20) in str(error), error
        return "refused"
    return "sent"


@differs("`result.then()`", redis=True, laneway=False)
def callback_runs_while_another_result_is_awaited(site: Site) -> object:
    called, first = threading.Event(), site.note.delay(1)
    first.then(lambda _: called.set())
    site.worker("a", "--pool", "solo")
    site.await_started(1)
    site.note.delay(2).get(WAIT)
    # A result that is already there is not awaited, so this one never comes.
    with suppress(ResultTimeout):
        site.note.AsyncResult("never").get(2)
    return called.is_set()


@same([[[200_000, 200_000], [3, 3], 2]] * 2)
def previous_release_beside_this_one(site: Site) -> object:
    """Each client gets a large result and a chord's callback from each worker, and pings both."""
    site.worker("old", "--queues", "old", **site.previous_release)
    site.worker("new", "--queues", "new")
    members = "[note.s(1).set(queue='old'), note.s(2).set(queue='new')]"
    work = f"""[
        [len(note.apply_async(['x' * 200_000], queue=q).get({WAIT})) for q in ('old', 'new')],
        [chord({members}, signature('total', queue=q))().get({WAIT}) for q in ('old', 'new')],
        len(app.control.ping(limit=2, timeout={WAIT})),
    ]"""
    return [site.evaluate(work, **site.previous_release), site.evaluate(work)]
