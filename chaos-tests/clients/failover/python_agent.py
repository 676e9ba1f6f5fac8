"""A sender or worker of the Python library, with its defaults."""

import argparse

import laneway
from protocol import ROLE, report, send_each

parser = argparse.ArgumentParser()
parser.add_argument("role")
parser.add_argument("--one-attempt", action="store_true")
parser.add_argument("--concurrency", type=int, default=1)
parser.add_argument("--lanes", action="store_true")
options = parser.parse_args()


def mark(_: laneway.Job, n: int) -> None:
    report("start", n)


with laneway.Client() as client:
    queue = client.message_queue("python")
    job = queue.job(max_attempts=1)(mark) if options.one_attempt else queue.job(mark)
    lanes = client.lane_queue("python-lanes")
    if options.lanes and ROLE == "work":
        lanes.work(lambda message: report("start", message.data), group="marks", concurrency=options.concurrency)
    elif options.lanes:
        send_each(lambda n: lanes.send(n, lane=str(n % 16)).id)
    elif ROLE == "work":
        queue.work_jobs(concurrency=options.concurrency)
    else:
        send_each(lambda n: job.send(n=n).id)
