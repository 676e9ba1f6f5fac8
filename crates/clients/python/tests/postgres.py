"""A throwaway PostgreSQL."""

import os
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest
from conftest import WAIT, free_port, wait_until


class Postgres:
    def __init__(self, initdb, folder):
        self.port = free_port()
        self.url = f"postgres://postgres@127.0.0.1:{self.port}/postgres"
        self._programs, self._options = initdb.parent, {"cwd": folder, "env": {}}
        # It refuses to run as root.
        if os.geteuid() == 0:
            os.chown(folder, 65534, 65534)
            self._options.update(user=65534, group=65534)
        subprocess.run([initdb, "-D.", "-Upostgres", "-Atrust", "-EUTF8", "-N"], check=True, **self._options)

    def start(self):
        arguments = ["-D", ".", "-h", "127.0.0.1", "-k", "", "-F", "-p", str(self.port)]
        self._process = subprocess.Popen([self._programs / "postgres", *arguments], **self._options)
        wait_until(lambda: subprocess.call([self._programs / "pg_isready", "-qd", self.url]) == 0)

    def stop(self):
        self._process.send_signal(signal.SIGINT)
        self._process.wait(WAIT)


@contextmanager
def postgres():
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if not initdb:
        assert "REQUIRE_POSTGRES" not in os.environ, "PostgreSQL is not installed"
        pytest.skip("PostgreSQL is not installed")
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        server = Postgres(initdb, folder)
        try:
            server.start()
            yield server
        finally:
            server.stop()
