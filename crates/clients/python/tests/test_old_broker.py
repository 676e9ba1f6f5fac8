"""A worker stops on a cluster whose feature level is too low."""

import json

import pytest
from celery_rig import Site
from conftest import WAIT, Queue, each_kind

import laneway

TOO_OLD = 200, json.dumps({"status": "healthy", "featureLevel": 8}).encode()
ERROR = "at feature level 8, and this library needs level 9: upgrade .* finalize"


def respond_to_health(proxy, *responses):
    """Later requests reach the broker."""
    pending = list(responses)
    proxy.respond = lambda each: pending.pop(0) if each.path == "/health" and pending else each.forward()


@each_kind
def test_a_worker_stops_before_its_first_receive(proxy, proxied, kind, name):
    queue = Queue(proxied, kind, name)
    respond_to_health(proxy, TOO_OLD)
    proxy.requests.clear()
    with pytest.raises(laneway.LanewayError, match=ERROR) as caught:
        queue.api.worker(print, **({"group": "g"} if kind == "lane" else {})).run()
    assert caught.value.code == "feature_level_too_low"
    assert {each.path for each in proxy.requests} == {"/health"}


@pytest.mark.parametrize("outage", [None, (503, b'{"status": "settling", "featureLevel": 1}')])
def test_a_worker_of_jobs_waits_until_it_learns_the_level(proxy, proxied, name, outage):
    queue = proxied.message_queue(name)
    queue.job(name="work")(lambda job: None)
    respond_to_health(proxy, outage, outage, outage, TOO_OLD)
    with pytest.raises(laneway.LanewayError, match=ERROR):
        queue.job_worker().run()


@pytest.mark.parametrize(
    "response",
    [
        (200, b'{"status": "healthy", "featureLevel": 9}'),
        (503, b'{"status": "settling", "featureLevel": 9}'),
        (200, b"ok"),
        (403, b""),
        (404, b""),
    ],
)
def test_a_worker_runs_unless_the_level_is_known_to_be_too_low(proxy, proxied, name, response, short_polls):
    queue = Queue(proxied, "standard", name)
    queue.fill([1])
    proxy.respond = lambda each: response if each.path == "/health" else each.forward()
    assert [message.data for message in queue.take(1)] == [1]


def test_a_celery_worker_stops(proxy, tmp_path):
    proxy.respond = lambda each: TOO_OLD if each.path == "/health" else each.forward()
    with Site(proxy.url, tmp_path) as site:
        assert site.worker("a", "solo", waits=False).wait(WAIT) != 0
        assert "needs level 9" in site.log("a")
