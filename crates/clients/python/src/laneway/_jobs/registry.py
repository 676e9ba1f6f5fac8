"""The jobs of this process that have a handler, for the worker command and the `inline` test mode."""

from __future__ import annotations

import inspect
import itertools
import sys
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .functions import Declared

# Weak, because a job keeps its client open, and a program may make a client for each request.
_jobs: weakref.WeakValueDictionary[int, Declared[...]] = weakref.WeakValueDictionary()
_numbers = itertools.count()
# Jobs that must stay although no variable may refer to them: one list for the process, and one for each test.
_kept: list[list[Declared[...]]] = [[]]


def register(job: Declared[...]) -> None:
    _jobs[next(_numbers)] = job
    if _is_loading():
        _kept[0].append(job)
    elif len(_kept) > 1:
        _kept[-1].append(job)


def registered_jobs() -> list[Declared[...]]:
    """Oldest first."""
    return list(_jobs.values())


@contextmanager
def keeping_jobs() -> Iterator[None]:
    """Keeps the jobs that are declared meanwhile until the block ends."""
    _kept.append([])
    try:
        yield
    finally:
        _kept.pop()


def _is_loading() -> bool:
    """Whether the caller runs as part of an import or of Django's setup, which happen once in a process."""
    apps = getattr(sys.modules.get("django.apps"), "apps", None)
    if apps and apps.loading and not apps.ready:
        return True
    frame = inspect.currentframe()
    while frame:
        if frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__", "__main__") != "__main__":
            return True
        frame = frame.f_back
    return False
