"""Celery's transport: installation, options, send policies, and which prefetched tasks may start."""

import json
import os
import re
import subprocess
import sys
import time
from datetime import datetime
from importlib.util import find_spec
from pathlib import Path

import pytest
from celery.app import amqp
from celery.exceptions import TaskRevokedError, TimeoutError, WorkerLostError
from celery_rig import Site
from conftest import WAIT, Request, forward, wait_until
from kombu import Exchange, Queue
from kombu.exceptions import OperationalError

from laneway.celery import _options

DAY = 86_400
QUIET = ("--without-mingle", "--without-heartbeat", "--queues", "celery")


@pytest.fixture
def site(url, tmp_path):
    with Site(url, tmp_path) as site:
        yield site


@pytest.mark.each_celery
def test_installing_is_enough_and_loads_nothing_early(url, name):
    program = """
import sys
loaded = [name for name in sys.modules if "laneway" in name or "kombu" in name]
assert loaded == (["_laneway_start"] if sys.version_info >= (3, 15) else [])
import celery, kombu
kombu.Connection("memory://").connect()
assert "laneway" not in sys.modules
assert celery.Celery().send_task("any").state == "PENDING"
"""
    address = f"{url.replace('http', 'laneway')}/{name}"
    variables = {"CELERY_BROKER_URL": address, "CELERY_RESULT_BACKEND": address}
    subprocess.run([sys.executable, "-c", program], env=os.environ | variables, check=True, timeout=WAIT)


def test_the_start_file_adds_the_schemes_without_the_pth_file():
    program = """
import pathlib, pkgutil, sys, _laneway_start
with pathlib.Path(_laneway_start.__file__).with_name("laneway-kombu.start").open() as file:
    [entry] = [line.strip() for line in file if not line.startswith("#")]
pkgutil.resolve_name(entry)()
assert not [name for name in sys.modules if "kombu" in name]
import kombu.transport
assert kombu.transport.TRANSPORT_ALIASES["laneways"] == "laneway.celery:Transport"
"""
    # With -S, Python reads neither file by itself.
    variables = {"PYTHONPATH": os.pathsep.join(sys.path)}
    subprocess.run([sys.executable, "-Sc", program], env=os.environ | variables, check=True, timeout=WAIT)


def check_ended_leases(url, proxy, folder, pool):
    with (
        Site(proxy.url, folder, broker_transport_options={"lease_seconds": 3}) as cut_off,
        Site(url, folder, cut_off.prefix) as site,
    ):
        note, gate = site.task("note_and_wait"), folder / "gate"
        for number in range(4):
            note.delay("runs", number, str(gate))
        cut_off.worker("a", pool, "--concurrency", "1", *QUIET)
        wait_until(lambda: site.notes("runs") and site.counts()["inFlight"] == 3)
        proxy.respond = lambda _: None
        wait_until(lambda: "cannot renew" in site.log("a"))
        gate.touch()
        wait_until(lambda: site.counts()["inFlight"] == 0)
        assert len(site.notes("runs")) == 1
        proxy.respond = Request.forward
        site.await_empty()
        wait_until(lambda: len(site.notes("runs")) >= 4)
        assert sorted(site.notes("runs")) == ["0", "1", "2", "3"]
        assert "Traceback" not in site.log("a")


@pytest.mark.each_celery
def test_a_worker_that_is_cut_off_starts_no_prefetched_task(url, proxy, tmp_path):
    check_ended_leases(url, proxy, tmp_path, "prefork")


def test_a_message_whose_ack_was_lost_is_not_delivered_to_its_consumer_again(proxy, tmp_path):
    with Site(proxy.url, tmp_path) as site, site.app.connection() as connection:

        def release_instead(request):
            assert forward(request.url, "POST", request.path.replace("/ack", "/nack"), request.body)[0] == 200
            return 400, b"{}"

        site.task("echo").delay(1)
        proxy.fail_once("/ack", release_instead)
        connection.default_channel.basic_get("celery").ack()
        wait_until(lambda: site.counts()["visible"] == 1)
        assert connection.default_channel.basic_get("celery") is None
        site.await_empty()


