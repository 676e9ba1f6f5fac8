"""Celery's result backend, without workers."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from celery.app.task import Context
from celery.exceptions import TimeoutError
from celery_rig import Site
from conftest import WAIT, wait_until

pytestmark = pytest.mark.each_celery

FULL = 429, b'{"error": "the memory is full", "code": "limit_reached"}'


@pytest.fixture
def site(proxy, tmp_path):
    with Site(proxy.url, tmp_path) as site:
        yield site


def waits(proxy):
    return [request for request in proxy.requests if request.path.endswith("/kv/wait")]


@pytest.mark.parametrize("refusal", [None, 404, 409])
def test_a_wait_gets_a_later_result_also_from_an_older_broker(site, proxy, refusal):
    if refusal:
        proxy.respond = lambda it: (refusal, b"{}") if it.path.endswith("/kv/wait") else it.forward()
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


def test_a_client_of_release_0_5_gets_its_notices(site):
    key, queue = f"{site.prefix}/celery-task-meta-task", site.queue("notices")
    queue.create()
    site.client.kv("celery").put(key, {"watchers": ["expired", queue.name]}, ttl=600)
    site.app.backend.mark_as_started("task")
    site.app.backend.mark_as_done("task", 1)
    site.app.backend.mark_as_done("pushed", 2, Context(properties={"laneway_watcher": queue.name}))
    assert queue.info()["approximate"]["visible"] == 3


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
