"""Which requests OpenTelemetry's instrumentation of aiohttp makes spans of."""

import threading

import aiohttp
import pytest
from celery_rig import Site
from conftest import WAIT, Queue, wait_until
from kombu import Queue as CeleryQueue
from opentelemetry import context


def is_traced():
    """The instrumentation's own condition."""
    return not context.get_value(context._SUPPRESS_INSTRUMENTATION_KEY)


@pytest.mark.parametrize("kind", ["lane", "standard"])
def test_an_idle_worker_makes_no_spans_but_sends_and_handlers_do(proxy, proxied, name, kind, monkeypatch):
    # Only a cluster is probed.
    proxy.response_headers = {"x-laneway-cluster": "1"}
    queue = Queue(proxied, kind, name)
    traced, send, handled = [], aiohttp.ClientSession._request, threading.Event()

    async def record(session, method, url, **options):
        if is_traced() and url.port == proxy.server_port:
            traced.append(url.name)
        return await send(session, method, url, **options)

    monkeypatch.setattr(aiohttp.ClientSession, "_request", record)
    with queue.working(lambda _: is_traced() and handled.set()):
        wait_until(lambda: any(each.path == "/livez" for each in proxy.requests))
        assert traced == []
        queue.fill([1])
        assert handled.wait(WAIT)
    assert traced[0] == ("push" if kind == "lane" else "messages")


def test_celerys_heartbeats_and_upkeep_make_no_spans_but_its_tasks_do(url, tmp_path, monkeypatch):
    monkeypatch.setattr("laneway.celery._consumer.BINDING_SECONDS", 0.1)
    monkeypatch.setattr("laneway.celery._consumer._STRANDED_CHECK_SECONDS", 0.03)
    requests, send = [], aiohttp.ClientSession._request

    async def record(session, method, url, **options):
        requests.append((url.name, is_traced()))
        return await send(session, method, url, **options)

    monkeypatch.setattr(aiohttp.ClientSession, "_request", record)
    with (
        Site(url, tmp_path, broker_transport_options={"global_keyprefix": "app"}) as site,
        site.app.connection() as connection,
    ):
        events = site.app.events.Receiver(connection)
        queues = [events.queue, CeleryQueue("celery")]
        with connection.Consumer(queues), site.app.events.Dispatcher(connection) as dispatcher:
            dispatcher.send("worker-online")
            wait_until(lambda: any(name == "messages" for name, _ in requests))
            requests.clear()
            dispatcher.send("worker-heartbeat")
            # The heartbeat's look-up and send, a binding's renewal, and the check for stranded tasks.
            repeated = {"list", "messages", "kv", f"{site.prefix}.celery"}
            wait_until(lambda: repeated <= {name.removeprefix("name:") for name, _ in requests})
            assert [name for name, traced in requests if traced] == []
        site.app.send_task("any", exchange="media", routing_key="image.new", queue="images")
        assert ("messages", True) in requests
