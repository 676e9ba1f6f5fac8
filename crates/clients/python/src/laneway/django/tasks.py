"""A backend for Django 6's `django.tasks`. Each task is a job with the name of its function's path."""

from __future__ import annotations

import contextlib
import importlib
import json
import math
import socket
import sys
import threading
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from django.conf import settings
from django.tasks import TaskContext, TaskResult, TaskResultStatus, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import autodiscover_modules

from .._errors import DeadLetter, InvalidRequestError, LanewayError, NotFoundError, Postpone, Sleep
from .._failures import format_error
from .._jobs.arguments import check_storable
from .._jobs.blocking import Job, JobFunction
from .._jobs.calls import KEEP_DEFAULT
from .._jobs.functions import OTHER_TASKS, unknown_job
from . import _client, _outbox, _settings, _task_modules

_OPTIONS = {"MAX_ATTEMPTS": 1, "BACKOFF": None, "KEEP": KEEP_DEFAULT, "ATOMIC": False}
_STATUS = {"waiting": "READY", "ready": "READY", "running": "RUNNING", "succeeded": "SUCCESSFUL"}

# By path. Django makes a backend for each thread, so they are kept here.
_tasks: dict[str, Any] = {}
_lock = threading.Lock()


class Backend(BaseTaskBackend):
    """Runs tasks as jobs, in the worker of `manage.py laneway_work`.

    The worker imports each application's `tasks.py` at its start, and any other module when one of its tasks
    arrives. With empty `QUEUES`, it serves only the queues of the tasks imported at its start.

    A task whose delivery was lost before it started keeps its attempt. A result above 1 MiB fails the task.
    In a queue without a dead-letter queue, the worker cancels a task after its last attempt, which needs a
    key that may send. The task is then `FAILED`, and keeps only its error's text.

    Django's 201 priorities share the broker's ten. A result from `get_result` has no `args` or `kwargs` if
    they exceed 4 KiB, or if the key may not peek.
    """

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._options = _settings.with_defaults(f"TASKS[{alias!r}]['OPTIONS']", self.options, _OPTIONS)

    def validate_task(self, task: Any) -> None:
        """Django calls this for each task that it makes, so a worker serves those that it has imported."""
        super().validate_task(task)
        _tasks.setdefault(task.module_path, task)
        # A sender may choose any of them.
        for queue in self.queues or [task.queue_name]:
            _job(queue, task.module_path)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        self.validate_task(task)
        arguments, run_after = normalize_json({"args": args, "kwargs": kwargs}), task.run_after
        job = _job(task.queue_name, task.module_path).options(
            priority=_priority(task.priority),
            deliver_at=run_after and run_after.astimezone(),
            attributes={"backend": self.alias},
            keep=self._options["KEEP"],
            max_attempts=self._options["MAX_ATTEMPTS"],
            backoff=self._options["BACKOFF"],
        )
        handle = (job.send_atomic if self._options["ATOMIC"] else job.send)(**arguments)
        result = _result(task, handle.id, self.alias, arguments, enqueued_at=timezone.now())
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        record = _at_broker(result_id) or _in_outbox(result_id)
        if not record or not (task := _find_task(record.get("name") or "")):
            raise TaskResultDoesNotExist(result_id)
        is_whole = record.get("arguments") and not record.get("argumentsTruncated")
        timeline = record.get("timeline") or []
        workers = [each.get("worker") or "" for each in timeline]
        result = _result(
            task,
            record["id"],
            self.alias,
            json.loads(record["arguments"]) if is_whole else {},
            status=TaskResultStatus(_STATUS.get(record["state"], "FAILED")),
            enqueued_at=_time(record["sentAt"]),
            started_at=_time((timeline[0] if timeline else record).get("startedAt")),
            last_attempted_at=_time(record.get("startedAt")),
            finished_at=_time(record.get("endedAt")),
            errors=_errors(record),
            # Django counts the attempts by these, and the broker keeps only the last ones.
            worker_ids=[""] * (record["attempts"] - len(workers)) + workers,
        )
        object.__setattr__(result, "_return_value", record.get("result"))
        return result


def serve_other_tasks() -> None:
    """Makes the worker serve every queue of the backends, and import a task's module on its first job."""
    queues = {task.queue_name for task in _tasks.values()}
    for alias, each in settings.TASKS.items():
        if each.get("BACKEND", "").startswith("laneway."):
            queues.update(task_backends[alias].queues)
    for queue in sorted(queues):
        _job(queue, OTHER_TASKS)


