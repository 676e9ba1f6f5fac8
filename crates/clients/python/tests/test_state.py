import asyncio

import pytest
from conftest import Queue, wait_until

import laneway


def test_kv(client, name):
    kv = client.kv(name)
    first = kv.put("a/1", None, ttl=600)
    assert kv.put_if_absent("a/1", 2, forever=True) == laneway.Written(False, None, first.version, "exists")
    assert kv.put("a/1", [3], forever=True, expect=first.version)
    assert kv.delete("a/1", expect=first.version).reason == "version"
    assert [kv.incr("b", 2, ttl=600, max=5).value for _ in range(3)] == [2, 4, 4]
    assert [(entry.value, entry.expires_at) for entry in kv.list("a/")] == [([3], None)]
    assert kv.get("b").expires_at and kv.delete("b") and kv.get("b") is None
    with pytest.raises(laneway.InvalidRequestError, match="exactly one of ttlSeconds and forever"):
        kv.put("a", 1)
    with pytest.raises(TypeError, match="expected"):
        kv.put("a", 1, ttl=1, expected=1)


def test_a_wait_returns_the_keys_that_have_changed(client, name):
    kv = client.kv(name)
    assert kv.wait({"a": 0}, timeout=0.01) == {}
    version = kv.put("a", [1], ttl=600).version
    assert kv.wait({"a": 0, "b": 0}) == {"a": kv.get("a")}
    kv.delete("a")
    assert kv.wait({"a": version}) == {"a": None}


def test_reads_go_on_past_the_size_of_a_response(client, name):
    kv, keys = client.kv(name), [f"{number:02}" for number in range(80)]
    for key in keys:
        kv.put(key, "x" * 65_000, ttl=600)
    assert sorted(kv.get_many([*keys, "absent"])) == keys
    assert [entry.key for entry in kv.list(after="00", limit=78)] == keys[1:79]


def test_lost_response_repeats_only_what_is_safe(proxy, proxied, name):
    def lose(call, *args, **options):
        proxy.fail_once("/api/")
        return call(*args, **options)

    kv, transaction = proxied.kv(name), proxied.transaction()
    transaction.kv_incr(name, "n", ttl=600)
    for call in [lambda: kv.incr("n", ttl=600), transaction.commit]:
        with pytest.raises(laneway.OutcomeUnknownError):
            lose(call)
    assert lose(kv.get, "n").value == 2
    permit = lose(proxied.lock(name).acquire, ttl=600)
    lose(permit.renew)
    assert lose(permit.release) and proxied.lock(name).acquire(ttl=600)


def test_guard_follows_renewals_until_the_lock_is_lost(client, name):
    def commit():
        with client.transaction() as transaction:
            transaction.send(name, 1)
            transaction.kv_incr(name, "n", ttl=600)
            transaction.guard(permit)
        return client.kv(name).get("n").value

    lock = client.lock(name)
    with pytest.raises(laneway.LockLostError), lock.acquire(ttl=600) as permit:
        assert lock.acquire(ttl=600) is None
        # This renewal is one that `permit` has not heard of.
        lock.acquire(ttl=600, owner=permit.owner).renew()
        assert (commit(), permit.held) == (1, True)
        client.kv("queen-locks").delete(f"{name}#0")
    assert lock.acquire(ttl=600).token > permit.token
    for call in [commit, permit.renew]:
        with pytest.raises(laneway.LockLostError):
            call()
    assert (client.kv(name).get("n").value, permit.held) == (1, False)


def test_asyncio_semaphore(url, name):
    async def main():
        async with laneway.AsyncClient(url) as client:
            lock = client.lock(name, limit=2)
            first, second, third = [await lock.acquire(ttl=600) for _ in range(3)]
            async with second:
                await (await lock.acquire(ttl=600, owner=second.owner)).renew()
            assert (first.held, second.held, third) == (True, False, None)
            return await lock.acquire(ttl=1)

    short = asyncio.run(main())
    wait_until(lambda: not short.held)


def test_failed_condition_rolls_back(client, name):
    kv, timers = client.kv(name), client.timers(name)
    old = kv.put("old", "first", ttl=600)
    timers.schedule("t", 1, delay=600)

    def commit(version):
        transaction = client.transaction()
        transaction.send(name, 1)
        transaction.cancel_timer(name, "t")
        transaction.kv_put(name, "new", 1, ttl=600)
        transaction.kv_delete(name, "old", expect=version)
        transaction.kv_delete(name, "absent")
        transaction.commit()

    with pytest.raises(laneway.ConditionError) as caught:
        commit(old.version + 1)
    assert (caught.value.key, caught.value.reason, caught.value.value) == ("old", "version", "first")
    assert timers.peek("t") and not kv.get("new")
    commit(old.version)
    assert kv.get_many(["old", "new"]).keys() == {"new"} and not timers.peek("t")


def test_timers(client, name):
    queue, timers = Queue(client, "lane", name), client.timers(name)
    for key in ["a/? é", "b"]:
        timers.schedule(key, {"key": key}, delay=600, lane="x")
    assert timers.peek("a/? é").data == {"key": "a/? é"}
    assert [(timer.key, timer.lane) for timer in timers.list(after="a/? é")] == [("b", "x")]
    assert [timers.cancel("b"), timers.cancel("b")] == [True, False]
    promised = timers.schedule("a/? é", "now", delay=0.01)
    assert [(message.id, message.data) for message in queue.take(1)] == [(promised, "now")]
