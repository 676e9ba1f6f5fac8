"""A client that is never closed frees its thread and files, but only once nothing uses it."""

import asyncio
import gc
import os
import subprocess
import sys
import threading
import weakref

import pytest
from conftest import WAIT

import laneway

PRELUDE = """
import gc, multiprocessing, os, sys, threading, time
import laneway

url, name = sys.argv[1:]

def drop_clients():
    def held():
        gc.collect()
        return threading.active_count(), len(os.listdir("/dev/fd"))

    before = held()
    for number in range(5):
        queue = laneway.Client(url).lane_queue(name)
        # The second send uses a connection of the caller's thread.
        queue.send(number), queue.send(number)
        # A job that is declared after the imports does not keep its client.
        laneway.Client(url).message_queue(f"{name}-{number}").job(name="job")(lambda job: None).send()
    del queue
    deadline = time.monotonic() + 30
    while held() != before:
        assert time.monotonic() < deadline, (before, held())
        time.sleep(0.02)
"""


def run(program, url, name):
    # From 3.12, Python warns of a fork beside threads.
    flags = ["-Werror::ResourceWarning", "-Wignore:This process:DeprecationWarning"]
    command = [sys.executable, *flags, "-c", PRELUDE + program, url, name]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT)
    assert (done.returncode, done.stderr) == (0, "")


def test_dropped_clients_free_their_threads_and_files_also_in_a_child(url, name):
    program = """
drop_clients()
child = multiprocessing.get_context("fork").Process(target=drop_clients)
child.start(), child.join()
sys.exit(child.exitcode)
"""
    run(program, url, name)


def test_the_exit_waits_for_the_submit_of_a_dropped_client(client, proxy, name):
    proxy.fail_once("/push", lambda _: (503, b""))
    run("laneway.Client(url).lane_queue(name).submit(1)\ngc.collect()", proxy.url, name)
    assert client.lane_queue(name).info()["totals"]["total"] == 1


def test_a_child_that_drops_its_parents_client_leaves_it_open(url, name):
    program = """
queue = laneway.Client(url).lane_queue(name)
queue.send(1), queue.send(2)
if not os.fork():
    queue.send(3)
    del queue
    gc.collect()
    sys.exit()
assert os.wait()[1] == 0
queue.send(4)
assert queue.info()["totals"]["total"] == 4
"""
    run(program, url, name)


def test_a_finalizer_can_use_the_client_that_is_collected_with_it(url, name):
    sent = []

    class Service:
        def __del__(self):
            sent.append(self.queue.send("goodbye"))

    service = Service()
    service.queue, service.cycle = laneway.Client(url).lane_queue(name), service
    service.queue.send("hello")
    gc.disable()
    try:
        del service
        gc.collect()
    finally:
        gc.enable()
    assert len(sent) == 1


def test_a_finalizer_that_closes_its_client_waits_for_the_submits(client, proxy, name):
    program = """
class Service:
    def __del__(self):
        self.client.close()

service = Service()
service.client, service.cycle = laneway.Client(url), service
sent = service.client.lane_queue(name).submit(1)
del service
gc.collect()
assert sent.done()
"""
    proxy.fail_once("/push", lambda _: (503, b""))
    run(program, proxy.url, name)
    assert client.lane_queue(name).info()["totals"]["total"] == 1


@pytest.mark.usefixtures("short_polls")
def test_handles_and_workers_outlive_the_variable_of_their_client(url, name):
    def double(job, number: int):
        return 2 * number

    handled = threading.Event()
    handle = laneway.Client(url).message_queue(name).job(double).send(21)
    jobs = laneway.Client(url).message_queue(name)
    jobs.job(double)
    workers = [
        jobs.job_worker(),
        laneway.Client(url).lane_queue(f"{name}-lane").worker(lambda _: handled.set(), group="g"),
    ]
    del jobs
    gc.collect()
    future = laneway.Client(url).lane_queue(f"{name}-lane").submit(1)
    gc.collect()
    threads = [threading.Thread(target=worker.run) for worker in workers]
    for thread in threads:
        thread.start()
    try:
        assert not future.result(WAIT).duplicate
        assert handle.result(WAIT) == 42
        assert handled.wait(WAIT)
    finally:
        for worker, thread in zip(workers, threads, strict=True):
            worker.stop()
            thread.join()


# aiohttp reports a session that was not closed.
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_dropped_async_client_frees_its_connections_with_its_last_handle(url, name, monkeypatch):
    monkeypatch.setattr("laneway._transport.nodes._IN_USE_SECONDS", 0)

    async def main():
        client = laneway.AsyncClient(url)
        await client.message_queue(name).create()
        handle = client.job((await client.message_queue(name).send(1, keep=60)).job_id)
        del client
        gc.collect()
        assert (await handle.status())["state"] == "ready"
        transport, files = weakref.ref(handle._transport), len(os.listdir("/dev/fd"))
        del handle
        while transport() or len(os.listdir("/dev/fd")) >= files:
            gc.collect()
            await asyncio.sleep(0.02)

    asyncio.run(asyncio.wait_for(main(), WAIT))
