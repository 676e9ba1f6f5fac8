"""A handler that runs on after its timeout keeps its message, if a second copy must not run."""

import threading

import pytest
from conftest import WAIT, Queue, ordered_kinds, wait_until, working
from test_batches import batches
from test_work_command import Shop

from laneway import Limits

pytestmark = pytest.mark.usefixtures("short_polls")


class Hanging:
    """Its first call ignores the timeout."""

    def __init__(self):
        self.events, self.may_end = [], threading.Event()

    def __call__(self, _):
        self.events.append("start")
        if len(self.events) == 1:
            self.may_end.wait(WAIT)
            self.events.append("end")

    def check_that_the_retry_waits(self, caplog):
        try:
            wait_until(lambda: "runs on after its timeout" in caplog.text)
            assert "its retry waits for it" in caplog.text
        finally:
            self.may_end.set()
        wait_until(lambda: len(self.events) >= 3)
        assert self.events[:3] == ["start", "end", "start"]


@pytest.mark.parametrize(
    ("settings", "options"),
    [({}, {"unique_key": "a"}), ({"fifo": True}, {"group": "a"}), ({"limits": Limits(max_in_flight=1)}, {})],
    ids=["unique key", "FIFO group", "maxInFlight"],
)
def test_an_exclusive_job_has_one_live_run(client, name, caplog, settings, options):
    queue, handler = client.message_queue(name), Hanging()
    job = queue.job(name="work", timeout=0.1, backoff=0)(handler)
    queue.create(**settings)
    handle = job.options(**options).send()
    with working(queue, concurrency=2):
        handler.check_that_the_retry_waits(caplog)
        handle.result(WAIT)


@ordered_kinds
@pytest.mark.parametrize("run", [Queue.working, lambda *given, **options: batches(*given, size=1, **options)])
def test_a_lane_or_group_has_one_live_handler(client, name, caplog, kind, run):
    queue, handler = Queue(client, kind, name), Hanging()
    queue.fill([1])
    with run(queue, handler, timeout=0.1, concurrency=2):
        handler.check_that_the_retry_waits(caplog)


@pytest.mark.parametrize(
    ("of_job", "of_worker", "of_send"),
    [
        ({}, {}, {"group": "a tenant"}),
        ({"on_timeout": "retry"}, {}, {"unique_key": "a"}),
        ({}, {"on_timeout": "retry"}, {"unique_key": "a"}),
    ],
)
def test_any_other_job_is_retried_while_its_call_hangs(client, name, of_job, of_worker, of_send):
    queue, handler = client.message_queue(name), Hanging()
    job = queue.job(name="work", timeout=0.1, backoff=0, **of_job)(handler)
    queue.create(fair_groups=True)
    handle = job.options(**of_send).send()
    with working(queue, **of_worker):
        handle.result(WAIT)
        assert "end" not in handler.events
        handler.may_end.set()


def test_the_command_waits_by_default(tmp_path, url, client, name):
    shop = Shop(tmp_path, url, client, name)
    handle = client.message_queue(name).declare("wait")(lambda path: None).options(unique_key="a").send("go")
    with shop.working("blocking", "--timeout=0.5", "--shutdown-timeout=0"):
        wait_until(lambda: "runs on after its timeout" in shop.log.read_text())
        assert (handle.status()["state"], handle.status()["attempts"]) == ("running", 1)
        (tmp_path / "go").touch()
        assert handle.result(WAIT) > 1
