"""How `dev_broker` finds the binary, and what it leaves behind."""

import os
import shlex
import shutil
import sys
from importlib import metadata
from pathlib import Path

import pytest
from conftest import forward

from laneway.testing import dev_broker


class Installations:
    """Scripts that note their name and run the real broker."""

    def __init__(self, folder):
        self.folder = folder
        self.binary = Path(shutil.which(os.environ.get("LANEWAY_BINARY") or "laneway")).resolve()

    def script(self, name, body='exec "$broker" "$@"'):
        script = self.folder / name / "laneway"
        script.parent.mkdir(parents=True)
        broker, note = shlex.quote(str(self.binary)), shlex.quote(str(self.folder / "started"))
        script.write_text(f"#!/bin/sh\nbroker={broker}\necho {name} > {note}\n{body}\n")
        script.chmod(0o755)
        return script

    def wheel(self):
        """Lays out `laneway-server` as pip does."""
        record = self.folder / "lib/python/site-packages/laneway_server-1.0.dist-info"
        record.mkdir(parents=True)
        (record / "METADATA").write_text("Name: laneway-server\nVersion: 1.0\n")
        (record / "RECORD").write_text(f"../../../bin/laneway,,\n{record.name}/METADATA,,\n")
        sys.path.insert(0, str(record.parent))
        return self.script("bin")

    def started(self, binary=None):
        with dev_broker(binary) as url:
            assert forward(url, "GET", "/readyz")[0] == 200
        with pytest.raises(ConnectionError):
            forward(url, "GET", "/readyz")
        return (self.folder / "started").read_text().strip()


@pytest.fixture
def installed(tmp_path, monkeypatch):
    installations = Installations(tmp_path)
    monkeypatch.delenv("LANEWAY_BINARY", raising=False)
    monkeypatch.setenv("PATH", str(tmp_path / "path"))
    # Hides a real `laneway-server`.
    monkeypatch.setattr(sys, "path", [path for path in sys.path if not path.endswith("-packages")])
    return installations


def test_the_wheel_comes_after_the_argument_the_variable_and_the_path(installed, monkeypatch):
    installed.wheel()
    assert installed.started() == "bin"
    installed.script("path")
    assert installed.started() == "path"
    monkeypatch.setenv("LANEWAY_BINARY", str(installed.script("variable")))
    assert installed.started() == "variable"
    assert installed.started(installed.script("argument")) == "argument"


def test_a_wrong_argument_or_variable_does_not_fall_back_to_the_wheel(installed, monkeypatch, tmp_path):
    installed.wheel()
    with pytest.raises(FileNotFoundError, match=r"absent.*LANEWAY_BINARY"):
        installed.started(tmp_path / "absent")
    monkeypatch.setenv("LANEWAY_BINARY", "mistyped")
    with pytest.raises(FileNotFoundError, match=r"mistyped.*LANEWAY_BINARY"):
        installed.started()


@pytest.mark.parametrize("was_installed", [False, True])
def test_without_a_binary_the_error_says_what_to_do(installed, was_installed):
    if was_installed:
        installed.wheel().unlink()
    with pytest.raises(FileNotFoundError, match=r"^cannot find the broker: install .*laneway-server[^.]*$"):
        installed.started()


def test_a_broker_behind_a_launcher_stops(installed):
    installed.script("path", '"$broker" "$@" &\ntrap "kill $!; wait" TERM\nwait')
    assert installed.started() == "path"


def test_only_the_extra_needs_the_broker_and_of_the_same_version():
    needed = [each for each in metadata.requires("laneway") if each.startswith("laneway-server")]
    assert needed == [f"laneway-server=={metadata.version('laneway')}; extra == 'server'"]
