"""Jobs that sleep, and finding and purging those that wait."""

import json

import pytest
from conftest import WAIT, wait_until, working

import laneway
from laneway.testing import inline

pytestmark = pytest.mark.usefixtures("short_polls")


def approve(job):
    if job.signal is None:
        job.progress("asked")
        raise laneway.Sleep(3600)
    return [job.signal, job.sleeps, job.attempt, job.last_progress]


@pytest.mark.parametrize("mode", [working, lambda queue: inline()])
def test_a_sleeping_job_is_found_and_woken_without_using_an_attempt(proxy, proxied, name, mode):
    queue = proxied.message_queue(name)
    job = queue.job(max_attempts=1, retry_on=OSError)(approve)
    with mode(queue):
        sent = job.options(unique_key="a&b+c").send()
        wait_until(lambda: sent.status().get("sleeping"))
        proxy.fail_once("/wake")
        queue.find_job("a&b+c").wake(False)
        assert sent.result(WAIT) == [False, 1, 1, "asked"]
        assert queue.find_job("a&b+c") is None
        with pytest.raises(laneway.LanewayError, match="succeeded"):
            sent.wake()


def test_a_refused_sleep_or_result_fails_only_its_job(proxy, proxied, name):
    queue = proxied.message_queue(name)
    sleeps, returns = queue.job(approve), queue.job(name="returns")(lambda job: 1)
    queue.create(fifo=True)
    error = {"code": "payload_too_large", "message": "above 64 KiB", "retryable": False}
    refusal = {"acks": [{"error": error}], "results": [{"error": error}], "messages": []}
    proxy.fail_once('"result":', lambda _: (200, json.dumps(refusal).encode()))
    with working(queue):
        for job, text in [(sleeps, "cannot sleep"), (returns, "above 64 KiB")]:
            with pytest.raises(laneway.JobError, match=text):
                job.options(group="a").send().result(WAIT)
        assert returns.options(group="a").send().result(WAIT) == 1


def test_a_purge_takes_delayed_messages_only_on_request(client, name):
    queue = client.message_queue(name)
    queue.create()
    for delay in (None, None, 3600):
        queue.send(0, delay=delay)
    assert [queue.purge_waiting(), queue.purge_waiting(include_delayed=True)] == [2, 1]
