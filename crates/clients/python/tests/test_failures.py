"""What a dead letter keeps of a handler's errors."""

import json
import re

import pytest
from conftest import Queue, each_kind, wait_until
from test_work_command import Shop, each_mode, error_of

JOBS = """
import os
import laneway

def blocking(job):
    job.add("outside a workflow", {})

async def awaiting(job):
    await job.add("outside a workflow", {})

queue = laneway.Client().message_queue(os.environ["QUEUE"])
other = laneway.AsyncClient().message_queue(os.environ["QUEUE"] + "-async")
for owner, function in [(queue, blocking), (queue, awaiting), (other, awaiting)]:
    owner.job(function, max_attempts=1)
"""


class Declined(Exception):
    pass


def render(message):
    if message.attempt == 1:
        raise KeyError("template")
    raise Declined("\ud800" + "x" * 100_000) from OSError("the cause")


def dead_letter_of(queue):
    queue.fill([1])
    with queue.working(render):
        return wait_until(queue.api.dead_letters)[0]


@each_kind
def test_a_dead_letter_has_each_failure_and_the_last_stack(client, kind, name):
    first, last = dead_letter_of(Queue(client, kind, name, attempts=2)).failures
    assert (first.attempt, first.error, first.error_class) == (1, "KeyError: 'template'", "KeyError")
    assert (last.attempt, last.error_class, last.expired) == (2, "test_failures.Declined", False)
    assert first.stack is None and first.at < last.at
    assert "in render" in last.stack and "the cause" in last.stack and len(last.stack.encode()) <= 4096


@each_mode
def test_a_stack_starts_at_the_jobs_function(tmp_path, url, client, name, mode):
    shop = Shop(tmp_path, url, client, name)
    (tmp_path / "jobs.py").write_text(JOBS)
    with shop.working("jobs", mode, "1"):
        for job, suffix in [("blocking", ""), ("awaiting", ""), ("awaiting", "-async")]:
            error_of(handle := shop.send(job, suffix))
            [progress] = client.find_message(handle.id)["progress"]
            assert re.findall(r", in (\S+)", progress["failures"][-1]["stack"])[:2] == [job, "add"]


@pytest.mark.parametrize(("kind", "status"), [("standard", 413), ("lane", 413)])
def test_a_failure_is_reported_when_the_broker_refuses_its_details(proxy, proxied, kind, name, status):
    refusal = status, json.dumps({"error": {"code": "invalid_request", "message": "refused"}}).encode()
    proxy.respond = lambda request: refusal if b"errorClass" in request.body else request.forward()
    letter = dead_letter_of(Queue(proxied, kind, name, attempts=1))
    assert letter.error == "KeyError: 'template'"
    assert [failure.error_class for failure in letter.failures] == [None]
