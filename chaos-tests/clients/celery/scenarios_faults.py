"""Scenarios in which a broker, a worker or the network fails."""

import itertools
import signal
import threading
import time
from collections import Counter
from contextlib import suppress
from typing import Any

from kombu.exceptions import OperationalError
from rig import WAIT, Program, Relay, wait_until
from scenario import Site, differs, same

ONCE = {"running": 1, "first": 1, "second": 1, "third": 1}


def prefetch(site: Site, worker: Program) -> None:
    """The worker then runs one task until the gate opens, and holds three more."""
    site.note.delay("running", "gate")
    site.await_started(1)
    wait_until("the ack", lambda: site.held() == 0)
    for value in ("first", "second", "third"):
        worker.await_log(f"{site.note.delay(value).id}] received")


def count_starts(site: Site, workers: int) -> Counter[str]:
    site.await_started(len(ONCE))
    wait_until("an empty queue", lambda: site.held() == 0)
    wait_until("idle workers", lambda: is_idle(site, workers))
    return Counter(site.started())


def is_idle(site: Site, workers: int) -> bool:
    inspect = site.app.control.inspect(limit=workers, timeout=10)
    return all([*(ask() or {}).values()] == [[]] * workers for ask in (inspect.reserved, inspect.active))


def cut_off(site: Site, *options: str) -> Counter[str]:
    relay = Relay(site.port)
    url = site.url.replace(str(site.port), str(relay.port))
    worker = site.worker("cut", *options, CELERY_BROKER_URL=url, CELERY_RESULT_BACKEND=url)
    prefetch(site, worker)
    other = site.worker("other", "--pool", "solo")
    other.await_log(" ready.")
    relay.is_open.clear()
    site.open_gate()
    time.sleep(45)
    relay.is_open.set()
    return count_starts(site, workers=2)


@same(ONCE)
def worker_cut_off_for_45_seconds(site: Site) -> object:
    return cut_off(site)


@same(ONCE)
def worker_without_results_cut_off(site: Site) -> object:
    """No result holds this worker up, so it reaches its prefetched tasks while their leases still last."""
    site.configure(task_ignore_result=True)
    return cut_off(site)


@same(ONCE)
def threads_without_results_cut_off(site: Site) -> object:
    site.configure(task_ignore_result=True)
    return cut_off(site, "--pool", "threads")


@same(ONCE)
def broker_down_for_40_seconds(site: Site) -> object:
    # Redis would otherwise return the prefetched tasks only after an hour.
    site.configure(broker_transport_options={"visibility_timeout": 30, "unacked_restore_throttle": 1})
    worker = site.worker("a")
    prefetch(site, worker)
    site.broker.kill()
    time.sleep(40)
    site.start_broker()
    site.open_gate()
    # kombu 5.7.0 fails while it tries to return those tasks to Redis. A supervisor would start it again.
    if site.is_redis and "Unrecoverable error" in worker.log:
        site.worker("b")
    return count_starts(site, workers=1)


@same("done")
def result_backend_always_retry_outlasts_a_frozen_broker(site: Site) -> object:
    site.configure(result_backend_always_retry=True, result_backend_transport_options={"delivery_timeout": 3})
    site.worker("a")
    result = site.note.delay("done", "gate")
    site.await_started(1)
    site.broker.process.send_signal(signal.SIGSTOP)
    site.open_gate()
    time.sleep(15)
    # It never applies the writes that have timed out.
    site.broker.kill()
    site.start_broker()
    return result.get(WAIT)


@differs("Killed worker", redis=["running"], laneway=["first", "running", "second", "third"])
def worker_and_broker_killed_together(site: Site) -> object:
    worker = site.worker("a")
    prefetch(site, worker)
    worker.kill()
    site.broker.kill()
    site.start_broker()
    site.worker("b").await_log(" ready.")
    with suppress(TimeoutError):
        wait_until("the prefetched tasks", lambda: len(site.started()) == len(ONCE), seconds=60)
    return sorted(site.started())


@differs("Revoked task", redis="SUCCESS", laneway="REVOKED")
def revoked_countdown_and_a_new_worker(site: Site) -> object:
    worker = site.worker("a")
    worker.await_log(" ready.")
    result = site.note.apply_async(["revoked"], countdown=40)
    assert site.app.control.revoke(result.id, reply=True, limit=1, timeout=WAIT)
    worker.stop()
    worker = site.worker("b")
    wait_until("the task's end", lambda: "Discarding revoked" in worker.log or "succeeded" in worker.log)
    assert bool(site.started()) == (result.state == "SUCCESS")
    return result.state


@differs("Task that kills its process", redis="PENDING", laneway="FAILURE")
def task_that_always_kills_its_process(site: Site) -> object:
    site.configure(
        task_acks_late=True, task_reject_on_worker_lost=True, broker_transport_options={"max_restarts": 1}
    )
    site.worker("a")
    result = site.app.send_task("crash")
    wait_until("a result or a fourth start", lambda: result.ready() or len(site.started()) >= 4)
    return result.state


def send(site: Site, value: str, **options: Any) -> str:
    began = time.monotonic()
    try:
        site.note.apply_async([value], **options)
    except OperationalError:
        return "refused" if time.monotonic() - began < WAIT / 8 else "blocked"
    return "sent"


def connect_and_kill_broker(site: Site) -> None:
    site.configure(task_ignore_result=True, broker_transport_options={"delivery_timeout": WAIT})
    site.note.delay("before")
    site.broker.kill()


@same({"many": "sent", "none": "refused", "two": "refused", "held": 2})
def send_obeys_its_retry_policy(site: Site) -> object:
    connect_and_kill_broker(site)
    restart = threading.Timer(5, site.start_broker)
    restart.start()
    outcome = {"many": send(site, "a", retry_policy={"max_retries": 1000})}
    restart.join()
    site.broker.kill()
    outcome["none"] = send(site, "b", retry=False)
    outcome["two"] = send(site, "c", retry_policy={"max_retries": 2})
    site.start_broker()
    return {**outcome, "held": site.held()}


@differs("Send in an outage", redis="refused", laneway="sent")
def send_with_the_default_policy(site: Site) -> object:
    connect_and_kill_broker(site)
    restart = threading.Timer(20, site.start_broker)
    restart.start()
    outcome = send(site, "during")
    restart.cancel()
    restart.join()
    return outcome


@differs("Full memory", redis="the worker ends", laneway={"SUCCESS": 20})
def results_have_filled_the_memory(site: Site) -> object:
    site.broker.stop()
    site.start_broker(memory_bytes=8 << 20)
    ids = [site.note.delay(number).id for number in range(20)]
    site.configure(result_backend_transport_options={"delivery_timeout": 3})
    try:
        for number in itertools.count():
            # Laneway keeps values on disk, so long ids fill it sooner.
            site.app.backend.set(f"celery-task-meta-{number:0400}".encode(), "x" * 1000)
    except Exception as error:
        assert "memory" in str(error), error
    site.configure()
    worker, results = site.worker("a"), [site.app.AsyncResult(task) for task in ids]
    wait_until("the results", lambda: worker.has_ended or all(result.ready() for result in results))
    return "the worker ends" if worker.has_ended else Counter(result.state for result in results)
