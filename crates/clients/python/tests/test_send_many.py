"""`send_many` of both clients."""

import asyncio
import itertools
import pickle

import pytest
from conftest import Queue

import laneway


@pytest.fixture(params=[laneway.Client, laneway.AsyncClient])
def double(request, proxy, name):
    client = request.param(proxy.url)

    @client.message_queue(name).job(max_attempts=4)
    async def double(job, n: int) -> int:
        return 2 * n

    return double


def send_many(job, calls):
    async def main():
        async with job._client:
            return await job.send_many(calls)

    if job._is_async:
        return asyncio.run(main())
    with job._client:
        return job.send_many(calls)


def stored(client, handles):
    return [each and client.job(each.id).status()["arguments"] for each in handles]


def test_it_creates_the_queue_and_returns_the_handles_in_order(double, client, proxy, name):
    assert send_many(double, []) == proxy.requests == []
    handles = send_many(double, ({"n": n} for n in range(1100)))
    assert stored(client, handles[::99]) == [f'{{"n":{n}}}' for n in range(0, 1100, 99)]
    assert client.message_queue(name).info()["approximate"]["visible"] == 1100
    assert len(proxy.requests) < 40
    assert proxy.requests[-1].json["messages"][0]["maxAttempts"] == 4


def test_a_group_keeps_its_order_although_a_response_is_lost(double, client, proxy, name, short_polls):
    queue = Queue(client, "fifo", name)
    proxy.fail_once("/messages")
    send_many(double.options(group="a"), [double.call(n) for n in range(150)])
    assert [each.data["n"] for each in queue.take(150)] == list(range(150))


def test_invalid_jobs_fail_alone(double, client, monkeypatch):
    monkeypatch.setattr("laneway._jobs.bulk._PAGE_JOBS_MAX", 2)

    @double._client.use
    def refuse(item, call_next):
        item.attributes["inverse"] = str(1 / item.data["n"])
        return call_next()

    def calls():
        unique = double.options(unique_key="k").call(1)
        yield from [unique, {"n": "text"}, double.options(priority=99).call(2), {"n": 0}]
        yield from [laneway.JobCall("other", "double", {}), unique, {"n": 3}]
        raise OSError

    with pytest.raises(laneway.SendManyError, match="5 of the first 8 jobs failed; at index 1") as caught:
        send_many(double, calls())
    kinds = {1: TypeError, 2: laneway.InvalidRequestError, 3: ZeroDivisionError, 4: TypeError, 7: OSError}
    assert {index: type(error) for index, error in caught.value.errors.items()} == kinds
    assert stored(client, caught.value.handles) == ['{"n":1}', *[None] * 4, '{"n":1}', '{"n":3}', None]
    assert caught.value.handles[5].duplicate


@pytest.mark.parametrize(("limit", "value"), [("JOBS", 3), ("BYTES", 21)])
def test_it_reads_a_page_at_a_time_and_stops_at_a_refusal(double, proxy, monkeypatch, limit, value):
    monkeypatch.setattr(f"laneway._jobs.bulk._PAGE_{limit}_MAX", value)
    proxy.respond = lambda request: (403, b"") if b'\\":3}' in request.body else request.forward()
    calls = ({"n": n} for n in itertools.count())
    with pytest.raises(laneway.SendManyError) as caught:
        send_many(double, calls)
    assert list(caught.value.errors) == [3, 4, 5]
    assert next(calls) == {"n": len(caught.value.handles)}


def test_a_full_queue_is_not_sent_halves_after_the_delivery_timeout(double, proxy, monkeypatch):
    def sizes():
        return [len(each.json["messages"]) for each in proxy.requests if "/messages" in each.path]

    # Each request takes 25 of the 60 s.
    monkeypatch.setattr("laneway._producer.monotonic", lambda: 25 * len(sizes()))
    full = 429, b'{"error": {"code": "limit_reached", "message": "full"}}'
    proxy.respond = lambda request: full if "/messages" in request.path else request.forward()
    with pytest.raises(laneway.SendManyError) as caught:
        send_many(double, [{"n": n} for n in range(100)])
    assert [error.code for error in caught.value.errors.values()] == ["limit_reached"] * 100
    assert sizes() == [100, 50, 25, 25, 50]


def test_the_inline_mode_runs_the_jobs_and_the_middleware(double, laneway_inline):
    double._client.use(lambda item, call_next: item.attributes.update(tenant="a") or call_next())
    send_many(double, [{"n": 1}, double.call(2)])
    assert [(each.result, each.attributes["tenant"]) for each in laneway_inline] == [(2, "a"), (4, "a")]


def test_its_error_reaches_another_process(double):
    with pytest.raises(laneway.SendManyError, match="a dict of arguments or a call, not int") as caught:
        send_many(double, [{"n": 1}, 2])
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (str(copy), list(copy.errors)) == (str(caught.value), [1])
    assert copy.handles == [caught.value.handles[0].id, None]