@pytest.mark.each_celery
def test_a_new_worker_discards_revoked_tasks_and_fails_one_that_keeps_crashing(site, monkeypatch):
    note = site.task("note")
    stamped = note.s("runs", "stamped")
    stamped.stamp(batch="old")
    revoked = [note.apply_async(["runs", "revoked"], countdown=1), stamped.apply_async(countdown=1)]
    site.app.control.revoke([revoked[0].id, "reused"])
    site.app.control.broadcast("revoke_by_stamped_headers", {"headers": ["batch=old"]})
    with monkeypatch.context() as patch:
        patch.setattr("laneway.celery._channel.time", lambda: time.time() + DAY)
        reused = note.apply_async(["runs", "reused"], countdown=1, task_id="reused")

    crashed = note.apply_async(["runs", "crashed"], queue="images")
    with site.app.connection() as connection:
        for _ in range(3):
            (message := wait_until(lambda: connection.default_channel.basic_get("images"))).requeue()
    site.client.kv("celery").put(f"{site.prefix}/restarts/{message.stored.id}", 2, ttl=600)

    site.worker("a", "prefork", "--concurrency", "1", "--without-mingle")
    for result in revoked:
        with pytest.raises(TaskRevokedError):
            result.get(WAIT)
    with pytest.raises(WorkerLostError):
        crashed.get(WAIT)
    assert [reused.get(WAIT)] == site.notes("runs") == ["reused"]
    wait_until(site.queue("images").dead_letters)


def test_a_revocation_lasts_as_long_as_the_most_distant_task(site):
    def days_kept():
        site.app.control.revoke("task")
        [entry] = site.keys("revoked/")
        return (
            datetime.fromisoformat(entry.expires_at.replace("Z", "+00:00")).timestamp() - time.time()
        ) / DAY

    assert round(days_kept()) == 15
    site.task("echo").apply_async([1], countdown=100 * DAY)
    assert 114 <= round(days_kept()) <= 121


def test_a_key_prefix_separates_and_tasks_without_it_are_reported(url, site, caplog):
    site.task("echo").delay("unprefixed")
    options, bodies = {"global_keyprefix": "staging:"}, []
    with Site(url, site.folder, site.prefix, broker_transport_options=options) as staging:
        staging.task("echo").delay("staging")
        assert site.queue("staging.celery").info()["approximate"]["visible"] == 1
        with (
            staging.app.connection() as connection,
            connection.Consumer([Queue("celery")], callbacks=[lambda body, _: bodies.append(body[0])]),
        ):
            connection.drain_events(timeout=WAIT)
            wait_until(lambda: f"1 tasks wait in '{site.prefix}.celery'" in caplog.text)
            assert (bodies, site.counts()["visible"]) == ([["staging"]], 1)


def test_tasks_expire_after_their_queues_message_ttl(url, tmp_path):
    queues = [Queue("celery", Exchange("news", "topic"), "#", message_ttl=1)]
    with Site(url, tmp_path, task_queues=queues) as site:
        site.task("echo").delay("by its binding")
        site.task("echo").apply_async(["directly"], exchange_type="direct")
        wait_until(lambda: len(site.dead_letters()) == 2)


@pytest.mark.each_celery
def test_each_option_of_redis_is_honoured_or_has_its_own_warning(site, caplog):
    # The module cannot be imported without Redis's client.
    source = Path(find_spec("kombu.transport.redis").origin).read_text()
    lists = re.findall(r"from_transport_options = [^)]*", source)
    names = {*re.findall(r"'(\w+)'", "".join(lists)), "polling_interval"}
    names.remove("global_keyprefix")
    options = {**dict.fromkeys(names, 7), "lease_seconds": "9", "max_retries": 3, "lease_secs": 9}
    _options.warn_once.cache_clear()
    for _ in range(2):
        with site.app.connection(transport_options=options) as connection:
            assert connection.connect().options.lease_seconds == 9
    warnings = [text for text in caplog.messages if text.startswith("Laneway ignores")]
    assert sorted(text.split()[2] for text in warnings) == sorted([*names, "lease_secs"])
    assert [text.split()[2] for text in warnings if "use one of" in text] == ["lease_secs"]


