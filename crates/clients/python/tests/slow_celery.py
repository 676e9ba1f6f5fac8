"""The Celery tests that take too long for CI. `cargo xtask celery` runs them."""

import itertools
import json
import os
import re
import signal
import subprocess
import threading
import time
from contextlib import contextmanager, suppress

import pytest
from celery import chord
from celery_app import LEASE
from celery_rig import Site, kill
from conftest import WAIT, forward, free_port, wait_until
from kombu import Consumer
from test_celery_transport import check_ended_leases

BINARY = os.environ.get("LANEWAY_BINARY") or "laneway"


@pytest.fixture
def site(url, tmp_path):
    with Site(url, tmp_path) as site:
        yield site


def get(url, path):
    """The body of a successful response, or else `None`."""
    with suppress(OSError):
        status, body = forward(url, "GET", path)
        return body if status == 200 else None


class Cluster:
    """`laneway dev --nodes`, which starts a node again when it is killed."""

    def __init__(self, log, size):
        self.log, self.numbers = log, range(1, size + 1)

    def nodes(self):
        lines = re.findall(r"^node (\d): (http://127\.0\.0\.1:\d+), pid (\d+)", self.log.read_text(), re.M)
        return {int(number): (url, int(pid)) for number, url, pid in lines}

    def await_ready(self):
        wait_until(lambda: len(self.nodes()) == len(self.numbers))
        wait_until(lambda: all(get(url, "/readyz") is not None for url, _ in self.nodes().values()))
        return ",".join(url for url, _ in self.nodes().values())

    def kill(self, number):
        pid = self.nodes()[number][1]
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: self.nodes()[number][1] != pid)
        self.await_ready()

    def freeze(self, number, seconds):
        pid = self.nodes()[number][1]
        os.kill(pid, signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            os.kill(pid, signal.SIGCONT)
        self.await_ready()


@contextmanager
def running(folder, *arguments, **variables):
    with (folder / "broker.out").open("w") as log:
        command = [BINARY, *arguments]
        process = subprocess.Popen(command, env=os.environ | variables, stdout=log, stderr=log)
    try:
        yield folder / "broker.out"
    finally:
        process.terminate()
        process.wait(WAIT)


@contextmanager
def three_nodes(folder):
    options = ["--nodes", "3", "--listen", "127.0.0.1:0", "--data", folder / "data"]
    with running(folder, "dev", *options) as log:
        yield Cluster(log, 3)


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", "gevent"])
def test_each_pool_runs_long_and_delayed_tasks_once_even_while_it_shuts_down(site, pool):
    echo, note = site.task("echo"), site.task("note")
    workers = {"a@test": site.worker("a", pool, waits=False), "b@test": site.worker("b", pool)}
    site.await_worker("a")
    assert chord([echo.s(1), echo.s(2)], site.task("total").s())().get(WAIT) == 3
    assert len(site.app.control.ping(limit=2, timeout=WAIT)) == 2
    delayed, long = note.apply_async(["delayed"], countdown=15), note.delay("long", seconds=14)
    stopping = workers[wait_until(lambda: site.notes("long"))[0]]
    stopping.terminate()
    assert stopping.wait(WAIT) == 0
    long.get(WAIT)
    delayed.get(WAIT)
    site.await_empty()
    assert len(site.notes("long")) == len(site.notes("delayed")) == 1


@pytest.mark.parametrize("pool", ["threads", "solo", "gevent"])
def test_no_pool_starts_a_prefetched_task_while_it_is_cut_off(url, proxy, tmp_path, pool):
    check_ended_leases(url, proxy, tmp_path, pool)


def test_a_worker_that_shuts_down_returns_its_prefetched_tasks_uncounted(site):
    worker = site.worker("a", "prefork", "--concurrency", "1")
    site.task("note").delay("first", seconds=3)
    wait_until(lambda: site.notes("first"))
    for _ in range(3):
        site.task("note").delay("rest")
    wait_until(lambda: site.counts()["inFlight"] == 4)
    worker.terminate()
    assert worker.wait(WAIT) == 0
    assert (site.counts()["visible"], site.counts()["inFlight"], site.notes("rest")) == (3, 0, [])
    with site.app.connection() as connection:
        assert not connection.default_channel.basic_get("celery").delivery_info["redelivered"]


def test_another_worker_has_a_killed_workers_task_within_one_lease(site):
    workers = {f"{name}@test": site.worker(name, "prefork") for name in "ab"}
    site.task("note").delay("long", seconds=WAIT)
    kill(workers.pop(wait_until(lambda: site.notes("long"))[0]))
    killed = time.monotonic()
    wait_until(lambda: site.notes("long")[1:] == [*workers])
    assert time.monotonic() - killed < LEASE + 1


def test_a_task_that_kills_its_worker_is_dead_lettered_but_not_those_behind_it(site):
    site.task("crash").apply_async(["crash"], priority=9)
    innocent = [site.task("note").delay("innocent", str(number)) for number in range(3)]
    for life in range(3):
        worker = site.worker(f"life-{life}", "solo", "--without-mingle", waits=False)
        assert worker.wait(WAIT) == -signal.SIGKILL
        assert site.counts()["inFlight"] == 4
        wait_until(lambda: site.counts()["visible"] == 4)
    site.worker("last", "solo")
    assert [result.get(WAIT) for result in innocent] == ["0", "1", "2"]
    [letter] = wait_until(site.dead_letters)
    assert letter.error == "celery_app.crash: its worker was lost each time that it ran"
    assert len(site.notes("crash")) == 3
    site.await_empty()
    assert site.keys("restarts/") == []


def test_a_task_that_kills_its_child_process_is_dead_lettered(site):
    site.worker("a", "prefork")
    result = site.task("crash").delay("crash")
    wait_until(site.dead_letters)
    assert result.state == "FAILURE"
    assert len(site.notes("crash")) == 3


def test_a_task_without_acks_late_is_not_repeated_after_a_crash(site):
    site.task("crash_after_ack").delay("crash")
    assert site.worker("a", "gevent", waits=False).wait(WAIT) == -signal.SIGKILL
    assert (site.counts()["visible"], site.counts()["inFlight"]) == (0, 0)


def test_a_result_may_have_16_mib(site):
    site.worker("a", "threads")
    assert site.task("repeat").delay("x", 16 << 20).get(WAIT) == "x" * (16 << 20)
    with pytest.raises(Exception, match="up to 16 MiB"):
        site.task("repeat").delay("x", 17 << 20).get(WAIT)


def test_an_idle_worker_does_not_poll(proxy, tmp_path):
    with Site(proxy.url, tmp_path) as site:
        site.worker("a", "prefork", "--without-heartbeat", "--queues", "celery")
        time.sleep(2)
        before = len(proxy.requests)
        time.sleep(10)
        # A long poll on the task queue, and one on the control queue.
        assert len(proxy.requests) - before <= 4


def test_flower_shows_the_worker_and_the_tasks_that_beat_sends(url, tmp_path):
    schedule = {"tick": {"task": "celery_app.note", "schedule": 1, "args": ["beat"]}}
    with Site(url, tmp_path, beat_schedule=schedule) as site:
        site.worker("a", "prefork")
        port = free_port()
        site.start(
            "flower", "flower", "--address=127.0.0.1", f"--port={port}", FLOWER_UNAUTHENTICATED_API="1"
        )
        site.start("beat", "beat")

        def shown(path):
            return json.loads(get(f"http://127.0.0.1:{port}", path) or "{}")

        wait_until(lambda: "stats" in shown("/api/workers?refresh=1").get("a@test", {}))
        wait_until(lambda: shown("/api/workers?status=1") == {"a@test": True})
        tasks = wait_until(lambda: shown("/api/tasks?state=SUCCESS&taskname=celery_app.note"))
        assert {task["worker"] for task in tasks.values()} == {"a@test"}
        for page in ("/", "/tasks", "/worker/a@test"):
            assert get(f"http://127.0.0.1:{port}", page), page


def test_the_queues_and_bindings_of_a_killed_worker_expire(site, url):
    def own_queues():
        names = [queue["name"] for queue in json.loads(get(url, "/v1/queues?limit=100"))["queues"]]
        return [name for name in names if re.match(rf"{site.prefix}\.(a-test|bcast)", name)]

    kill(site.worker("a", "solo", "--without-mingle"))
    assert len(own_queues()) == 2
    time.sleep(WAIT)
    wait_until(lambda: not own_queues())
    assert site.keys("binding/celery.pidbox/")
    site.app.control.heartbeat()
    assert not site.keys("binding/celery.pidbox/")


def test_a_consumer_creates_its_queue_again(site, url):
    site.worker("a", "solo", "--without-mingle")
    [binding] = site.keys("binding/celery.pidbox/")
    for name in (binding.value["queue"], f"{site.prefix}.celery"):
        assert forward(url, "DELETE", f"/v1/queues/{name}")[0] == 204
    wait_until(site.app.control.ping)
    assert site.task("echo").delay(1).get(WAIT) == 1


def test_the_control_queues_of_500_workers_fit_the_default_limits(site):
    heard, mailbox = [], site.app.control.mailbox
    with site.app.connection() as connection:
        queues = [mailbox.get_queue(f"worker-{number}@test") for number in range(500)]
        Consumer(connection, queues, no_ack=True, callbacks=[lambda *_: heard.append(1)]).consume()
        site.app.control.heartbeat()
        while len(heard) < 500:
            connection.drain_events(timeout=WAIT)
    assert site.keys("binding/celery.pidbox/") == []


def test_tls_and_keys(tmp_path):
    port = free_port()
    subprocess.run([BINARY, "init", tmp_path / "prod", "--port", str(port)], check=True)
    address, ca_file = f"127.0.0.1:{port}", str(tmp_path / "prod/ca.crt")
    with running(tmp_path, "serve", "--config", tmp_path / "prod/node-1/node.toml"):
        admin = {"LANEWAY_TOKEN": (tmp_path / "prod/admin.token").read_text(), "LANEWAY_CA_FILE": ca_file}
        create = [BINARY, "ctl", "--url", f"https://{address}", "--json", "key", "create", "celery"]
        create += ["--role", "read-write"]
        made = wait_until(lambda: subprocess.run(create, env=os.environ | admin, capture_output=True).stdout)
        token, options = re.search(r"lw_[\w-]+", made.decode())[0], {"ca_file": ca_file}
        settings = {"broker_transport_options": options, "result_backend_transport_options": options}
        with Site(f"https://{address}", tmp_path, token=token, **settings) as site:
            site.worker("a", "prefork")
            assert site.task("echo").delay(1).get(WAIT) == 1
            assert site.app.control.ping(limit=1, timeout=WAIT)
            assert token not in site.log("a")
            for variable in ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"):
                wrong = {variable: site.url.replace(token, "wrong")}
                assert site.start("wrong", "worker", "--pool", "solo", **wrong).wait(WAIT) == 1
                assert "LANEWAY_TOKEN" in site.log("wrong")

        made = subprocess.check_output([*create, "--queue", "shop.*"], env=os.environ | admin, text=True)
        token = re.search(r"lw_[\w-]+", made)[0]
        own = f"laneways://:{token}@{address}/shop?namespace=shop.celery"
        settings |= {"broker_url": own, "result_backend": own}
        with Site(f"https://{address}", tmp_path, "shop", **settings) as site:
            site.worker("b", "solo")
            result = site.task("echo").delay(1)
            assert result.get(WAIT) == 1
            assert site.app.control.ping(limit=1, timeout=WAIT)
            site.app.control.revoke([result.id, "other"])
            curl = ["curl", "--silent", "--cacert", ca_file, "--oauth2-bearer", token]
            other = f"https://{address}/api/v1/kv/bill.celery/key"
            assert subprocess.check_output([*curl, "-w", "%{http_code}", other]).endswith(b"403")
            page = f"https://{address}/console/views/find?id={result.id}"
            wait_until(lambda: b"SUCCESS" in subprocess.check_output([*curl, page]))


def test_every_task_runs_and_every_callback_is_sent_once_through_faults(tmp_path):
    tasks, chords, members = 10_000, 100, 10
    options = {"lease_seconds": 10, "timeout": 3}
    settings = {"broker_transport_options": options, "result_backend_transport_options": options}
    with three_nodes(tmp_path) as cluster, Site(cluster.await_ready(), tmp_path, **settings) as site:
        workers = [site.worker("a", "prefork"), site.worker("b", "threads", "--concurrency", "4")]
        note, faults_done = site.task("note"), []

        def replace_worker():
            wait_until(lambda: site.counts() and site.counts()["inFlight"])
            kill(workers[0])
            site.worker("c", "prefork")

        faults = [lambda number=number: cluster.kill(number) for number in cluster.numbers]
        faults += [
            replace_worker,
            *(lambda number=number: cluster.freeze(number, 8) for number in cluster.numbers),
        ]
        # Each fault has its share of the load, which is not finished before the fault has begun.
        share, callbacks = chords // len(faults), []
        for number in range(chords):
            if number % share == 1 and faults:
                for thread in faults_done:
                    thread.join()
                faults_done.append(threading.Thread(target=faults.pop(0)))
                faults_done[-1].start()
            for task in range(number * tasks // chords, (number + 1) * tasks // chords):
                note.delay("tasks", f"{task}.")
            header = [note.s("members", f"{number}.{member}") for member in range(members)]
            callbacks.append(chord(header, site.task("note_send").s(f"chord-{number}"))())
        faults_done[-1].join()
        assert not faults

        for number, callback in enumerate(callbacks):
            assert callback.get(10 * WAIT) == [f"{number}.{member}" for member in range(members)]
        site.await_empty()
        assert set(site.notes("tasks")) == {f"{task}." for task in range(tasks)}
        assert [len(set(site.notes(f"chord-{number}"))) for number in range(chords)] == [1] * chords
        assert site.dead_letters() == []
        print(f"{len(site.notes('tasks')) - tasks} of {tasks} tasks ran again")

        # Both workers still take tasks and commands.
        note.apply_async(["survivors"], queue="everyone")
        wait_until(lambda: set(site.notes("survivors")) == {"b@test", "c@test"})
        # These are more than either can prefetch.
        for _ in range(20):
            note.delay("takers", seconds=WAIT)
        wait_until(lambda: set(site.notes("takers")) == {"b@test", "c@test"})
        assert len(site.app.control.ping(limit=2, timeout=WAIT)) == 2


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_a_worker_runs_tasks_and_responds_to_pings_while_any_node_stays_frozen(tmp_path, pool):
    # No request times out within the test.
    options = {"timeout": 600, "delivery_timeout": 300}
    settings = {"broker_transport_options": options, "result_backend_transport_options": options}
    with three_nodes(tmp_path) as cluster, Site(cluster.await_ready(), tmp_path, **settings) as site:
        site.worker("a", pool, "--without-mingle")
        for number, (_, pid) in cluster.nodes().items():
            assert site.task("echo").delay(0).get(WAIT) == 0
            os.kill(pid, signal.SIGSTOP)
            try:
                assert site.task("echo").delay(number).get(WAIT) == number
                assert site.app.control.ping(limit=1, timeout=WAIT)
            finally:
                os.kill(pid, signal.SIGCONT)
            cluster.await_ready()


def test_revoking_works_on_a_node_that_results_have_filled(tmp_path):
    url = f"http://127.0.0.1:{free_port()}"
    options = ["--listen", url.removeprefix("http://"), "--data-dir", tmp_path / "data"]
    with running(tmp_path, "serve", *options, LANEWAY_MEMORY_BYTES_MAX=str(8 << 20)):
        wait_until(lambda: get(url, "/readyz") is not None)
        with Site(url, tmp_path) as site:
            site.worker("a", "solo", "--without-mingle")
            result, numbers = site.task("echo").apply_async([1], countdown=3600), itertools.count()

            def fits(count):
                put = {"op": "put", "ns": "celery", "value": 1, "forever": True}
                body = json.dumps([{**put, "key": f"{next(numbers):040}"} for _ in range(count)])
                status, response = forward(url, "POST", "/api/v1/kv", body)
                assert status == 200 or b"limit_reached" in response, response
                return status == 200

            for count in (200, 10, 1):
                while fits(count):
                    pass
            for _ in range(2):
                assert site.app.control.revoke([result.id, *"abcdefghi"], reply=True, limit=1, timeout=WAIT)
            assert len(site.keys("revoked/")) == 10
