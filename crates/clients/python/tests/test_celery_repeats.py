"""A task that is delivered twice repeats no other task, and a task that reaches no queue is not sent."""

import threading

import pytest
from celery import chord
from celery.app.trace import build_tracer
from celery_rig import Site
from conftest import WAIT, Request, wait_until
from kombu import Exchange
from kombu.common import Broadcast

from laneway import NotFoundError

QUIET = ("--without-mingle", "--without-heartbeat", "--queues", "celery")


@pytest.fixture
def site(url, tmp_path):
    with Site(url, tmp_path) as site:
        yield site


class Runner:
    """Runs tasks in this thread, as a worker would."""

    def __init__(self, site, channel):
        self.site, self.channel, self.names = site, channel, []

    def take(self):
        return wait_until(lambda: self.channel.basic_get("celery"))

    def run(self, message):
        name, (args, kwargs, canvas) = message.headers["task"], message.decode()
        request = {**message.headers, **canvas, "args": args, "kwargs": kwargs, "called_directly": False}
        request |= {"properties": message.properties, "delivery_info": message.delivery_info}
        self.names.append(name.rpartition(".")[2])
        build_tracer(name, self.site.app.tasks[name], app=self.site.app)(request["id"], args, kwargs, request)

    def run_waiting(self):
        while message := self.channel.basic_get("celery", no_ack=True):
            self.run(message)


@pytest.fixture
def runner(site):
    with site.app.connection() as connection:
        yield Runner(site, connection.default_channel)


def summing(site):
    return chord([site.task("echo").si(1), site.task("echo").si(2)], site.task("total").s())


@pytest.mark.each_celery
@pytest.mark.parametrize("tasks_between", [0, 1])
def test_a_chord_calls_back_once_for_each_application_however_often_an_earlier_task_runs(
    site, runner, tasks_between
):
    canvas = site.task("repeat").si("a", 1)
    for _ in range(tasks_between):
        canvas |= site.task("repeat").si("b", 1)
    canvas |= summing(site)
    canvas.freeze()
    for run in (1, 2):
        canvas.apply_async()
        for is_last in (False, False, True):
            runner.run(message := runner.take())
            runner.run_waiting()
            message.ack() if is_last else message.requeue()
        assert (runner.names.count("echo"), runner.names.count("total")) == (6 * run, run)


@pytest.mark.each_celery
def test_a_chord_calls_back_once_if_the_task_before_it_is_both_retried_and_delivered_again(site, runner):
    @site.app.task(bind=True, shared=False, name="flaky")
    def flaky(self):
        if runner.names == ["flaky"]:
            raise self.retry(countdown=0)

    (flaky.s() | summing(site)).delay()
    runner.run(message := runner.take())
    runner.run(runner.take())
    runner.run_waiting()
    message.requeue()
    runner.run(runner.take())
    runner.run_waiting()
    assert (runner.names.count("flaky"), runner.names.count("total")) == (3, 1)


def test_a_task_can_apply_a_frozen_chord_twice(site, runner):
    frozen = summing(site)
    frozen.freeze()

    @site.app.task(shared=False, name="twice")
    def twice():
        for _ in range(2):
            frozen.apply_async()
            runner.run_waiting()

    twice.delay()
    runner.run_waiting()
    assert runner.names.count("total") == 2


@pytest.mark.parametrize(
    ("ack", "has_other_worker"),
    [
        pytest.param("late", True, marks=pytest.mark.each_celery),
        ("late, and its response lost", True),
        ("late", False),
        ("applied, and its response lost", False),
    ],
)
def test_a_task_runs_once_although_another_blocks_gevent_during_its_ack(
    url, proxy, tmp_path, ack, has_other_worker
):
    is_applied = ack.startswith("applied")
    start, gate, has_resumed = tmp_path / "start", tmp_path / "gate", threading.Event()

    def hold_ack(request):
        if not (request.path.endswith("/ack") or "ack" in request.json):
            return request.forward()
        proxy.respond = Request.forward
        response = is_applied and request.forward()
        start.touch()
        has_resumed.wait(WAIT)
        response = response or request.forward()
        return None if "lost" in ack else response

    with (
        Site(proxy.url, tmp_path, broker_transport_options={"lease_seconds": 3}) as blocked,
        Site(url, tmp_path, blocked.prefix) as site,
    ):
        site.task("block_process").delay(str(start), str(gate))
        worker = blocked.worker("a", "gevent", *QUIET)
        site.await_empty()
        proxy.respond = hold_ack
        site.task("note_early_ack").delay("runs", "once")
        wait_until(lambda: site.notes("blocked"))
        wait_until(lambda: site.counts()["inFlight"] == 0)
        if has_other_worker:
            site.worker("b", "solo", *QUIET)
            wait_until(lambda: site.notes("runs"))
            site.await_empty()
        has_resumed.set()
        gate.touch()
        wait_until(lambda: site.notes("runs"))
        site.await_empty()
        # A warm shutdown waits for the greenlet that had the first delivery.
        worker.terminate()
        assert worker.wait(WAIT) == 0
        assert site.notes("runs") == ["once"]
        assert "Traceback" not in site.log("a")


def test_a_task_whose_lease_ended_before_its_receive_was_read_does_not_start(url, proxy, tmp_path):
    with (
        Site(proxy.url, tmp_path, broker_transport_options={"lease_seconds": 3}) as paused,
        Site(url, tmp_path, paused.prefix) as site,
        paused.app.connection() as connection,
    ):

        def respond_late(request):
            response = request.forward()
            wait_until(lambda: site.counts()["visible"] == 1)
            return response

        site.task("echo").delay(1)
        proxy.fail_once("/receive", respond_late)
        message = connection.default_channel.basic_get("celery")
        assert not message.consumer.is_leased(message.stored)


def test_a_task_that_no_binding_matches_is_refused_unless_it_is_a_broadcast(site):
    echo = site.task("echo")
    for exchange in ("celery", "media", "misspelt"):
        with pytest.raises(NotFoundError, match=f"no queue is bound to the exchange '{exchange}'"):
            echo.apply_async([1], exchange=exchange, routing_key="video.large")
    nobody = Exchange("nobody", "fanout")
    echo.apply_async([1], exchange=nobody, routing_key="any", declare=[nobody])
    for retry in (True, False):
        echo.apply_async([1], queue=Broadcast("no-workers"), retry=retry)
