"""A job's id, record, retries and error reports."""

import asyncio
import json
import logging
import pickle
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta

import pytest
from conftest import WAIT, wait_until, working
from test_job_functions import error_of

import laneway

pytestmark = pytest.mark.usefixtures("short_polls")


@pytest.fixture
def queue(client, name):
    return client.message_queue(name)


def errors(caplog):
    return [each for each in caplog.records if each.levelno == logging.ERROR]


def test_max_attempts_can_exceed_the_queues_and_only_the_last_failure_is_an_error(queue, caplog):
    broken = queue.job(name="broken", max_attempts=25, backoff=0)(lambda job: {}[job.max_attempts])
    with working(queue):
        error_of(handle := broken.send())
    [report] = errors(caplog)
    assert handle.status()["attempts"] == 25
    assert repr(report.exc_info[1]) == "KeyError(25)" and handle.id in report.getMessage()


def test_the_queues_last_attempt_is_an_error_too(queue, caplog):
    queue.create(dead_letter_queue=f"{queue.name}-dead", max_receives=2)
    broken = queue.job(name="broken")(lambda job: {}[job.attempt])
    with working(queue, retry_delay=0):
        error_of(broken.send())
    assert [each.exc_info[1].args for each in errors(caplog)] == [(2,)]


def test_the_broker_applies_a_jobs_backoff_and_a_sends_options_come_first(queue):
    queue.create(dead_letter_queue=f"{queue.name}-dead")
    broken = queue.job(name="broken", max_attempts=1, backoff=laneway.Backoff(3600))(lambda job: 1 / 0)
    with working(queue, retry_delay=0):
        slow, quick = broken.options(max_attempts=2).send(), broken.options(max_attempts=3, backoff=0).send()
        error_of(quick)
        wait_until(lambda: slow.status()["waitingFor"])
    assert (quick.status()["attempts"], slow.status()["attempts"], slow.status()["waitingFor"]) == (
        3,
        1,
        "retry",
    )


def test_classes_of_errors(queue):
    @queue.job(max_attempts=2, backoff=0, retry_on=(OSError, KeyError), give_up_on=PermissionError)
    def fetch(job, kind: str):
        raise {
            "os": TimeoutError(),
            "denied": PermissionError(),
            "other": ValueError(),
            "after": laneway.RetryAfter(0),
        }[kind]

    with working(queue):
        handles = [fetch.send(kind) for kind in ("os", "denied", "other", "after")]
        assert {error_of(handle).reason for handle in handles} == {"deadLettered"}
    assert [handle.status()["attempts"] for handle in handles] == [2, 1, 1, 2]


@pytest.mark.parametrize(("attempts", "state"), [(1, "failed"), (2, "ready")])
def test_a_shutdown_does_not_repeat_a_job_that_allows_one_attempt(queue, attempts, state):
    started = threading.Event()

    @queue.job(max_attempts=attempts)
    async def hang(job):
        started.set()
        await asyncio.sleep(WAIT)

    handle = hang.send()
    with working(queue, shutdown_timeout=0):
        assert started.wait(WAIT)
    assert handle.status()["state"] == state


def test_a_chosen_id_is_sent_once(queue):
    id, function = uuid.uuid4(), queue.job(name="nothing")(lambda job: None)
    first, second = (function.options(job_id=each).send() for each in (id, id.hex.upper()))
    assert (first.id, second.id, first.duplicate, second.duplicate) == (str(id), str(id), False, True)
    with pytest.raises(ValueError, match="job_id must be a UUID"):
        function.options(job_id="order-7").send()


def test_the_jobs_id_finds_moves_cancels_and_replays_it(client, queue):
    faults = [KeyError("price")]

    @queue.job(max_attempts=1)
    def checkout(job, item: str):
        if faults:
            raise faults.pop()

    later = checkout.options(delay=3600).send("tea")
    assert json.loads(queue.find_message(later.id)["body"]) == {"item": "tea"}
    assert queue.reschedule(later.id, delay=7200) and queue.cancel(later.id)
    with working(queue):
        error_of(failed := checkout.send("jam"))
        [listed] = client.jobs(queue=queue.name, name="checkout", state="failed", since=timedelta(days=1))
        assert listed["id"] == failed.id
        assert queue.replay(failed.id) == 1
        wait_until(lambda: failed.status()["state"] == "succeeded")
    assert [job["id"] for job in client.jobs(queue=queue.name)] == [failed.id, later.id]


