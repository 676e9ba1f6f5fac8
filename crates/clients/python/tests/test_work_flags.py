"""What the worker command serves, and how it looks after its processes and schedules."""

import signal

import pytest
from conftest import WAIT, wait_until
from test_work_command import Shop, error_of, has_ended

EXTRA = """
from blocking import *

ballast = []

@queue._client.use
def count(item, call_next):
    os.environ["SEEN"] = os.environ.get("SEEN", "") + "x"
    call_next()

@queue.job
def leak(job, mib: int):
    ballast.append(b"x" * (mib << 20))
    return os.getpid(), os.environ["SEEN"]

@queue.job(cron="@yearly")
def report(job): ...

@queue.declare
def foreign(): ...
"""

POINTS = """
import os
import laneway

client = laneway.Client()

@client.lane_queue(os.environ["QUEUE"] + "-lanes").handler(group="points", retry_delay=0)
def award(message):
    assert message.attempt > 1, "a lane's failure is in the log"
    with client.transaction() as transaction:
        transaction.ack(message)
        transaction.kv_incr(os.environ["QUEUE"], "points", message.data, forever=True)
"""


@pytest.fixture
def shop(tmp_path, url, client, name):
    (tmp_path / "extra.py").write_text(EXTRA)
    (tmp_path / "points.py").write_text(POINTS)
    shop = Shop(tmp_path, url, client, name)
    # A worker that stops waits for its long poll.
    with (tmp_path / "blocking.py").open("a") as module:
        module.write("laneway._worker._POLL_SECONDS = 0")
    return shop


def test_a_job_that_kills_its_worker_spends_its_only_attempt(shop):
    handle = shop.client.message_queue(shop.name).declare("die", max_attempts=1)(lambda: None).send()
    with shop.working("blocking", "--lease", "1", status=3):
        pass
    with shop.working("blocking"):
        assert error_of(handle) == "lease expired"
        assert shop.send("pid").result(WAIT)


def test_children_run_middleware_and_are_replaced_after_so_many_jobs_or_so_much_memory(shop):
    limits = "--max-jobs-per-process", "2", "--max-memory-per-process", "150"
    with shop.working("extra", "--processes", "1", *limits):
        pids, seen = zip(*[shop.send("leak", mib=mib).result(WAIT) for mib in (0, 0, 150, 0)], strict=True)
        wait_until(lambda: has_ended(pids[0]) and has_ended(pids[2]))
    assert seen == ("x", "xx", "x", "x")


def test_a_module_that_only_imports_serves_jobs_and_lane_handlers(shop):
    (shop.folder / "setup.py").write_text("import blocking, coroutines, points")
    shop.client.lane_queue(f"{shop.name}-lanes").send(5)
    with shop.working("setup"):
        assert shop.send("pid").result(WAIT) and shop.send("status", "-async").result(WAIT)
        assert wait_until(lambda: shop.client.kv(shop.name).get("points")).value == 5
    assert "a lane's failure is in the log" in shop.log.read_text()


@pytest.mark.parametrize(
    "second", ["queue.handler()", "client.lane_queue(queue.name + '-lanes').handler(group='points')"]
)
def test_a_handler_cannot_share_its_messages_with_jobs_or_another_handler(shop, second):
    text = f"from blocking import queue\nfrom points import client\n{second}(print)"
    (shop.folder / "shared.py").write_text(text)
    with shop.working("shared", status=2):
        pass
    assert "would share its messages" in shop.log.read_text()


@pytest.mark.parametrize("flags", [[], ["--all"]])
def test_a_module_with_jobs_of_its_own_serves_other_queues_only_on_request(shop, flags):
    (shop.folder / "both.py").write_text("from blocking import pid\nimport coroutines")
    with shop.working("both", *flags):
        shop.send("pid").result(WAIT)
    log = shop.log.read_text()
    assert (f"serving the queue '{shop.name}-async'" in log) == ("pass --all" not in log) == bool(flags)


def test_schedules_that_no_job_declares_are_named_and_pruned(shop):
    def left():
        return {
            each["name"].removeprefix(f"{shop.name}.")
            for each in shop.client.schedules()
            if each["queue"] == shop.name
        }

    shop.client.message_queue(shop.name).create()
    for name, job in [("removed", "removed"), ("pid", "pid"), ("foreign", "foreign"), ("by-hand", "pid")]:
        shop.client.schedule(f"{shop.name}.{name}").put(
            {}, queue=shop.name, cron="@yearly", attributes={"job": job}
        )
    with shop.working("extra"):
        shop.send("pid").result(WAIT)
    assert f"no job declares the schedule '{shop.name}.removed'" in shop.log.read_text()
    assert len(left()) == 5
    with shop.working("extra", "--prune-schedules"):
        shop.send("pid").result(WAIT)
    assert left() == {"report", "foreign", "by-hand"}


def test_reload_follows_edits_and_survives_a_syntax_error(shop):
    source = shop.folder / "edited.py"
    text = "from blocking import *\n@queue.job\ndef version(job): return %d, os.getpid()"
    source.write_text(text % 1)
    with shop.working("edited", "--reload", "--queue", shop.name) as process:
        assert shop.send("version").result(WAIT)[0] == 1
        source.write_text("def")
        wait_until(lambda: "SyntaxError" in shop.log.read_text())
        source.write_text(text % 2)
        version, pid = shop.send("version").result(WAIT)
        process.send_signal(signal.SIGTERM)
        process.wait(WAIT)
    assert version == 2 and has_ended(pid)
