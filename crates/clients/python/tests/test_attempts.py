"""A job that never started has used no attempt, and one that has used them all does not start."""

import asyncio
import json
import threading

import pytest
from conftest import WAIT, wait_until, working
from test_job_functions import error_of
from test_work_command import Shop, each_mode

from laneway import AsyncClient, Client, JobError, api
from laneway._jobs.functions import unknown_job

pytestmark = pytest.mark.usefixtures("short_polls")

JOBS = """
import os
import laneway

def blocking(job, n: int = 0):
    with open(job.id, "a") as file:
        print(job.attempt, file=file)

async def awaiting(job):
    blocking(job)

queue = laneway.Client().message_queue(os.environ["QUEUE"])
other = laneway.AsyncClient().message_queue(os.environ["QUEUE"] + "-async")
queue.job(blocking), queue.job(awaiting), other.job(awaiting)
"""

UNAVAILABLE = 503, b'{"error": {"code": "unavailable", "message": "no leader"}}'
EXPIRED = 200, b'{"results": [{"error": {"code": "receipt_expired", "message": "", "retryable": false}}]}'


def starts(proxy):
    return [each for each in proxy.requests if each.path.endswith("/start")]


def abandon(client, queue):
    """Uses an attempt as a worker does that dies."""
    receive = api.post_v1_queues_id_receive(queue, body={"visibilityTimeout": 1, "waitTime": 5})
    wait_until(lambda: client.call(receive)["messages"])


@each_mode
def test_a_last_attempt_runs_only_after_its_start_is_confirmed(tmp_path, proxy, client, name, mode):
    shop, responses = Shop(tmp_path, proxy.url, client, name), []
    (tmp_path / "jobs.py").write_text(JOBS)
    proxy.respond = lambda each: responses.pop() if responses and "/start" in each.path else each.forward()

    def send(job, suffix="", attempts=1, **arguments):
        stub = client.message_queue(name + suffix).declare(job, max_attempts=attempts)
        return stub(lambda **arguments: None).send(**arguments)

    with shop.working("jobs", mode, "1"):
        send("blocking", attempts=2).result(WAIT)
        assert "invalid arguments" in error_of(send("blocking", n="text")).error
        assert not starts(proxy)
        for job, suffix in [("blocking", ""), ("awaiting", ""), ("awaiting", "-async")]:
            responses += [EXPIRED, UNAVAILABLE]
            (handle := send(job, suffix)).result(WAIT)
            assert (responses, (tmp_path / handle.id).read_text()) == ([], "1\n")


def test_a_lost_delivery_does_not_use_the_only_attempt(proxy, proxied, name):
    queue = proxied.message_queue(name)
    handle = queue.job(name="once", max_attempts=1)(lambda job: job.attempt).send()

    def lose(request):
        request.body = json.dumps(request.json | {"visibilityTimeout": 1, "waitTime": 20}).encode()
        del request.headers["Content-Length"]
        request.forward()
        return 200, b'{"messages": []}'

    proxy.fail_once("/receive", lose)
    with working(queue):
        assert handle.result(WAIT) == 1


def test_a_shutdown_returns_a_job_that_awaits_its_confirmation(proxy, proxied, name):
    queue, ran = proxied.message_queue(name), threading.Event()
    handle = queue.job(name="once", max_attempts=1)(lambda job: ran.set()).send()
    proxy.respond = lambda each: UNAVAILABLE if "/start" in each.path else each.forward()
    with working(queue, shutdown_timeout=0):
        wait_until(lambda: starts(proxy))
    assert (handle.status()["state"], ran.is_set()) == ("ready", False)


def test_the_timeout_runs_from_the_confirmation(proxy, name):
    proxy.respond = (
        lambda each: UNAVAILABLE if "/start" in each.path and len(starts(proxy)) < 3 else each.forward()
    )
    ran = threading.Event()

    async def hang(job):
        ran.set()
        await asyncio.Event().wait()

    async def main():
        async with AsyncClient(proxy.url) as client:
            queue = client.message_queue(name)
            handle = await queue.job(max_attempts=1, timeout=0.001)(hang).send()
            running = asyncio.create_task((worker := queue.job_worker()).run())
            with pytest.raises(JobError, match="timed out"):
                await handle.result(WAIT)
            worker.stop()
            await running

    asyncio.run(main())
    assert ran.is_set() and len(starts(proxy)) >= 3


