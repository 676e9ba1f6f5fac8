import asyncio
import contextvars

import pytest
from conftest import WAIT, Queue, each_kind, wait_until, working
from test_job_functions import error_of

import laneway
from laneway.testing import inline, record

pytestmark = pytest.mark.usefixtures("short_polls")

tenant = contextvars.ContextVar("tenant", default=None)


def carry_tenant(item, call_next):
    if isinstance(item, laneway.Outgoing):
        item.attributes["tenant"] = "ada"
    else:
        tenant.set(item.attributes["tenant"])
    return call_next()


@each_kind
def test_it_carries_a_value_from_a_send_to_a_plain_handler(client, kind, name):
    client.use(carry_tenant)
    queue, seen = Queue(client, kind, name), []
    queue.fill([1])
    with client.transaction() as transaction:
        transaction.send(queue.api, 2, **({"group": "a"} if kind == "fifo" else {}))
    with queue.working(lambda message: seen.append(tenant.get())):
        wait_until(lambda: len(seen) == 2)
    assert seen == ["ada", "ada"]


def test_it_nests_around_blocking_and_async_jobs_and_sees_results_and_errors(client, name):
    queue, seen = client.message_queue(name), []
    client.use(carry_tenant)

    @client.use
    def watch(item, call_next):
        if isinstance(item, laneway.Outgoing):
            return call_next()
        try:
            seen.append((item.name, item.queue, tenant.get(), call_next()))
        except ZeroDivisionError:
            seen.append("error")
            raise

    @queue.job
    async def whose(job) -> str:
        return tenant.get()

    broken = queue.job(name="broken", max_attempts=1)(lambda job: 1 / 0)
    with working(queue):
        assert whose.send().result(WAIT) == "ada"
        assert "ZeroDivisionError" in error_of(broken.send()).error
    assert seen == [("whose", name, "ada", "ada"), "error"]


def test_it_runs_once_for_every_kind_of_send(client, name):
    queue, names = client.message_queue(name), []
    client.use(carry_tenant)
    client.use(
        lambda item, call_next: (isinstance(item, laneway.Outgoing) and names.append(item.name), call_next())
    )
    leaf = queue.job(name="leaf")(lambda job: None)
    root = queue.job(name="root")(lambda job: job.add("all", {"k": leaf.call()}))
    with inline() as sent:
        (
            queue.send(1),
            queue.submit(2).result(WAIT),
            client.lane_queue("l").send(3),
            client.topic("t").publish(4),
        )
        leaf.send()
        with client.transaction() as transaction:
            transaction.send(leaf.call())
        flow = client.workflow()
        flow.step("all", [root.call()])
        flow.start()
    assert '"tenant":"ada"' in laneway.outbox_insert(leaf.call())[1][4]
    assert names == [None] * 4 + ["leaf", "leaf", "root", "leaf", "leaf"]
    assert [each.attributes["tenant"] for each in sent] == ["ada"] * 8


def test_it_can_skip_a_handler_but_not_lose_a_send(client, name):
    async def coroutine(item, call_next): ...

    with pytest.raises(TypeError, match="needs AsyncClient"):
        client.use(coroutine)
    client.use(lambda item, call_next: call_next() if getattr(item, "data", None) == {} else None)
    job = client.message_queue(name).job(name="broken")(lambda job: 1 / 0)
    with inline() as sent:
        assert job.send().result() is None
        with pytest.raises(RuntimeError, match="its send was not made"):
            client.message_queue(name).send(1)
    assert [each.state for each in sent] == ["succeeded"]


def test_asyncio(url, name):
    async def main(client):
        @client.use
        async def carry(item, call_next):
            await carry_tenant(item, call_next)

        queue, lanes, seen = client.message_queue(name), client.lane_queue(f"{name}-lanes"), asyncio.Queue()

        @queue.job
        async def whose(job):
            await lanes.send(1)
            return tenant.get()

        async def handle(message):
            await seen.put(tenant.get())

        workers = [queue.job_worker(), lanes.worker(handle, group="g")]
        running = [asyncio.create_task(worker.run()) for worker in workers]
        assert await (await whose.send()).result(WAIT) == await asyncio.wait_for(seen.get(), WAIT) == "ada"
        assert '"tenant":"ada"' in laneway.outbox_insert(whose.call())[1][4]

        @client.use
        async def forgetful(item, call_next):
            call_next()

        with record(), pytest.raises(TypeError, match="must await"):
            await whose.send()
        return running

    async def with_client():
        async with laneway.AsyncClient(url) as client:
            running = await main(client)
        await asyncio.gather(*running)

    asyncio.run(with_client())
