"""A sender or worker of the Python library, with its defaults."""

import sys

import laneway
from protocol import ROLE, report, send_each


def mark(_: laneway.Job, n: int) -> None:
    report("start", n)


with laneway.Client() as client:
    queue = client.message_queue("python")
    job = queue.job(max_attempts=1)(mark) if "--one-attempt" in sys.argv else queue.job(mark)
    if ROLE == "work":
        queue.work_jobs()
    else:
        send_each(lambda n: job.send(n=n).id)
