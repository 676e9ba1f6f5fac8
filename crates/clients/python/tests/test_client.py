import hmac
import inspect
import json
import os
import pickle
import shutil
import subprocess
import threading
import time
import traceback

import pytest
from conftest import WAIT, Proxy, Queue, each_kind, forward, free_port, wait_until
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

import laneway
from laneway import api

TOKEN = "dummy-secret-token"


@pytest.mark.parametrize("name", ["Client", "LaneQueue", "MessageQueue", "Transaction", "Worker"])
def test_blocking_and_asyncio_classes_have_the_same_methods(name):
    def methods(kind):
        found = inspect.getmembers(kind, inspect.isfunction)
        return {
            name: [
                (each.name, each.kind, each.default) for each in inspect.signature(method).parameters.values()
            ]
            for name, method in found
            if not name.startswith("_")
        }

    assert methods(getattr(laneway, name)) == methods(getattr(laneway, f"Async{name}"))


def test_settings_come_from_the_environment_and_proxy_variables_do_not(monkeypatch, url, proxy, name):
    with Proxy(url) as company_proxy:
        for variable in ["http_proxy", "HTTP_PROXY", "all_proxy"]:
            monkeypatch.setenv(variable, company_proxy.url)
        monkeypatch.setenv("no_proxy", "")
        monkeypatch.setenv("LANEWAY_URL", f" {proxy.url.removeprefix('http://')}/ ,")
        monkeypatch.setenv("LANEWAY_TOKEN", f"{TOKEN}\n")
        with laneway.Client() as client:
            client.lane_queue(name).send(1)
        assert company_proxy.requests == []
    assert [request.headers["Authorization"] for request in proxy.requests] == [f"Bearer {TOKEN}"]


def test_redirect_is_not_followed(url, proxy, name):
    with Proxy(url) as elsewhere, laneway.Client(proxy.url, token=TOKEN) as client:
        proxy.respond = lambda request: (307, b"")
        proxy.response_headers = {"Location": f"{elsewhere.url}/api/v1/push"}
        with pytest.raises(laneway.LanewayError) as caught:
            client.lane_queue(name).send(1)
        assert (caught.value.status, elsewhere.requests) == (307, [])


def test_errors_and_reprs_hide_the_token(proxy, name):
    proxy.respond = lambda request: (1000, b"")
    with laneway.Client(proxy.url, token=TOKEN, delivery_timeout=0.01) as client:
        with pytest.raises(laneway.UnavailableError) as caught:
            client.lane_queue(name).info()
        assert caught.value.__context__ is None
        assert TOKEN not in repr(vars(client)) + repr(caught.value)
    for urls, token in [
        (f"http://me:{TOKEN}@127.0.0.1", ""),
        (f"me:{TOKEN}", ""),
        (proxy.url, f"{TOKEN}\nx"),
    ]:
        with pytest.raises(ValueError) as invalid:
            laneway.Client(urls, token=token)
        assert TOKEN not in "".join(traceback.format_exception(invalid.value))


def test_errors_survive_pickling():
    error = pickle.loads(pickle.dumps(laneway.AuthError("no", "forbidden", 403)))
    assert (type(error), str(error), error.code, error.status) == (laneway.AuthError, "no", "forbidden", 403)


def test_private_ca_and_api_key(tmp_path, name):
    binary = os.environ.get("LANEWAY_BINARY") or shutil.which("laneway")
    folder = tmp_path / "cluster"
    subprocess.run([binary, "init", folder, "--nodes", "1"], check=True, capture_output=True)
    address, peer = (f"127.0.0.1:{free_port()}" for _ in range(2))
    command = [binary, "serve", "--config", folder / "node-1/node.toml", "--listen", address]
    environment = {"LANEWAY_PEER_LISTEN": peer}
    token, ca_file = (folder / "admin.token").read_text(), folder / "ca.crt"
    with subprocess.Popen(command, env=environment) as broker:
        try:
            with laneway.Client(address, token=token, ca_file=ca_file) as client:
                assert not any(client.lane_queue(name).send(n).duplicate for n in range(3))
            with laneway.Client(address, ca_file=ca_file) as client, pytest.raises(laneway.AuthError):
                client.lane_queue(name).send(1)
            with (
                laneway.Client(f"https://{address}") as client,
                pytest.raises(laneway.LanewayError) as caught,
            ):
                client.lane_queue(name).send(1)
            assert caught.value.code == "certificate"
        finally:
            broker.kill()
    with pytest.raises(ValueError, match="https"):
        laneway.Client(f"http://{address}", ca_file=ca_file)


@pytest.mark.parametrize("odd", ["..", "a/b?c=%20 é#"])
def test_names_stay_text(client, odd):
    queue = Queue(client, "lane", odd)
    queue.fill([1], lane=odd)
    assert [(message.queue, message.lane) for message in queue.take(1)] == [(odd, odd)]


