"""Jobs that a function declares are found, although no variable refers to them."""

import gc
import subprocess
import sys

import pytest
from conftest import WAIT
from test_work_command import Shop

import laneway
from laneway.testing import inline

FACTORY = """
import gc, os
import laneway

def register():
    queue = laneway.Client().message_queue(os.environ["QUEUE"] + "-local")
    queue.job(name="local")(lambda job: "found")
    queue.create()
"""
AT_IMPORT = f"{FACTORY}\nregister()\ngc.collect()\n"
IN_READY = f"""{FACTORY}
from django.apps import AppConfig

class Config(AppConfig):
    name = "factory"

    def ready(self):
        register()
        gc.collect()
"""


@pytest.mark.parametrize(
    "words", [["factory"], ["factory", "--processes=1"], ["blocking", "factory"], ["both", "--all"]]
)
def test_the_command_serves_them(tmp_path, url, client, name, words):
    shop = Shop(tmp_path, url, client, name)
    (tmp_path / "factory.py").write_text(AT_IMPORT)
    (tmp_path / "both.py").write_text("import factory\nfrom blocking import queue")
    handle = shop.send("local", "-local")
    with shop.working(*words):
        assert handle.result(WAIT) == "found"


def test_djangos_command_serves_those_of_an_applications_ready(tmp_path, url, client, name):
    shop = Shop(tmp_path, url, client, name)
    (tmp_path / "factory.py").write_text(IN_READY)
    (tmp_path / "settings.py").write_text("INSTALLED_APPS = ['laneway.django', 'factory.Config']")
    handle = shop.send("local", "-local")
    command = [sys.executable, "-m", "django", "laneway_work", "--settings=settings", "--until-empty"]
    subprocess.run(command, cwd=tmp_path, env=shop.environment, timeout=WAIT, check=True)
    assert handle.status()["result"] == "found"


def test_the_inline_mode_runs_them(name):
    def register():
        queue = laneway.Client("127.0.0.1:1").message_queue(name)
        queue.job(name="local")(lambda job: "found")
        queue.create()

    with inline(), laneway.Client("127.0.0.1:1") as client:
        register()
        gc.collect()
        assert client.message_queue(name).declare("local")(lambda: None).send().status()["result"] == "found"
