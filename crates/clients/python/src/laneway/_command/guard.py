"""Ends the process groups of a worker's children once the worker has ended, even by SIGKILL.

It runs as a script. Each line of its input lists all groups, and only the worker holds that pipe open.
"""

import contextlib
import os
import signal
import sys

if __name__ == "__main__":
    # A service manager may signal all processes at once.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    groups: list[str] = []
    for line in sys.stdin:
        # The worker may have died in the middle of a line.
        if line.endswith("\n"):
            groups = line.split()
    for group in groups:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(int(group), signal.SIGKILL)
