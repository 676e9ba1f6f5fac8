import asyncio
import dataclasses
import threading
import uuid
from datetime import date, datetime, timezone
from decimal import Decimal

import pydantic
import pytest
from conftest import WAIT, wait_until, working

import laneway
from laneway import api


@dataclasses.dataclass
class Size:
    width: int
    at: datetime


class Owner(pydantic.BaseModel):
    id: uuid.UUID


NOON = datetime(2026, 1, 1, 12, tzinfo=timezone.utc)


@pytest.fixture
def queue(client, name):
    return client.message_queue(name)


def error_of(handle):
    with pytest.raises(laneway.JobError) as raised:
        handle.result(WAIT)
    return raised.value


def test_arguments_and_results_keep_their_types(client, queue):
    @queue.job
    def resize(job, size: Size, owners: list[Owner], price: Decimal = Decimal(1), **rest: int) -> Size:
        assert (owners, price, rest) == ([owner], Decimal("1.50"), {"self": 2})
        return Size(size.width * 2, size.at)

    owner = Owner(id=uuid.uuid4())
    handle = resize.send(Size(1, NOON), [owner], price=Decimal("1.50"), self=2)
    assert handle.status()["state"] == "ready"
    with pytest.raises(TimeoutError):
        handle.result(0.05)
    with working(queue):
        assert handle.result(WAIT) == Size(2, NOON)
    assert client.job(handle.id).result(0) == {"width": 2, "at": NOON.isoformat()}
    assert not handle.cancel()
    with pytest.raises(laneway.NotFoundError):
        client.job("0" * 32).result(WAIT)


def test_keys_keep_their_types(queue):
    @queue.job
    def invert(job, days: dict[uuid.UUID, date]) -> dict[date, Owner]:
        return {day: Owner(id=id) for id, day in days.items()}

    id = uuid.uuid4()
    with working(queue):
        assert invert.send({id: NOON.date()}).result(WAIT) == {NOON.date(): Owner(id=id)}


def test_a_secret_is_not_replaced_by_its_mask(queue):
    class Login(pydantic.BaseModel):
        passwords: list[pydantic.SecretStr]
        note: str = "*" * 10

    @queue.job
    def register(job, login: Login): ...

    with pytest.raises(TypeError, match="Login has a secret field"):
        register.call(Login(passwords=["a"]))
    with pytest.raises(ValueError, match="Login has a secret field"):
        queue.send(Login(passwords=["a"]))
    assert register.call(Login(passwords=[])).arguments["login"]["note"] == "*" * 10


def test_a_forgotten_job_parameter_is_explained(queue):
    add = queue.job(name="add")(lambda x, y: x + y)
    for call in [lambda: add.call(1, 2), lambda: add.call(x=1, y=2)]:
        with pytest.raises(TypeError, match="first parameter, 'x', gets the Job"):
            call()


