"""A cluster from `laneway init`, for the slow tests. It keeps its files in the current folder."""

import os
import re
import ssl
import subprocess
import urllib.request
from contextlib import suppress
from pathlib import Path

from conftest import WAIT, free_port


def spawn(command, name, **variables):
    with open(f"{name}.log", "a") as log:
        return subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | variables)


def laneway(*arguments, **variables):
    command = [os.environ["LANEWAY_BINARY"], *arguments]
    return subprocess.check_output(command, env=os.environ | variables, text=True).strip()


class Node:
    def __init__(self, stack, name, port):
        self.url, self._name = f"https://127.0.0.1:{port}", name
        self.start()
        stack.callback(self.kill)

    def start(self):
        config = f"prod/{self._name}/node.toml"
        self._process = spawn([os.environ["LANEWAY_BINARY"], "serve", "--config", config], self._name)

    def kill(self):
        self._process.kill()
        self._process.wait()

    def is_ready(self):
        assert self._process.poll() is None
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile="prod/ca.crt"))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
        with suppress(OSError), opener.open(f"{self.url}/readyz", timeout=WAIT):
            return True


class Cluster:
    def __init__(self, stack):
        laneway("init", "prod", "--nodes", "3")
        # `init` takes consecutive ports, which other tests may be using.
        ports = {first + number: free_port() for first in (6632, 7632) for number in range(3)}
        for file in Path("prod").rglob("*.toml"):
            file.write_text(re.sub(r":([67]63[234])\b", lambda at: f":{ports[int(at[1])]}", file.read_text()))
        self.nodes = [Node(stack, f"node-{number + 1}", ports[6632 + number]) for number in range(3)]
        self.address = {
            "LANEWAY_URL": self.nodes[0].url,
            "LANEWAY_CA_FILE": str(Path("prod/ca.crt").resolve()),
        }
        self.admin = Path("prod/admin.token").read_text().strip()

    def is_ready(self):
        return all(node.is_ready() for node in self.nodes)

    def ctl(self, command):
        return laneway("ctl", *command.split(), **self.address, LANEWAY_TOKEN=self.admin)
