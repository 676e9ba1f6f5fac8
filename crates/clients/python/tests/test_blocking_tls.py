"""A request trusts the same servers, whichever thread makes it."""

import os
import ssl
import subprocess
import sys

import pytest
from conftest import WAIT
from test_failover import Node

PRELUDE = """
import ssl, sys
import laneway
from laneway._transport import blocking as _blocking

url, name, ca_file = sys.argv[1:]
_blocking.LATE_SECONDS = 60
direct, round_trip = [], _blocking._Connection.round_trip
_blocking._Connection.round_trip = lambda *args: direct.append(args) or round_trip(*args)

def library(**options):
    client = laneway.Client(url, token="dummy", **options)
    queue = client.lane_queue(name)
    # The second call lets the loop finish with the send.
    return lambda: [queue.send(1), client.kv(name).get("k")]

def celery():
    from celery import Celery
    app = Celery(broker=url.replace("https://", "laneways://:dummy@") + "/" + name)
    return lambda: app.send_task("task")
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    for each in ("trusted", "other"):
        command = [os.environ.get("LANEWAY_BINARY") or "laneway", "init", folder / each]
        subprocess.run(command, check=True, capture_output=True)
    return folder


@pytest.fixture
def server(url, folder):
    """Once the file `swap` exists, new connections get a certificate of another CA."""

    class Server(Node):
        def get_request(self):
            sock, address = super().get_request()
            keys = folder / ("other" if swap.exists() else "trusted") / "node-1"
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(keys / "tls.crt", keys / "tls.key")
            sock = tls.wrap_socket(sock, server_side=True)
            self.accepted.append(keys.parent.name)
            return sock, address

    swap = folder / "swap"
    swap.unlink(missing_ok=True)
    with Server(url) as server:
        server.accepted = []
        yield server


@pytest.fixture
def run(server, folder, name):
    def run(program, is_system_root=True):
        ca_file = str(folder / "trusted/ca.crt")
        command = [
            sys.executable,
            "-c",
            PRELUDE + program,
            server.url.replace("http", "https"),
            name,
            ca_file,
        ]
        variables = {"SSL_CERT_FILE": ca_file} if is_system_root else {}
        subprocess.run(command, cwd=folder, env=os.environ | variables, check=True, timeout=WAIT)

    return run


@pytest.mark.parametrize("sender", ["library(ca_file=ca_file)", "library()", "celery()"])
def test_a_private_ca_and_the_systems_roots_serve_both_paths(run, sender):
    run(f"send = {sender}\nsend(), send(), send()\nassert direct", is_system_root="ca_file" not in sender)


@pytest.mark.parametrize("sender", ["library()", "celery()"])
def test_a_program_that_turns_off_verification_for_urllib_keeps_it_for_the_broker(run, server, sender):
    run(f"""
ssl._create_default_https_context = ssl.create_default_context = ssl._create_unverified_context
send = {sender}
send(), send()
open("swap", "w").close()
_blocking._Connection.is_stale = True
try:
    send()
except Exception as error:
    # Unless the loop still has a connection to the trusted server.
    assert "certificate" in str(error), error
""")
    assert set(server.accepted) == {"trusted"}


def test_celery_sends_after_a_late_patch_by_gevent(run):
    run("""
import warnings
from gevent import monkey
warnings.simplefilter("ignore", monkey.MonkeyPatchWarning)
monkey.patch_all()
send = celery()
send(), send()
""")
