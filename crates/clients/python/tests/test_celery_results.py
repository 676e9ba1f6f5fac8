"""Celery's result backend, without workers."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from celery.app.trace import build_tracer
from celery.exceptions import TimeoutError
from celery_rig import Site
from conftest import WAIT, Request, wait_until
from kombu.exceptions import OperationalError

from laneway import UnavailableError

pytestmark = pytest.mark.each_celery

FULL = 429, b'{"error": "the memory is full", "code": "limit_reached"}'


@pytest.fixture
def site(proxy, tmp_path):
    with Site(proxy.url, tmp_path) as site:
        yield site


def waits(proxy):
    return [request for request in proxy.requests if request.path.endswith("/kv/wait")]


def test_a_wait_gets_a_later_result(site, proxy):
    backend = site.app.backend
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(site.app.AsyncResult("task").get, WAIT)
        wait_until(lambda: waits(proxy))
        backend.mark_as_started("task")
        backend.mark_as_done("task", "done")
        assert waiting.result() == "done"
    with pytest.raises(TimeoutError):
        site.app.AsyncResult("other").get(0.01)
    absent, found = backend.mget(map(backend.get_key_for_task, ["other", "task"]))
    assert (absent, backend.decode(found)["result"]) == (None, "done")


def test_a_result_arrives_although_a_response_is_lost(site, proxy):
    site.app.backend.mark_as_done("task", "done")
    proxy.fail_once("/kv/wait")
    assert site.app.AsyncResult("task").get(WAIT) == "done"


def test_results_that_are_read_in_order_share_a_request(site, proxy):
    sent = [site.task("echo").delay(number) for number in range(10)]
    for number, result in enumerate(sent):
        site.app.backend.mark_as_done(result.id, number)
    assert [result.get(WAIT) for result in sent] == list(range(10))
    assert len(waits(proxy)) == 1


def test_a_wait_may_have_more_keys_than_a_request(site):
    site.app.backend.mark_as_done("1099", "done")
    ready = site.app.backend.get_many(map(str, range(1100)), WAIT, on_interval=lambda: None)
    assert next(ready)[0] == "1099"


def test_on_message_gets_states_that_were_replaced_at_once(site, monkeypatch):
    monkeypatch.setattr("laneway.celery._results._EARLIER_SECONDS", 3600)
    backend, seen = site.app.backend, []

    def on_message(meta):
        seen.append(meta["result"])
        if seen == [0]:
            backend.store_result("task", 1, "PROGRESS")
            backend.store_result("task", 2, "PROGRESS")
            backend.mark_as_done("task", 3)

    backend.store_result("task", 0, "PROGRESS")
    site.app.AsyncResult("task").get(WAIT, on_message=on_message)
    assert seen == [0, 1, 2, 3]


def test_a_task_does_not_fail_because_the_node_is_full(proxy, tmp_path, caplog):
    refused = []

    def respond(request):
        if len(refused) < 6:
            refused.append(json.loads(request.body)["operations"][0]["value"]["state"])
            return FULL
        return request.forward()

    with Site(proxy.url, tmp_path) as site:

        @site.app.task(bind=True, shared=False, store_eager_result=True)
        def report(self):
            self.update_state(state="PROGRESS")
            return "done"

        proxy.respond = respond
        assert site.app.AsyncResult(report.apply().id).get(WAIT) == "done"
    assert set(refused) == {"PROGRESS", "SUCCESS"}
    assert "result_expires" in caplog.text


def test_options_of_the_redis_backend_are_honoured_or_named(site, proxy, tmp_path, caplog):
    options = {"global_keyprefix": "staging", "retry_policy": {"timeout": 5}, "master_name": "main"}
    settings = {"result_backend_transport_options": options, "redis_socket_timeout": 3}
    with Site(proxy.url, tmp_path, site.prefix, **settings) as staging:
        staging.app.backend.mark_as_done("task", 1)
        assert [each.app.AsyncResult("task").state for each in (staging, site)] == ["SUCCESS", "PENDING"]
        assert staging.app.backend.session.transport.settings.delivery_timeout == 5
    ignored = [text.split()[2] for text in caplog.messages if text.startswith("Laneway ignores")]
    assert ignored == ["master_name", "redis_socket_timeout"]


def test_on_message_gets_the_states_that_pass_while_it_runs(site, proxy, monkeypatch):
    monkeypatch.setattr("laneway.celery._results._EARLIER_SECONDS", 0)
    backend, seen = site.app.backend, []

    def await_reads(count):
        # Each wait names the version that its sender has read last.
        wait_until(lambda: len({str(request.json["keys"]) for request in waits(proxy)}) > count)

    def on_message(meta):
        seen.append(meta["result"])
        if seen == [0]:
            for number in range(1, 20):
                backend.store_result("task", number, "PROGRESS")
                await_reads(number + 1)
            backend.mark_as_done("task", 20)

    backend.store_result("task", 0, "PROGRESS")
    assert site.app.AsyncResult("task").get(WAIT, on_message=on_message) == 20
    assert seen == list(range(21))
    with pytest.raises(TimeoutError):
        site.app.AsyncResult("other").get(0.01, on_message=on_message)


def test_an_outage_does_not_turn_a_success_into_a_failure(proxy, tmp_path, caplog, monkeypatch):
    options = {"retry_policy": {"timeout": 5}}
    with Site(proxy.url, tmp_path, result_backend_transport_options=options) as site:

        @site.app.task(bind=True, shared=False)
        def succeed(self):
            settings = self.backend.session.transport.settings
            seconds = settings.delivery_timeout
            # The outage lasts for longer than the retries.
            monkeypatch.setattr(settings, "delivery_timeout", 0.01)
            proxy.respond = (
                lambda it: ("waits to store" in caplog.text or b"FAIL" in it.body) and it.forward()
            )
            return seconds

        build_tracer(succeed.name, succeed, app=site.app)("task", (), {}, {"id": "task"})
        assert site.app.AsyncResult("task").get(WAIT) == 60


@pytest.mark.parametrize("is_silent", [False, True])
def test_calls_with_a_timeout_or_a_policy_end_in_an_outage(proxy, tmp_path, monkeypatch, is_silent):
    patient = {"timeout": 300, "delivery_timeout": 300}
    policy = {"timeout": 300, "retry_policy": {"max_retries": 0}}
    over = threading.Event()
    monkeypatch.setattr("laneway.celery._timeouts.GRACE_SECONDS", 0.1)
    monkeypatch.setattr("laneway.celery._backend_options._RETRY_SECONDS_MIN", 0.1)
    with (
        Site(
            proxy.url, tmp_path, broker_transport_options=patient, result_backend_transport_options=patient
        ) as site,
        Site(proxy.url, tmp_path, result_backend_transport_options=policy) as hasty,
        ThreadPoolExecutor() as pool,
    ):
        chained = (site.task("echo").s(1) | site.task("echo").s()).delay()
        proxy.respond = lambda _: is_silent and over.wait() and None
        try:
            for error, call in [
                (TimeoutError, lambda: chained.get(timeout=0.1)),
                (OperationalError, lambda: site.app.control.ping(timeout=0.1)),
                (UnavailableError, hasty.app.AsyncResult("task").ready),
            ]:
                assert isinstance(pool.submit(call).exception(WAIT), error)
        finally:
            proxy.respond = Request.forward
            over.set()
