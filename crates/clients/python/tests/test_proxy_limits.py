"""Batches that are too large for a proxy, which responds with 413."""

import asyncio

import pytest
from celery_rig import Site
from conftest import WAIT, Queue, each_kind

import laneway

pytestmark = pytest.mark.usefixtures("short_polls")


def limit(proxy, size):
    """Returns the requests that were refused."""
    refused = []

    def respond(request):
        if len(request.body) <= size:
            return request.forward()
        refused.append(request)
        return 413, b"<html>Request Entity Too Large</html>"

    proxy.respond = respond
    return refused


def outcomes(proxy, name, count, finish):
    """Runs jobs that all finish at once."""

    async def main():
        async with laneway.AsyncClient(proxy.url) as client:
            queue, running, all_run = client.message_queue(name), set(), asyncio.Event()

            @queue.job(max_attempts=1)
            async def work(job, number):
                running.add(number)
                if len(running) == count:
                    all_run.set()
                await all_run.wait()
                return finish(job, number)

            handles = await asyncio.gather(*(work.send(number=number) for number in range(count)))
            worker = queue.job_worker(concurrency=count, lease_seconds=600)
            working, found = asyncio.create_task(worker.run()), []
            for handle in handles:
                found += await asyncio.gather(handle.result(WAIT), return_exceptions=True)
            worker.stop()
            await working
            return found

    return asyncio.run(main())


def test_fifty_large_results_pass_the_default_limit_of_nginx(proxy, name):
    refused = limit(proxy, 1 << 20)
    assert outcomes(proxy, name, 50, lambda *_: "x" * 50_000) == ["x" * 50_000] * 50
    assert refused


def test_a_result_that_is_too_large_by_itself_fails_only_its_job(proxy, name):
    limit(proxy, 10_000)
    small, large = outcomes(proxy, name, 2, lambda _, number: "x" * 20_000 * number)
    assert (small, large.state) == ("", "failed")
    assert "the result of 20002 bytes is too large" in large.error


REFUSED = {"$serde_json::private::RawValue": "1"}


def test_a_result_that_the_broker_cannot_read_fails_only_its_job(proxy, name):
    refused, *others = outcomes(proxy, name, 4, lambda _, number: number or REFUSED)
    assert (refused.state, others) == ("failed", [1, 2, 3])
    assert "the broker refused the result: bad body" in refused.error


def test_progress_that_the_broker_cannot_read_costs_no_other_job_its_own(client, proxy, name):
    outcomes(proxy, name, 4, lambda job, number: job.progress(number or REFUSED))
    jobs = [client.job(each["id"]).status() for each in client.jobs(queue=name)]
    assert {each["progress"] for each in jobs} == {None, 1, 2, 3}


def test_failures_arrive_although_their_progress_and_text_are_too_large(proxy, name):
    def fail(job, number):
        job.progress("x" * 2000)
        raise ValueError("y" * 2000)

    limit(proxy, 800)
    assert [each.error[:13] for each in outcomes(proxy, name, 4, fail)] == ["ValueError: y"] * 4


@each_kind
def test_sends_and_acks_are_split_and_keep_their_order(proxy, proxied, kind, name):
    queue, handled = Queue(proxied, kind, name), []
    refused = limit(proxy, 500)
    too_large = queue.submit("x" * 500)
    queue.fill(range(30))
    assert too_large.exception(WAIT).status == 413
    refused.clear()

    async def main():
        def handle(message):
            handled.append(message.data)
            if len(handled) == 30:
                worker.stop()

        async with laneway.AsyncClient(proxy.url) as client:
            options = {"concurrency": 30, "prefetch": 30}
            if kind == "lane":
                worker = client.lane_queue(name).worker(handle, group="g", **options)
            else:
                worker = client.message_queue(name).worker(handle, **options)
            await asyncio.wait_for(worker.run(), WAIT)

    asyncio.run(main())
    assert (sorted(handled) if kind == "standard" else handled) == list(range(30))
    assert refused or kind != "standard"


def test_celery_stores_and_reads_a_large_result(proxy, tmp_path):
    refused = limit(proxy, 100_000)
    with Site(proxy.url, tmp_path) as site:
        site.app.backend.store_result("id", "x" * 200_000, "SUCCESS")
        assert site.app.AsyncResult("id").get(WAIT) == "x" * 200_000
    assert refused
