"""The application of the Celery tests. Tasks note what they do in files, which outlive their worker."""

import json
import os
import signal
import time
import uuid
from pathlib import Path

from celery import Celery, shared_task, signals
from celery.exceptions import Reject
from kombu import Exchange, Queue
from kombu.common import Broadcast

LEASE = 4


def make_app(url, **settings):
    app = Celery("tests", broker=url, backend=url, set_as_current=True)
    app.conf.update(
        broker_transport_options={"lease_seconds": LEASE, "max_restarts": 2},
        accept_content=["json", "pickle"],
        task_queues=[
            Queue("celery"),
            Queue("images", Exchange("media", "topic"), routing_key="image.#"),
            Broadcast("everyone"),
        ],
    )
    app.conf.update(settings)
    return app


def write(name, line):
    with Path(os.environ["TEST_NOTES"], name).open("a") as file:
        file.write(f"{line}\n")


@shared_task
def echo(value):
    return value


@shared_task
def total(numbers):
    return sum(total(each) if isinstance(each, list) else each for each in numbers)


@shared_task
def repeat(text, times):
    return text * times


@shared_task
def fail():
    raise KeyError("no such key")


@shared_task(bind=True, acks_late=True)
def note(self, name, line="", seconds=0):
    write(name, line or self.request.hostname)
    time.sleep(seconds)
    return line


@shared_task(bind=True, acks_late=True)
def note_send(self, results, name):
    write(name, f"{self.request.send_id} {json.dumps(results)}")
    return results


@shared_task(bind=True)
def report_progress(self, gate):
    self.update_state(state="PROGRESS", meta={"percent": 50})
    while not Path(gate).exists():
        time.sleep(0.02)
    return "done"


@shared_task(ignore_result=True)
def note_and_wait(name, line, gate):
    write(name, line)
    while not Path(gate).exists():
        time.sleep(0.02)


@shared_task(ignore_result=True)
def note_early_ack(name, line):
    write(name, line)


@shared_task(ignore_result=True)
def block_process(start, gate):
    """Under gevent, nothing else runs between the two files."""
    while not Path(start).exists():
        time.sleep(0.02)
    write("blocked", "")
    while not Path(gate).exists():
        os.sched_yield()


@shared_task(acks_late=True)
def refuse():
    raise Reject("not this one", requeue=False)


@shared_task(acks_late=True, reject_on_worker_lost=True)
def crash(name):
    write(name, "started")
    os.kill(os.getpid(), signal.SIGKILL)


@shared_task
def crash_after_ack(name):
    crash(name)


@signals.before_task_publish.connect
def tell_sends_apart(headers, **_):
    """A message that is delivered again has the same `send_id`, and a task that is sent again has another."""
    headers["send_id"] = uuid.uuid4().hex


if "TEST_URL" in os.environ:
    app = make_app(os.environ["TEST_URL"], **json.loads(os.environ["TEST_SETTINGS"]))
