"""Runs the worker command in a child process, and restarts it when a source file changes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence

from .._signals import stop_on_signals

_POLL_SECONDS = 0.3
_SKIPPED = {"__pycache__", "node_modules", "site-packages"}


def _sources() -> dict[str, int]:
    """When each Python file under the current folder was changed."""
    times = {}
    for folder, folders, files in os.walk("."):
        folders[:] = [name for name in folders if name[0] != "." and name not in _SKIPPED]
        if "pyvenv.cfg" in files and folder != ".":
            folders.clear()
        for path in (os.path.join(folder, name) for name in files if name.endswith(".py")):
            try:
                times[path] = os.stat(path).st_mtime_ns
            except OSError:
                # An editor may be replacing it.
                continue
    return times


def run(arguments: Sequence[str]) -> int:
    """A worker that exits, as after a syntax error, starts again at the next change."""
    stops: list[bool] = []
    # Python takes a cached module for current if its source has the same size and second.
    command = [sys.executable, "-B", "-m", "laneway", "work", *arguments]
    # The caller may be a script, such as Django's `manage.py`, whose folder is on the path.
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    with stop_on_signals(lambda: stops.append(True)):
        while not stops:
            seen = _sources()
            worker = subprocess.Popen(command, env=environment)
            try:
                while not stops and _sources() == seen:
                    time.sleep(_POLL_SECONDS)
                if not stops:
                    print("a source file has changed; restarting the worker", file=sys.stderr, flush=True)
                worker.send_signal(signal.SIGTERM)
                worker.wait()
            finally:
                worker.kill()
                worker.wait()
    return 0