def test_the_workers_limit_holds_for_a_declared_job_that_ends_its_workers(client, name):
    queue, runs = client.message_queue(name), []
    queue.create(dead_letter_queue=f"{name}-dead", max_receives=10)
    queue.job(name="crash", max_attempts=2)(lambda job: runs.append(job.attempt))
    handle = queue.declare("crash")(lambda: None).send()
    for _ in range(2):
        abandon(client, name)
    with working(queue):
        assert error_of(handle).error == "no attempts left: the job allows 2"
        assert not runs
        queue.replay()
        assert wait_until(lambda: runs) == [1]


def test_a_spent_task_that_cannot_be_cancelled_is_held(proxy, client, name):
    proxy.respond = lambda each: (403, b"") if each.path.endswith("/cancel") else each.forward()
    client.message_queue(name).create()
    with Client(proxy.url) as limited:
        queue = limited.message_queue(name)
        task = queue.job(name="task", max_attempts=1)(lambda job: None)
        task._always_ends = True
        # Without a limit that the broker would enforce.
        handle = queue.declare("task")(lambda: None).send()
        abandon(client, name)
        with working(queue):
            wait_until(lambda: any(each.path.endswith("/cancel") for each in proxy.requests))
            task.send().result(WAIT)
            assert handle.status()["state"] == "running"
        assert handle.status()["attempts"] == 1


@pytest.mark.parametrize(("unknown", "limit"), [(3, 3), (6, 1), (5, 4)])
def test_the_workers_limit_skips_workers_that_did_not_know_the_job(client, name, unknown, limit):
    queue, runs = client.message_queue(name), []
    handle = queue.declare("new", backoff=0)(lambda: None).send()
    receive = api.post_v1_queues_id_receive(name, body={"visibilityTimeout": 600, "waitTime": 5})
    for _ in range(unknown):
        [message] = wait_until(lambda: client.call(receive)["messages"])
        nack = {"receipt": message["receipt"], "error": unknown_job("new").text}
        client.call(api.post_v1_queues_id_nack(name, body={"receipts": [nack]}))

    @queue.job(max_attempts=limit)
    def new(job):
        runs.append(job.max_attempts - job.attempt)
        raise ValueError("boom")

    with working(queue):
        assert error_of(handle).error == "ValueError: boom"
        queue.replay()
        error_of(handle)
    assert runs == list(reversed(range(limit))) * 2


def test_an_outage_longer_than_the_lease_fails_and_repeats_no_only_attempt(proxy, proxied, client, name):
    queue, runs = proxied.message_queue(name), []
    down, overdue, is_over = threading.Event(), threading.Event(), threading.Event()

    def respond(request):
        if down.is_set() and not is_over.is_set() and "/receive" not in request.path:
            if "/start" in request.path:
                # It is committed, and its response is lost.
                request.forward()
            return UNAVAILABLE
        # As without a quorum, the lease ends only by the worker's clock.
        request.body = request.body.replace(b'"visibilityTimeout":1', b'"visibilityTimeout":600')
        request.headers.pop("Content-Length", None)
        return request.forward()

    @queue.job(max_attempts=1)
    def once(job, when):
        runs.append(when)
        (down if when == "returns" else is_over).wait(WAIT)
        return job.cancelled

    @queue.job
    def other(job):
        wait_until(lambda: job.cancelled or overdue.is_set())
        overdue.set()

    direct, proxy.respond = client.message_queue(name), respond
    send = direct.declare("once", max_attempts=1)(lambda when: None).send
    handles = [send("returns"), send("runs")]
    with working(queue, concurrency=4, lease_seconds=1):
        wait_until(lambda: len(runs) == 2)
        down.set()
        handles.append(send("starts"))
        wait_until(lambda: handles[2].status()["state"] == "running")
        cancelled = direct.declare("other")(lambda: None).send()
        wait_until(lambda: sum("/release" in each.path for each in proxy.requests) >= 2)
        is_over.set()
        assert [each.result(WAIT) for each in handles] == [False] * 3
        cancelled.result(WAIT)
    assert (sorted(runs), cancelled.status()["attempts"]) == (["returns", "runs", "starts"], 1)
