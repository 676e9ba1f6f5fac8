"""A client that is opened again, used at exit, or made in the master process of uWSGI."""

import asyncio
import os
import socket
import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest
from conftest import WAIT

import laneway


def test_a_closed_async_client_can_be_entered_in_another_loop(url, name, short_polls):
    client = laneway.AsyncClient([url, url])
    queue = client.message_queue(name)

    @queue.job(max_attempts=2)
    async def double(job, number: int) -> int:
        return 2 * number

    async def lifespan():
        async with client:
            working = asyncio.create_task(queue.job_worker().run())
            handles = await asyncio.gather(*(double.send(number=n) for n in range(3)))
            assert [await handle.result(WAIT) for handle in handles] == [0, 2, 4]
        await working
        with pytest.raises(laneway.LanewayError, match="closed"):
            await double.send(number=0)

    for _ in range(2):
        asyncio.run(lifespan())


def test_a_closed_client_can_be_entered_again(url, name):
    client = laneway.Client(url)
    queue = client.lane_queue(name)
    for total in (1, 2):
        with client:
            queue.send(1)
            assert queue.info()["totals"]["total"] == total
        with pytest.raises(laneway.LanewayError, match="closed"):
            queue.send(1)


# The second is 3.12 or later. Python 3.12 starts no thread at exit.
@pytest.mark.parametrize("python", sorted({sys.executable, os.environ.get("DJANGO_PYTHON", sys.executable)}))
@pytest.mark.parametrize("earlier", [0, 1])
def test_an_atexit_function_can_send(url, client, name, python, earlier):
    program = f"""
import atexit, laneway
queue = laneway.Client({url.replace("127.0.0.1", "localhost")!r}).lane_queue({name!r})
atexit.register(queue.submit, "last")
atexit.register(queue.send, "late")
if {earlier}:
    queue.submit("early")
"""
    subprocess.run([python, "-c", program], check=True, timeout=WAIT)
    assert client.lane_queue(name).info()["totals"]["total"] == earlier + 2


@pytest.mark.parametrize("earlier", [0, 1])
def test_an_atexit_function_can_send_a_celery_task(url, client, name, earlier):
    program = f"""
import atexit, threading, celery, laneway.celery
app = celery.Celery(broker={url.replace("http", "laneway")!r}, backend={url.replace("http", "laneway")!r})
app.conf.task_default_queue = {name!r}
task = app.signature("task")

def refuse(thread):
    raise RuntimeError("can't create new thread at interpreter shutdown")

atexit.register(task.delay)
# As Python 3.12 does.
atexit.register(setattr, threading.Thread, "start", refuse)
if {earlier}:
    task.delay()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=WAIT)
    assert client.message_queue(name).info()["approximate"]["visible"] == earlier + 1


@pytest.mark.parametrize(
    "start",
    [
        "atexit.register(send)",
        "import threading; atexit.register(send)",
        "from threading import *; Thread(target=lambda: main_thread().join() or send()).start()",
    ],
)
def test_a_first_send_at_exit_can_import_the_library_and_needs_no_thread(url, client, name, start):
    program = f"""
import atexit

def refuse(thread):
    raise RuntimeError("can't create new thread at interpreter shutdown")

def send():
    import asyncio, threading
    threading.Thread.start = refuse
    import celery, laneway.celery

    address = "localhost:{url.rpartition(":")[2]}"
    celery.Celery(broker="laneway://" + address).send_task("task", queue={name!r})
    laneway.Client(address).message_queue({name!r}).submit(1)

    async def main():
        async with laneway.AsyncClient(address) as client:
            await client.message_queue({name!r}).send(2)

    asyncio.run(main())

{start}
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=WAIT)
    assert client.message_queue(name).info()["approximate"]["visible"] == 3


def test_the_thread_sleeps_between_calls_in_the_master_of_uwsgi(url, name, monkeypatch):
    uwsgi = SimpleNamespace(has_threads=0, worker_id=lambda: 0, mule_id=lambda: 0)
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)
    monkeypatch.setattr("laneway._uwsgi._SETTLE_SECONDS", WAIT)
    woken = threading.Event()
    reader, writer = socket.socketpair()
    with reader, writer, laneway.Client([url, url]) as client:
        loop = client._backend()[0].loop
        loop.call_soon_threadsafe(loop.add_reader, reader, lambda: reader.recv(1) and woken.set())
        client.lane_queue(name).send(1)
        writer.send(b"x")
        # The timer that watches the nodes is due within this time too.
        assert not woken.wait(0.5)
        client.lane_queue(name).send(2)
        assert woken.is_set()
