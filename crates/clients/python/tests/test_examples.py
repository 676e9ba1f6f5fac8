import json
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from conftest import WAIT, forward, free_port, wait_until

import laneway

PACKAGE = Path(__file__).parents[1]


@contextmanager
def example(name, url, **variables):
    command = [sys.executable, "-u", PACKAGE / "examples" / name]
    environment = {**os.environ, "LANEWAY_URL": url, **variables}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
            assert process.wait(WAIT) == 0
        finally:
            process.kill()


def output_of(name, url):
    with example(name, url) as process:
        return process.communicate(timeout=WAIT)[0].splitlines()


def test_orders(laneway_url):
    lines = [line.split() for line in output_of("orders.py", laneway_url)]
    for customer in ["customer-1", "customer-2", "customer-3"]:
        assert [step for lane, step in lines if lane == customer] == ["placed", "paid", "shipped"]


def test_jobs(laneway_url):
    assert sorted(output_of("jobs.py", laneway_url)) == [
        "dead letter to nobody: invalid address",
        "sent to ada@example.com at attempt 1",
        "sent to busy@example.com at attempt 2",
    ]


def test_web(laneway_url):
    port = free_port()

    def post(body):
        try:
            return forward(f"http://127.0.0.1:{port}", "POST", "/thumbnails", body, {"Idempotency-Key": "k"})
        except ConnectionError:
            return None

    with example("web.py", laneway_url, PORT=str(port)) as process:
        first = wait_until(lambda: post('{"photo":7}'))
        assert (first[0], post('{"photo":7}'), post("not JSON")[0]) == (202, first, 400)
        process.terminate()
    stored = json.loads(forward(laneway_url, "GET", "/v1/queues/thumbnails/messages")[1])["messages"]
    assert [message["body"] for message in stored] == ['{"photo":7}']


def test_worker(laneway_url):
    with laneway.Client(laneway_url) as client, example("worker.py", laneway_url) as process:
        orders = client.lane_queue("orders")
        orders.send({"total": 20}, lane="customer-42")
        wait_until(lambda: orders.info()["totals"]["completed"] == 1)
        process.send_signal(signal.SIGINT)
        assert process.communicate(timeout=WAIT)[0] == "billing customer-42 20\n"


def test_exactly_once(laneway_url):
    with laneway.Client(laneway_url) as client, example("exactly_once.py", laneway_url) as process:
        orders = client.lane_queue("orders")
        for order_id in ["a", "a", "b"]:
            orders.send({"id": order_id, "customer": "ada", "total": 20})
        wait_until(lambda: orders.info()["totals"]["completed"] == 3)
        process.send_signal(signal.SIGINT)
        assert process.communicate(timeout=WAIT)[0] == "already billed a\n"
        assert client.kv("revenue").get("ada").value == 40
        assert [timer.key for timer in client.timers("reminders").list()] == ["a", "b"]
        assert client.lane_queue("receipts").info()["totals"]["total"] == 2


def test_the_readme_prints_the_result_of_its_job(laneway_url):
    [program] = re.findall(r"^```python\n(.*?)^```", (PACKAGE / "README.md").read_text(), re.M | re.S)
    environment = {**os.environ, "LANEWAY_URL": laneway_url}
    assert subprocess.check_output([sys.executable, "-c", program], env=environment, timeout=WAIT) == b"5\n"


def test_the_manual_shows_the_worker_that_is_run():
    block = f"```python\n{(PACKAGE / 'examples/worker.py').read_text()}```\n"
    assert block in (PACKAGE.parents[2] / "docs/clients.md").read_text()


def test_the_manual_shows_the_exactly_once_worker_that_is_run():
    block = f"```python\n{(PACKAGE / 'examples/exactly_once.py').read_text()}```\n"
    assert block in (PACKAGE.parents[2] / "docs/state.md").read_text()
