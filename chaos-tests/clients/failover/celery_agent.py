"""A sender or worker of Celery, with its defaults and a result backend."""

import laneway.celery  # noqa: F401
from celery import Celery, signals
from protocol import ROLE, URLS, report, send_each


def mark(n: int) -> None:
    report("start", n)


def report_failure(args: list[int], exception: BaseException, **_: object) -> None:
    report("failed", args[0], repr(exception))


nodes = ";".join(URLS).replace("http://", "laneway://")
app = Celery("failover", broker=nodes, backend=nodes)
task = app.task(mark, name="mark")
signals.task_failure.connect(report_failure)
signals.task_internal_error.connect(report_failure)

if ROLE == "work":
    app.worker_main(["--quiet", "worker"])
else:
    send_each(lambda n: task.delay(n).id)
