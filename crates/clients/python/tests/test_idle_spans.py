"""Which requests OpenTelemetry's instrumentation of aiohttp makes spans of."""

import threading

import aiohttp
import pytest
from conftest import WAIT, Queue, wait_until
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
