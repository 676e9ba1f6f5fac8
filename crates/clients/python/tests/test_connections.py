"""How many connections a client opens, and what it says if it can open none."""

import asyncio
import socket
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from conftest import WAIT

import laneway

PROGRAM = """
import asyncio, os, resource, sys
import laneway

resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
url, name = sys.argv[1:]

async def main(client):
    idle, busy = client.message_queue(name), client.message_queue(name + "-busy")
    most_files = 0

    async def count_files():
        nonlocal most_files
        while True:
            most_files = max(most_files, len(os.listdir("/dev/fd")))
            await asyncio.sleep(0.02)

    @idle.job
    async def slow(job):
        return "slow"

    @busy.job
    async def quick(job):
        # Its lease must be renewed.
        await asyncio.sleep(3.5)
        return job.attempt

    counting = asyncio.create_task(count_files())
    blocked = await slow.send()
    waits = [asyncio.create_task(blocked.result()) for _ in range(1500)]
    worker = busy.job_worker(lease_seconds=3)
    workers = [asyncio.create_task(worker.run())]
    await client.kv(name).put("k", 1, forever=True)
    handle = await quick.send()
    while (await handle.status())["state"] != "succeeded":
        await asyncio.sleep(0.1)
    # This wait gets no long poll, and its time is over before its turn.
    assert await handle.result(timeout=1) == 1
    workers.append(asyncio.create_task(idle.job_worker().run()))
    assert await asyncio.gather(*waits) == ["slow"] * 1500
    assert all(await asyncio.gather(*(client.kv(name).get("k") for _ in range(1100))))
    assert not counting.done() and most_files < 256, most_files
    await client.close()

asyncio.run(main(laneway.AsyncClient(url)))
"""


def test_many_waits_leave_files_for_the_program_its_sends_and_its_workers(url, name):
    subprocess.run([sys.executable, "-c", PROGRAM, url, name], check=True, timeout=2 * WAIT)


@pytest.mark.parametrize("nodes", [1, 2])
def test_without_a_broker_the_warning_and_the_error_name_the_address_and_the_remedy(nodes, caplog):
    with ExitStack() as stack:
        # A port that is bound and does not listen refuses connections.
        ports = [stack.enter_context(socket.socket()) for _ in range(nodes)]
        for port in ports:
            port.bind(("127.0.0.1", 0))
        urls = [f"http://127.0.0.1:{port.getsockname()[1]}" for port in ports]
        client = stack.enter_context(laneway.Client(urls, delivery_timeout=0.5))
        with pytest.raises(laneway.UnavailableError) as raised:
            client.message_queue("q").send(1)
    [warning] = caplog.messages
    for text in (warning, str(raised.value)):
        assert all(part in text for part in [*urls, "laneway dev", "LANEWAY_URL"])


@pytest.mark.parametrize("is_connected", [False, True])
def test_a_stall_of_the_event_loop_does_not_time_a_request_out(proxy, name, is_connected, caplog):
    async def main():
        loop = asyncio.get_running_loop()

        def stall():
            loop.time = lambda: time.monotonic() + 1000

        def respond(request):
            loop.call_soon_threadsafe(stall)
            return request.forward()

        proxy.respond = respond
        if not is_connected:
            loop.call_soon(stall)
        async with laneway.AsyncClient(proxy.url, timeout=WAIT) as client:
            assert (await client.kv(name).incr("k", forever=True)).value == 1

    asyncio.run(main())
    assert not caplog.messages


def test_the_reads_of_a_response_need_no_mapped_memory(url, name, monkeypatch):
    sizes, receive = [], socket.socket.recv

    def note(self, size):
        sizes.append(size)
        return receive(self, size)

    async def main():
        async with laneway.AsyncClient(url) as client:
            await client.kv(name).put("key", "x" * 60_000, ttl=60)
            monkeypatch.setattr(socket.socket, "recv", note)
            return await client.kv(name).get("key")

    assert asyncio.run(main()).value == "x" * 60_000
    # This is glibc's threshold. Later versions of asyncio may read into a buffer instead.
    assert max(sizes, default=0) < 128 << 10
