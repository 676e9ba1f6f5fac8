"""Killing, freezing and cutting off the leader of `laneway dev` at a chosen moment."""

import json
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from conftest import forward, wait_until

import laneway
from laneway.testing import DevBroker, dev_broker

MANUAL = Path(__file__).parents[4] / "docs/faults.md"


@pytest.fixture(scope="module")
def broker() -> Iterator[DevBroker]:
    with dev_broker(nodes=3) as broker:
        yield broker


def probe(url: str) -> str:
    address = urlsplit(url)
    try:
        with socket.create_connection((address.hostname, address.port)) as connection:
            connection.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
            connection.settimeout(0.5)
            return "responds" if connection.recv(1) else "closes"
    except ConnectionRefusedError:
        return "refuses"
    except TimeoutError:
        return "silent"


def connected(url: str) -> list[bool]:
    return [node["connected"] for node in json.loads(forward(url, "GET", "/admin/v1/cluster")[1])["nodes"]]


@pytest.mark.parametrize(
    ("fault", "symptom"), [("kill", "refuses"), ("freeze", "silent"), ("cut-off", "responds")]
)
def test_the_leader_is_away_until_it_is_healed(broker: DevBroker, fault: str, symptom: str) -> None:
    with laneway.Client(broker) as client:
        queue = client.message_queue(fault)
        queue.create()
        queue.send("before")
        leader = getattr(broker, f"{fault.replace('-', '_')}_leader")()
        assert (leader, broker.faults()[-1]["fault"]) == (broker.urls[2], fault)
        if symptom == "responds":
            wait_until(lambda: probe(leader) == symptom and connected(broker) == [True, True, False])
        else:
            assert probe(leader) == symptom
        with pytest.raises(ValueError, match="heal it first"):
            broker.kill_leader()
        queue.send("during")
        broker.heal()
        wait_until(lambda: forward(leader, "GET", "/readyz")[0] == 200)
        assert queue.info()["approximate"]["visible"] == 2


def test_the_manuals_examples(tmp_path: Path) -> None:
    examples = re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    (tmp_path / "test_it.py").write_text("\n".join(examples))
    command = [sys.executable, "-m", "pytest"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert "= 2 passed" in output, output