@pytest.mark.each_celery
def test_a_send_is_retried_as_its_application_says(proxy, tmp_path):
    options, errors = {"fail_fast_timeout": 0.1, "delivery_timeout": 300}, []
    with Site(proxy.url, tmp_path, broker_transport_options=options) as site:
        echo = site.task("echo")
        for _ in ("before it has connected", "afterwards"):
            proxy.respond = lambda _: None
            with pytest.raises(OperationalError):
                echo.apply_async([1], retry=False)
            proxy.respond = Request.forward
            echo.delay(1)

        proxy.requests.clear()
        proxy.respond = lambda request: request.forward() and None
        policy = {"max_retries": 2, "interval_step": 0.01, "errback": lambda error, _: errors.append(error)}
        with pytest.raises(OperationalError):
            echo.apply_async([1], retry_policy=policy)
        assert len(errors) == 2
        wait_until(lambda: proxy.requests)
        assert len({request.headers["Idempotency-Key"] for request in proxy.requests}) == 1
        proxy.respond = Request.forward
        echo.apply_async([1], retry=False, timeout=WAIT)


def test_default_sends_and_celerys_own_callbacks_outlast_an_outage(proxy, tmp_path):
    with Site(proxy.url, tmp_path, broker_transport_options={"fail_fast_timeout": 0.001}) as site:
        site.task("echo").delay(1)
        proxy.respond = lambda request: len(proxy.requests) % 5 == 0 and request.forward()
        for is_callback in (False, True):
            proxy.requests.clear()
            token = amqp._callback_publish_retry.set(is_callback)
            try:
                site.task("echo").apply_async([1], retry_policy={"max_retries": 0} if is_callback else None)
            finally:
                amqp._callback_publish_retry.reset(token)
        proxy.respond = Request.forward
        assert site.counts()["visible"] == 3


def test_a_backlog_runs_nearly_in_order_with_results_over_rpc(url, tmp_path, name):
    # Without a prefix, the name of the queue for results is a UUID.
    settings = {"broker_url": url.replace("http", "laneway"), "result_backend": "rpc://"}
    with Site(url, tmp_path, **settings) as site:
        results = [site.task("note").apply_async(["order", str(n)], queue=name) for n in range(60)]
        with pytest.raises(TimeoutError):
            results[0].get(0.01)
        site.worker("a", "solo", "--without-mingle", "--queues", name)
        wait_until(results[0].ready)
        assert [result.get(WAIT) for result in results] == [str(n) for n in range(60)]
        assert max(int(n) - place for place, n in enumerate(site.notes("order"))) <= 32
        site.app.backend.result_consumer.stop()


def test_a_worker_starts_on_a_full_node_and_takes_commands_once_there_is_room(proxy, tmp_path, monkeypatch):
    monkeypatch.setattr("laneway.celery._timeouts.GRACE_SECONDS", WAIT)

    def refuse_new_data(request):
        if request.path.endswith(("/v1/queues", "/messages")) or b'"put"' in request.body:
            return 429, json.dumps({"error": {"code": "limit_reached", "message": "full"}}).encode()
        return request.forward()

    with Site(proxy.url, tmp_path) as site:
        with site.app.connection() as connection:
            site.app.control.mailbox.get_queue("other@test")(connection.default_channel).declare()
        site.task("note").apply_async(["runs"], ignore_result=True)
        proxy.respond = refuse_new_data
        site.worker("a", "solo")
        site.await_empty()
        assert site.notes("runs") == ["a@test"]
        proxy.respond = Request.forward
        wait_until(lambda: site.app.control.ping(limit=1))


@pytest.mark.each_celery
def test_declaring_a_queue_returns_its_length(site):
    site.queue().create()
    with site.app.connection() as connection:
        for length in (1, 2):
            site.queue().send("task")
            declared = connection.default_channel.queue_declare("celery", durable=True, auto_delete=False)
            assert declared.message_count == length
