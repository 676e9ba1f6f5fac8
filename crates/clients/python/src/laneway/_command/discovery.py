"""Finds the jobs of the modules that the worker command names."""

from __future__ import annotations

import importlib
from collections.abc import Sequence

from .. import _handlers
from .._async import AsyncMessageQueue
from .._jobs.functions import Declared
from .._jobs.registry import registered_jobs
from .._sync import MessageQueue

DJANGO_MODULES = "laneway.django._modules"


class UsageError(Exception):
    """The command line or the modules cannot work. A `__cause__` is the error of a module's own code."""


def find_jobs(modules: Sequence[str], serves_all: bool) -> dict[str, dict[str, Declared[...]]]:
    """All jobs of each queue that the modules hold, or hold a job of, by queue and name.

    A module that holds none stands for all imported jobs. Others may import a job only to send it.
    """
    queues: dict[str, dict[str, Declared[...]]] = {}
    # A module's queue may get its jobs from a later one.
    for name, values in [(name, _import(name)) for name in modules]:
        jobs = [job for value in values for job in _jobs_of(value)]
        if serves_all or not jobs:
            jobs = registered_jobs()
        if not jobs and not _handlers.declared:
            what = (
                "no application's jobs.py has a job"
                if name == DJANGO_MODULES
                else f"the module {name!r} has no jobs"
            )
            raise UsageError(f"{what}: declare them with @queue.job")
        for job in jobs:
            known = queues.setdefault(job.queue, {})
            if known.setdefault(job.name, job) is not job:
                raise UsageError(f"the queue {job.queue!r} has two jobs named {job.name!r}")
            first, settings = next(iter(known.values()))._settings, job._settings
            if (set(first.urls), first.headers) != (set(settings.urls), settings.headers):
                raise UsageError(f"the jobs of {job.queue!r} have clients with different URLs or tokens")
    return queues


def _import(name: str) -> list[object]:
    if name.endswith(".py") or not all(part.replace("-", "_").isidentifier() for part in name.split(".")):
        raise UsageError(f"{name!r} is not the name of a module: for shop/jobs.py, write shop.jobs")
    try:
        return list(vars(importlib.import_module(name)).values())
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            raise UsageError(f"there is no module {name!r} in this folder or on PYTHONPATH") from None
        raise UsageError(f"importing {name!r} failed") from error


def _jobs_of(value: object) -> list[Declared[...]]:
    # `isinstance` would make a lazy object, such as Flask's `request`, evaluate itself.
    if not issubclass(type(value), (Declared, MessageQueue, AsyncMessageQueue)):
        return []
    if isinstance(value, (MessageQueue, AsyncMessageQueue)):
        return list(value._jobs().values())
    return list(value._siblings.values()) if isinstance(value, Declared) and value._has_handler else []