def test_create_changes_only_the_given_settings(url, client, name):
    jobs, events = client.message_queue(name), client.lane_queue(name)
    jobs.create(retention=600, dead_letter_queue=f"{name}-dead")
    jobs.create(retry_delay=3)
    jobs.create()
    info = jobs.info()
    assert (info["retention"], info["retry"]["delay"], info["redrive"]["maxReceiveCount"]) == (600, 3, 5)
    with pytest.raises(laneway.LanewayError) as caught:
        jobs.create(fifo=True)
    assert caught.value.code == "queue_exists"

    events.create(retry_limit=7, retry_delay=0.5)
    events.create(completed_retention=60, lease_expiry_limit=2, on_exhausted="park")
    options = events.info()["options"]
    assert (options["retryLimit"], options["retentionEnabled"]) == (7, True)
    controls = json.loads(forward(url, "GET", f"/api/v1/resources/queues/{name}/controls")[1])
    assert controls["retryBackoffMs"] == 500
    assert (controls["leaseExpiryLimit"], controls["onExhausted"]) == (2, "park")

    parking = client.message_queue(f"{name}-fifo")
    parking.create(fifo=True, dead_letter_queue=f"{name}-fifo-dead", on_exhausted="park")
    assert parking.info()["onExhausted"] == "park"


@each_kind
def test_trace_context_is_sent_and_continued(proxy, proxied, kind, name):
    queue, traces = Queue(proxied, kind, name), {}
    for data in ["one", "two"]:
        with TracerProvider().get_tracer("test").start_as_current_span("request") as span:
            traces[data] = span.get_span_context().trace_id
            queue.submit(data)
    queue.fill(["untraced"])
    if kind == "lane":
        # Only a broker that exports traces stores the header.
        pushes = [request for request in proxy.requests if request.path.endswith("/push")]
        headers = [push.headers.get("traceparent", "00-0") for push in pushes]
        found = {
            push.json["items"][0]["payload"]: int(h[3:35], 16)
            for push, h in zip(pushes, headers, strict=True)
        }
    else:
        found = {}
        with queue.working(
            lambda m: found.update({m.data: trace.get_current_span().get_span_context().trace_id})
        ):
            wait_until(lambda: len(found) == 3)
    assert found == {**traces, "untraced": 0}


def test_webhook_signature():
    def sign(at, body=b"body"):
        return f"t={at},v1={hmac.new(b'secret', f'{at}.'.encode() + body, 'sha256').hexdigest()}"

    now = int(time.time())
    laneway.verify_webhook("secret", sign(now), b"body")
    laneway.verify_webhook(b"secret", sign(now - 3600), b"body", tolerance=7200)
    for header in [None, "", "t=é,v1=é", sign(now, b"other"), sign(now - 3600), sign(now + 3600)]:
        with pytest.raises(laneway.SignatureError):
            laneway.verify_webhook("secret", header, b"body")


def test_create_keeps_max_receives_fifo_and_dead_letters(client, name):
    jobs, dead = client.message_queue(name), client.message_queue(f"{name}-dead")
    jobs.create(fifo=True, dead_letter_queue=dead.name, max_receives=50)
    assert dead.info()["retention"] == 14 * 86400
    dead.create(retention=600)
    jobs.create(dead_letter_queue=dead.name)
    assert (jobs.info()["redrive"]["maxReceiveCount"], dead.info()["retention"]) == (50, 600)
    with pytest.raises(laneway.LanewayError, match="fifo=True"):
        jobs.create(fifo=False)


def test_missing_queue_is_named_and_an_unread_failure_is_logged(client, name, caplog):
    jobs = client.message_queue(name)
    for call in [lambda: jobs.send(1), lambda: jobs.work(print), client.lane_queue(name).info]:
        with pytest.raises(laneway.NotFoundError, match=name):
            call()
    jobs.submit(1)
    client.close()
    assert f"a message submitted to {name!r} failed" in caplog.text


@pytest.mark.parametrize("call", ["send", "commit", "create"])
def test_hung_node_is_left_within_a_short_delivery_timeout(url, proxy, name, call):
    first, gate = threading.Lock(), threading.Event()

    def hang_once(request):
        if "/routing" in request.path or not first.acquire(blocking=False):
            return request.forward()
        gate.wait(WAIT)

    with Proxy(url) as other, laneway.Client([proxy.url, other.url], delivery_timeout=9) as client:
        proxy.respond = other.respond = hang_once
        queue, transaction = client.lane_queue(name), client.transaction()
        transaction.send(name, 1)
        try:
            {"send": lambda: queue.send(1), "commit": transaction.commit, "create": queue.create}[call]()
        finally:
            gate.set()
        assert queue.info()["totals"]["total"] == (call != "create")


def test_call_reaches_any_route_and_does_not_repeat_a_write_of_unknown_outcome(proxied, proxy, name):
    queue = proxied.call(api.post_v1_queues(body={"name": name, "delay": 7}))
    assert proxied.call(api.get_v1_queues_id(f"name:{name}"))["delay"] == 7
    with pytest.raises(laneway.InvalidRequestError):
        proxied.call(api.get_v1_queues(limit=0))
    assert "# TYPE " in proxied.call(api.get_metrics_prometheus())
    proxied.lane_queue(name).create()
    assert proxied.call(api.get_api_v1_pop_queue_queue(name, wait=False)) is None
    assert proxy.requests[-1].path.endswith("?wait=false")
    with pytest.raises(ValueError, match="empty"):
        proxied.call(api.delete_v1_queues_id(""))
    proxy.fail_once("/purge")
    with pytest.raises(laneway.OutcomeUnknownError):
        proxied.call(api.post_v1_queues_id_purge(queue["id"]))
    assert proxied.call(api.delete_v1_queues_id(queue["id"])) is None