def test_declaring_checking_and_testing_need_no_broker(proxy, proxied):
    queue = proxied.message_queue("media")

    @queue.job(every=60)
    def album(job, size: int = 1, owner: Owner | None = None):
        job.progress({"at": job.last_progress + 1})
        job.add("next", {str(each): album.call(each) for each in job.results("resize")})
        return job.attempt

    job = laneway.Job(attempt=2, progress=6, results={"resize": [3, 4, 3]})
    assert (album(job), job.last_progress) == (2, {"at": 7})
    assert [call.arguments for call in job.added["next"].values()] == [{"size": 3}, {"size": 4}]
    for arguments in [{"size": "1"}, {"size": True}, {"other": 1}, {"owner": {}}, {"size": object()}]:
        with pytest.raises(TypeError, match="invalid arguments for the job 'album'"):
            album.send(**arguments)

    for function, options, text in [
        (lambda: None, {}, "first parameter"),
        (lambda job, *urls: None, {}, "by name"),
        (lambda job, url: None, {"cron": "@daily"}, "needs a default"),
        (lambda job: None, {"name": "album"}, "already has"),
        (lambda job: None, {"max_attempts": 0}, "at least 1"),
        (lambda job: None, {"retries": 3}, "unexpected"),
        (lambda job: None, {"backoff": -1}, "backoff must be"),
        (lambda job: None, {"backoff": "soon"}, "backoff must be"),
        (lambda job: None, {"retry_on": [OSError]}, "retry_on must be"),
        (lambda job: None, {"give_up_on": "KeyError"}, "give_up_on must be"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            queue.job(**options)(function)
    with pytest.raises(TypeError, match="unique_key"):
        proxied.workflow().step("a", [album.options(unique_key="k").call()])
    with pytest.raises(ValueError, match="has no jobs"):
        proxied.message_queue("other").job_worker()
    assert proxy.requests == []


def test_a_new_queue_is_safe_and_an_existing_one_is_left_alone(client, name):
    sent, worked, existing = (client.message_queue(name + each) for each in "abc")
    existing.create()
    functions = [queue.job(name="nothing")(lambda job: None) for queue in (sent, worked, existing)]
    functions[0].send()
    with working(worked), working(existing):
        wait_until(lambda: client.call(api.get_v1_routing(kind="message", queue=worked.name))["queue"])
        assert functions[2].send().result(WAIT) is None
    for queue in (sent, worked):
        info = queue.info()
        assert (info["retry"]["backoff"], info["redrive"]["maxReceiveCount"]) == ("exponential", 10)
        assert client.message_queue(info["redrive"]["deadLetterQueue"]).info()["name"] == f"{queue.name}-dead"
    assert (existing.info()["retry"], existing.info()["redrive"]) == (None, None)


def test_a_workflow_and_the_jobs_that_it_adds_have_its_tenant(client, name):
    queue = client.message_queue(name)
    leaf = queue.job(name="leaf")(lambda job: None)
    root = queue.job(name="root")(lambda job: job.add("a", {"k": leaf.call()}))
    queue.create(fair_groups=True)
    flows = [client.workflow(key=name, group="a"), client.workflow(key=name)]
    flows[0].step("a", [root.call()])
    flows[1].step("a", [root.options(group="b").call()])
    with working(queue):
        for flow, tenant in zip(flows, "ab", strict=True):
            handle = flow.start()
            assert handle.wait(WAIT)["groupId"] == tenant
            assert [job["groupId"] for job in handle.jobs("a")] == [tenant] * 2


def test_a_job_backs_off_if_its_queue_has_no_dead_letter_queue(client, name):
    queue = client.message_queue(name)
    queue.create()
    queue.job(name="broken", max_attempts=1)(lambda job: 1 / 0)
    # Only the worker knows the limit.
    handle = queue.declare("broken")(lambda: None).send()
    with working(queue, retry_delay=60):
        wait_until(lambda: handle.status()["state"] == "waiting")
    assert handle.status()["attempts"] == 1


def test_send_options(client, queue):
    function = queue.job(name="nothing")(lambda job: None)
    later = function.options(delay=3600, unique_key="k", priority=3, keep=60)
    first, second = later.send(), later.send()
    assert (second.id, first.duplicate, second.duplicate) == (first.id, False, True)
    assert (first.status()["state"], function.send().status()["state"]) == ("waiting", "ready")
    assert first.cancel()
    assert error_of(first).state == "cancelled"
    assert queue.send(1, unique_key="plain").job_id is None
    with pytest.raises(laneway.LanewayError, match="keeps no result"):
        function.options(unique_key="plain").send()


def test_what_no_retry_can_fix_is_dead_lettered_at_once(client, queue):
    @queue.job
    def bad(job, kind: str):
        return {"large": "x" * 1048575, "fits": "x" * 1048574, "object": object(), "nan": float("nan")}[kind]

    expected = {"large": "payload_too_large", "object": "not JSON"}
    handles = {bad.send(kind): text for kind, text in {**expected, "nan": "not JSON"}.items()}
    for body in [{"kind": 1}, {}, {"kind": "a", "more": 1}, []]:
        handles[client.job(queue.send(body, attributes={"job": "bad"}, keep=60).job_id)] = "invalid arguments"
    with working(queue):
        assert len(bad.send("fits").result(WAIT)) == 1048574
        for handle, text in handles.items():
            error = error_of(handle)
            assert (error.reason, handle.status()["attempts"]) == ("deadLettered", 1)
            assert text in error.error
    assert len(queue.dead_letters()) == len(handles)


def test_an_unknown_name_is_left_for_a_newer_worker(url, queue):
    queue.job(name="old")(lambda job: None)
    with laneway.Client(url) as newer:
        handle = newer.message_queue(queue.name).job(name="new")(lambda job: job.attempt).send()
        with working(queue):
            assert wait_until(lambda: handle.status()["error"]) == 'unknown job "new"'
        with working(newer.message_queue(queue.name)):
            assert handle.result(WAIT) > 1


def test_a_jobs_own_limits(queue):
    @queue.job(max_attempts=2, timeout=0.05)
    def hang(job):
        wait_until(lambda: job.cancelled)

    handle = hang.send()
    with working(queue):
        assert "timed out after 0.05 s" in error_of(handle).error
    assert handle.status()["attempts"] == 2


def test_progress_is_coalesced_and_reaches_the_next_attempt(proxy, proxied, name):
    queue = proxied.message_queue(name)

    @queue.job
    def count(job):
        if job.attempt > 1:
            return job.last_progress
        job.progress(0)
        wait_until(lambda: proxied.job(job.id).status()["progress"] == 0)
        for step in range(1, 1000):
            job.progress(step)
        raise laneway.RetryAfter(0)

    with working(queue):
        assert count.send().result(WAIT) == 999
    assert sum(b'"progress"' in request.body for request in proxy.requests) < 100


@pytest.mark.parametrize("by", ["progress", "renewal"])
def test_a_running_job_is_cancelled(queue, by):
    started, ended = threading.Event(), threading.Event()

    @queue.job
    def spin(job):
        started.set()
        try:
            wait_until(lambda: job.progress(1) if by == "progress" else job.cancelled)
        finally:
            ended.set()

    handle = spin.send()
    with working(queue, lease_seconds=3):
        assert started.wait(WAIT) and handle.cancel() and ended.wait(WAIT / 2)
    assert error_of(handle).state == "cancelled"


def test_results_share_acks_and_survive_a_lost_response(proxy, proxied, name):
    queue = proxied.message_queue(name)
    double = queue.job(name="double")(lambda job, n: n * 2)
    flow = proxied.workflow()
    flow.step("all", [double.call(n) for n in range(300)])
    handle = flow.start()
    proxy.fail_once('"result"')
    with working(queue, concurrency=50):
        assert handle.wait(WAIT)["state"] == "succeeded"
    assert list(handle.results("all")) == list(range(0, 600, 2))
    # Timing decides whether acks travel with a receive or in a request of their own.
    bodies = [each.json for each in proxy.requests if each.path.endswith(("/ack", "/receive"))]
    assert max(len(body.get("receipts") or body.get("results", [])) for body in bodies) > 1


def test_a_schedule(client, queue):
    runs = []
    queue.job(name="tick", every=1)(lambda job, n=7: runs.append((job.id, n)) or job.progress(1) or n)
    with working(queue):
        wait_until(lambda: runs)
    client.schedule(f"{queue.name}.tick").delete()
    id, argument = runs[0]
    assert (argument, client.job(id).result(WAIT)) == (7, 7)


def test_a_workflow_that_adds_pages_and_retries_that(client, queue):
    square = queue.job(name="square")(lambda job, n: n * n)
    total = queue.job(name="total")(lambda job: sum(job.results("squares")))
    added = []

    @queue.job
    def plan(job):
        count = 10 if job.attempt == 1 else 1100
        added.append(job.add("squares", {str(n): square.call(n) for n in range(count)}))
        if job.attempt == 1:
            raise laneway.RetryAfter(0)

    flow = client.workflow(key=queue.name)
    squares = flow.step("squares", after=[flow.step("plan", [plan.call()])])
    flow.step("total", [total.call()], after=[squares])
    flow.step("alert", [total.call()], after=[squares], when="failed")
    handle, again = flow.start(), flow.start()
    assert (again.id, handle.duplicate, again.duplicate) == (handle.id, False, True)
    with working(queue, concurrency=8):
        assert handle.wait(WAIT)["state"] == "succeeded"
    assert (added, list(handle.results("total"))) == ([10, 1090], [sum(n * n for n in range(1100))])
    assert [error_of(client.job(job["id"])).state for job in handle.jobs("alert")] == ["skipped"]


def test_a_lost_response_starts_one_workflow(proxy, proxied, name):
    queue = proxied.message_queue(name)
    queue.create()
    flow = proxied.workflow()
    flow.step("a", [queue.job(name="nothing")(lambda job: None).call()])
    proxy.fail_once("/v1/workflows")
    handle = flow.start()
    assert (handle.duplicate, queue.info()["approximate"]["visible"]) == (False, 1)
    with pytest.raises(TimeoutError):
        handle.wait(0)
    assert handle.cancel() and handle.wait(WAIT)["state"] == "cancelled"


def test_a_parked_workflow_goes_on_after_a_replay(client, queue):
    broken = [True]
    flaky = queue.job(name="flaky", max_attempts=1)(lambda job: 1 / (not broken))
    flow = client.workflow(on_failure="park")
    flow.step("a", [flaky.call()])
    handle = flow.start()
    with working(queue):
        assert handle.wait(WAIT)["state"] == "parked"
        broken.clear()
        assert queue.replay() == 1
        wait_until(lambda: client.workflow_handle(handle.id).status()["state"] == "succeeded")


def test_asyncio(url, name):
    async def main(client):
        queue, started, cancelled = client.message_queue(name), asyncio.Event(), asyncio.Event()

        @queue.job
        async def size(job, width: int) -> Size:
            return Size(width, NOON)

        @queue.job
        async def plan(job):
            await job.add("sizes", {"b": size.call(2)})

        @queue.job
        async def total(job):
            return sum([each["width"] async for each in job.results("sizes")])

        @queue.job
        async def hang(job):
            started.set()
            try:
                await asyncio.sleep(WAIT)
            finally:
                cancelled.set()

        with pytest.raises(TypeError, match="not async"):
            queue.job(lambda job: None)
        assert await total(laneway.AsyncJob(results={"sizes": [{"width": 5}]})) == 5
        worker = queue.job_worker(concurrency=4, lease_seconds=3)
        running = asyncio.create_task(worker.run())
        assert await (await size.send(3)).result(WAIT) == Size(3, NOON)
        flow = client.workflow()
        flow.step("total", [total.call()], after=[flow.step("sizes", [size.call(1)], after=["plan"])])
        flow.step("plan", [plan.call()])
        handle = await flow.start()
        assert (await handle.wait(WAIT))["state"] == "succeeded"
        assert [each async for each in handle.results("total")] == [3]
        hanging = await hang.send()
        await started.wait()
        assert await client.job(hanging.id).cancel()
        await asyncio.wait_for(cancelled.wait(), WAIT / 2)
        worker.stop()
        await running

    async def with_client():
        async with laneway.AsyncClient(url) as client:
            await main(client)

    asyncio.run(with_client())
