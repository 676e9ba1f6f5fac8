"""A throwaway broker for tests. With pytest, use the fixture `laneway_url`."""

from __future__ import annotations

import http.client
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

__all__ = ["dev_broker"]

_WAIT_SECONDS = 60
_ADDRESS = re.compile(r"^console: http://(127\.0\.0\.1:\d+)/", re.MULTILINE)


@contextmanager
def dev_broker(binary: str | os.PathLike[str] | None = None) -> Iterator[str]:
    """Runs `laneway dev` on a free port with a temporary directory, and yields its URL.

    `binary` defaults to `LANEWAY_BINARY`, or else to `laneway` on the path.
    """
    program = os.fspath(binary or os.environ.get("LANEWAY_BINARY") or "laneway")
    if not shutil.which(program):
        raise FileNotFoundError(
            f"no executable {program!r}: put the broker `laneway` on the path, or set LANEWAY_BINARY to it"
        )
    # The broker reads settings from such variables.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("LANEWAY_")}
    with tempfile.TemporaryDirectory(prefix="laneway-") as folder:
        log = Path(folder, "log")
        with log.open("wb") as output:
            process = subprocess.Popen(
                [program, "dev", "--listen", "127.0.0.1:0", "--data", Path(folder, "data")],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=environment,
            )
        try:
            yield _wait_until_ready(process, log)
        finally:
            process.kill()
            process.wait()


def _wait_until_ready(process: subprocess.Popen[bytes], log: Path) -> str:
    deadline = time.monotonic() + _WAIT_SECONDS
    while process.poll() is None and time.monotonic() < deadline:
        found = _ADDRESS.search(log.read_text(errors="replace"))
        if found and _is_ready(found[1]):
            return f"http://{found[1]}"
        time.sleep(0.02)
    raise RuntimeError(f"the broker did not start:\n{log.read_text(errors='replace')}")


def _is_ready(address: str) -> bool:
    # Unlike urllib, this ignores proxy variables.
    with closing(http.client.HTTPConnection(address, timeout=5)) as connection:
        try:
            connection.request("GET", "/readyz")
            with connection.getresponse() as response:
                return response.status == 200
        except OSError:
            return False