def test_a_transaction_sends_a_call_once_and_returns_its_handle(proxy, proxied, name):
    queue = proxied.message_queue(name)
    double = queue.job(name="double", max_attempts=20)(lambda job, n: n * 2)
    proxy.fail_once("/api/v1/transaction")
    with proxied.transaction() as transaction:
        handle = transaction.send(double.call(2))
    assert (queue.info()["approximate"]["visible"], handle.status()["maxAttempts"]) == (1, 20)
    with working(queue):
        assert handle.result(WAIT) == 4


def test_a_message_without_a_record_has_a_stable_id(queue):
    ids = []
    queue.job(name="old", backoff=0)(lambda job: ids.append(job.id) or 1 / (len(ids) - 1))
    queue.create(dead_letter_queue=f"{queue.name}-dead")
    sent = queue.send({}, attributes={"job": "old"})
    with working(queue):
        wait_until(lambda: len(ids) == 2)
    assert ids == [sent.id] * 2


def test_a_declared_job_is_typed_and_never_served(url, queue):
    @queue.declare("resize", max_attempts=20)
    def remote(url: str, width: int = 1) -> tuple[str, int]: ...

    for wrong in (lambda: remote.send(width="1"), lambda: remote(laneway.Job(), "a")):
        with pytest.raises(TypeError, match="'resize'"):
            wrong()
    with pytest.raises(ValueError, match="has no jobs"):
        queue.job_worker()
    queue.job(name="own")(lambda job: None)
    handle = remote.send("a.png", 2)
    with working(queue):
        assert wait_until(lambda: handle.status()["error"]) == 'unknown job "resize"'
    with laneway.Client(url) as service:
        service.message_queue(queue.name).job(name="resize")(lambda job, url, width: [url, width])
        with working(service.message_queue(queue.name)):
            assert handle.result(WAIT) == ("a.png", 2)


def test_a_blocking_program_sends_an_async_job_from_any_thread(queue):
    loops = set()

    @queue.job
    async def fetch(job, n: int) -> int:
        loops.add(asyncio.get_running_loop())
        await asyncio.sleep(0)
        return n if n < 10 else await asyncio.to_thread(fetch.send(n - 10).result, WAIT)

    assert asyncio.run(fetch(laneway.Job(), 1)) == 1
    loops.clear()
    with working(queue, concurrency=4), ThreadPoolExecutor(2) as views:
        assert list(views.map(lambda n: fetch.send(n).result(WAIT), [1, 2, 13])) == [1, 2, 3]
    assert len(loops) == 1


def test_a_call_is_still_a_plain_value(queue):
    call = queue.job(name="double", max_attempts=2)(lambda job, n: n).call(1)
    assert call == pickle.loads(pickle.dumps(call)) == laneway.JobCall(queue.name, "double", {"n": 1})


def test_a_send_that_needs_a_higher_level_fails_alone(proxy, name):
    async def main():
        async with laneway.AsyncClient(proxy.url) as client:
            await (queue := client.message_queue(name)).create()
            sends = [queue.send(1, keep=60, max_attempts=2), queue.send(2)]
            return await asyncio.gather(*sends, return_exceptions=True)

    refusal = 409, b'{"error": {"code": "conflict", "message": "refused"}}'
    proxy.respond = lambda request: refusal if b"maxAttempts" in request.body else request.forward()
    refused, sent = asyncio.run(main())
    assert (refused.code, sent.duplicate) == ("conflict", False)


def test_the_list_takes_an_age_in_seconds_and_a_name_of_any_length(client, queue):
    job = queue.job(name="é" * 63 + "a€ and more")(lambda job: None)
    handle = job.send()
    assert [each["id"] for each in client.jobs(queue=queue.name, name=job.name, since=3600)] == [handle.id]
    for since in (1_800_000_000, -1, float("nan"), "1h", datetime(2026, 1, 1)):
        with pytest.raises(ValueError, match=r"since must be an age .* or a datetime with a time zone, not"):
            next(client.jobs(since=since))


def test_an_async_job_fails_with_an_exception_that_is_false(queue):
    class Problems(Exception):
        def __len__(self):
            return 0

    @queue.job(max_attempts=1)
    async def check(job):
        raise Problems("none listed")

    with working(queue):
        assert "none listed" in error_of(check.send()).error