def _find_task(path: str) -> Any:
    if path not in _tasks:
        autodiscover_modules("tasks")
    if path not in _tasks:
        _task_modules.import_module_of(path)
    if (task := _tasks.get(path)) and task.func.__module__ in sys.modules:
        # Waits for another thread that is still importing the rest of the module.
        importlib.import_module(task.func.__module__)
    return task


def _at_broker(id: str) -> Mapping[str, Any] | None:
    try:
        return _client.client().job(id).status()
    except (InvalidRequestError, NotFoundError, ValueError):
        return None


def _in_outbox(id: str) -> Mapping[str, Any] | None:
    if not any(each.get("OPTIONS", {}).get("ATOMIC") for each in settings.TASKS.values()):
        return None
    try:
        id = str(UUID(str(id)))
    except ValueError:
        return None
    # The relay may have moved the row since the broker was asked.
    return _outbox.find(id) or _at_broker(id)


def _priority(priority: int) -> int:
    """Maps -100 to 100 onto 0 to 9, so that the default, 4, stays between the others."""
    if priority < 0:
        return 4 - math.ceil(-priority * 4 / 100)
    return 4 + math.ceil(priority * 5 / 100)


def _job(queue: str, path: str) -> JobFunction[..., Any]:
    client = _client.client()
    with _lock:
        if not isinstance(job := client._jobs.get(queue, {}).get(path), JobFunction):
            job = client.message_queue(queue).job(name=path)(_run)
            job._always_ends = True
        return job


def _run(job: Job, args: list[Any], kwargs: dict[str, Any]) -> Any:
    if not (task := _find_task(job.name)):
        raise unknown_job(job.name)
    now = timezone.now()
    alias = job.attributes.get("backend", task.backend)
    result = _result(
        task,
        job.id,
        alias,
        {"args": args, "kwargs": kwargs},
        status=TaskResultStatus.RUNNING,
        started_at=now,
        last_attempted_at=now,
        worker_ids=[""] * (job.attempt - 1) + [socket.gethostname()],
    )
    sender = type(task_backends[alias]) if alias in task_backends else Backend

    def finish(status: str, value: object = None) -> None:
        for name, each in {
            "status": TaskResultStatus(status),
            "finished_at": timezone.now(),
            "_return_value": value,
        }.items():
            object.__setattr__(result, name, each)
        # A receiver's error must not change the outcome that the others were told.
        task_finished.send_robust(sender, task_result=result)

    task_started.send(sender, task_result=result)
    try:
        context = [TaskContext(task_result=result)] if task.takes_context else []
        value = normalize_json(task.call(*context, *args, **kwargs))
        check_storable(value)
    except (Postpone, Sleep):
        raise
    except Exception as error:
        if isinstance(error, DeadLetter) or job.attempt >= (job.max_attempts or math.inf):
            kind = type(error)
            stack = format_error(error)
            result.errors.append(
                TaskError(exception_class_path=f"{kind.__module__}.{kind.__qualname__}", traceback=stack)
            )
            finish("FAILED")
        raise
    # After a timeout or a lost lease, the broker ignores this result.
    if not job.cancelled:
        finish("SUCCESSFUL", value)
    return value


def _result(task: Any, id: str | None, alias: str, arguments: Mapping[str, Any], **fields: Any) -> Any:
    times = dict.fromkeys(["enqueued_at", "started_at", "last_attempted_at", "finished_at"])
    defaults = {"status": TaskResultStatus.READY, "errors": [], "worker_ids": [], **times}
    args, kwargs = arguments.get("args", []), arguments.get("kwargs", {})
    return TaskResult(task=task, id=id, backend=alias, args=args, kwargs=kwargs, **defaults | fields)


def _errors(record: Mapping[str, Any]) -> list[Any]:
    """The broker has the classes and the stack trace only as long as it has the message or dead letter."""
    if not record.get("error"):
        return []
    failures: list[Any] = []
    # The key may not be allowed to read messages.
    with contextlib.suppress(LanewayError):
        if "messageId" in record and (found := _client.client().find_message(record["messageId"])):
            failures = [failure for each in found["progress"] for failure in each["failures"]]
    errors = []
    for failure in failures or [record]:
        kind = failure.get("errorClass") or "Exception"
        path = kind if "." in kind else f"builtins.{kind}"
        errors.append(
            TaskError(exception_class_path=path, traceback=failure.get("stack") or failure["error"])
        )
    return errors


def _time(text: str | None) -> datetime | None:
    if not text:
        return None
    time = datetime.fromisoformat(text)
    return time if settings.USE_TZ else timezone.make_naive(time)
