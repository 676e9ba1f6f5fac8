"""A throwaway PostgreSQL."""

import os
import shutil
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
    def pgbouncer(self, **databases):
        """Takes the options of each database, and gives the port. Each has one server connection."""
        program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
        if not program:
            assert "REQUIRE_POSTGRES" not in os.environ, "PgBouncer is not installed"
            pytest.skip("PgBouncer is not installed")
        port, target = free_port(), f"host=127.0.0.1 port={self.port} dbname=postgres user=postgres"
        lines = ["[databases]", *(f"{name} = {target} {more}" for name, more in databases.items())]
        lines += ["[pgbouncer]", "listen_addr = 127.0.0.1", f"listen_port = {port}", "unix_socket_dir ="]
        lines += ["auth_type = any", "default_pool_size = 1"]
        Path(self._options["cwd"], "pgbouncer.ini").write_text("\n".join(lines))
        with subprocess.Popen([program, "pgbouncer.ini"], **self._options) as process:
            try:
                ready = [self._programs / "pg_isready", "-qh127.0.0.1", f"-p{port}"]
                wait_until(lambda: subprocess.call(ready) == 0)
                yield port
            finally:
                process.kill()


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
