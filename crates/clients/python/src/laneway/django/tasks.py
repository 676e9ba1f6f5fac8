"""A backend for Django 6's `django.tasks`. Each task is a job with the name of its function's path."""

from __future__ import annotations

import contextlib
import json
import math
import socket
import threading
import traceback
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django.conf import settings
from django.tasks import TaskContext, TaskResult, TaskResultStatus, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import autodiscover_modules

from .._errors import DeadLetter, InvalidRequestError, LanewayError, NotFoundError, Postpone
from .._sync_jobs import Job, JobFunction
from .._workflows import KEEP_DEFAULT
from . import _settings

_OPTIONS = {"MAX_ATTEMPTS": 1, "BACKOFF": None, "KEEP": KEEP_DEFAULT, "ATOMIC": False}
_STATUS = {"waiting": "READY", "ready": "READY", "running": "RUNNING", "succeeded": "SUCCESSFUL"}

# By path. Django makes a backend for each thread, so they are kept here.
_tasks: dict[str, Any] = {}
_lock = threading.Lock()


class Backend(BaseTaskBackend):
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
        try:
            record: Mapping[str, Any] = _settings.client().job(result_id).status()
        except (InvalidRequestError, NotFoundError, ValueError):
            raise TaskResultDoesNotExist(result_id) from None
        # The name comes from the broker, so it is looked up, and never imported.
        if record.get("name") not in _tasks:
            autodiscover_modules("tasks")
        if not (task := _tasks.get(record.get("name") or "")):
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


def _priority(priority: int) -> int:
    """Maps -100 to 100 onto 0 to 9, so that the default, 4, stays between the others."""
    if priority < 0:
        return 4 - math.ceil(-priority * 4 / 100)
    return 4 + math.ceil(priority * 5 / 100)


def _job(queue: str, path: str) -> JobFunction[..., Any]:
    client = _settings.client()
    with _lock:
        if not isinstance(job := client._jobs.get(queue, {}).get(path), JobFunction):
            job = client.message_queue(queue).job(name=path)(_run)
        return job


def _run(job: Job, args: list[Any], kwargs: dict[str, Any]) -> Any:
    task, now = _tasks[job.name], timezone.now()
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
        task_finished.send(sender, task_result=result)

    task_started.send(sender, task_result=result)
    try:
        context = [TaskContext(task_result=result)] if task.takes_context else []
        value = normalize_json(task.call(*context, *args, **kwargs))
    except Postpone:
        raise
    except Exception as error:
        if isinstance(error, DeadLetter) or job.attempt >= (job.max_attempts or math.inf):
            kind = type(error)
            stack = "".join(traceback.format_exception(error))
            result.errors.append(
                TaskError(exception_class_path=f"{kind.__module__}.{kind.__qualname__}", traceback=stack)
            )
            finish("FAILED")
        raise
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
        if found := _settings.client().find_message(record["messageId"]):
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
