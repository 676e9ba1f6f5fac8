"""Two jobs run on a secure cluster of three nodes, while Chromium follows them.

One makes ten memoized calls and emits 5,000 values. The other waits for approvals and for children. Both meet
a deploy, a killed worker and a killed leader. No stored call or child may run again, and the browser must end
with exactly the right text. The worker has a consumer's key, and the relay and the sender a producer's.

Usage: scenario.py BINARY [python|typescript]...
"""

import atexit
import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import laneway
from laneway import api

HERE = Path(__file__).resolve().parent
WORKER_COMMAND = HERE / "../../../crates/clients/typescript/dist/bin.js"
# The commands of the worker and the relay.
PROGRAMS = {
    "python": ([sys.executable, "-m", "laneway", "work", "agent"], [sys.executable, f"{HERE}/agent.py"]),
    "typescript": (["node", str(WORKER_COMMAND), f"{HERE}/agent.mjs"], ["node", f"{HERE}/agent.mjs"]),
}
WORKER_FLAGS = ["--lease", "10", "--shutdown-timeout", "1"]
CHROMIUM_FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-component-update",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--user-data-dir=browser",
]
WAIT_SECONDS = 300
TEXT = "".join(
    "".join(f"{step}.{number}é " for number in range(400))
    + "".join(f"{step * step}+{number} " for number in range(100))
    for step in range(10)
)
[MANUAL_SCRIPT] = re.findall(r"```js\n(.*?)```", (HERE / "../../../docs/long-jobs.md").read_text(), re.DOTALL)
PAGE = """<!doctype html><base href="%s"><p id="answer"></p><script>
const id = '%s';
%s
let [starts, values] = [0, 0];
source.addEventListener('message', ({ data }) => {
  const { kind, value, state } = JSON.parse(data);
  if (kind === 'start') starts++;
  if (kind === 'output') values++;
  const body = () => JSON.stringify({ text: answer.textContent, starts, values, state });
  if (kind === 'end' || kind === 'wait' || (kind === 'output' && value.includes('.200')))
    fetch(location, { method: 'POST', body: body() });
});
</script>"""


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.02)


def free_port() -> int:
    """An accepted connection keeps the system from assigning the port again. A server can still listen."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        atexit.register(server.accept()[0].close)
        return int(server.getsockname()[1])


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Program:
    def __init__(self, stack: ExitStack, name: str, command: list[str], **variables: str) -> None:
        self._name, self._command, self._variables = name, command, variables
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        environment = {**os.environ, "PYTHONPATH": str(HERE), **self._variables}
        with open(f"{self._name}.log", "a") as log:
            self.process = subprocess.Popen(
                self._command, stdout=log, stderr=log, env=environment, start_new_session=True
            )

    def kill(self) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def serve_page(stack: ExitStack, page: str, reports: list[dict[str, Any]]) -> str:
    """Returns the page's URL. The page reports halfway through each call, at a wait and at the end."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n{page}".encode())

        def do_POST(self) -> None:
            reports.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.wfile.write(b"HTTP/1.0 204 No Content\r\n\r\n")

    server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
    threading.Thread(target=server.serve_forever).start()
    stack.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}/"


def start_cluster(stack: ExitStack, binary: str) -> list[Program]:
    """It has one partition, so that the job's leader is known."""
    subprocess.run(
        [binary, "init", "prod", "--nodes", "3", "--partitions", "1"], check=True, capture_output=True
    )
    ports = {str(first + number): free_port() for first in (6632, 7632) for number in range(3)}
    for file in Path("prod").rglob("*.toml"):
        file.write_text(re.sub(r":([67]63[234])\b", lambda at: f":{ports[at[1]]}", file.read_text()))
    os.environ["LANEWAY_URL"] = ",".join(f"https://127.0.0.1:{port}" for port in list(ports.values())[:3])
    os.environ["LANEWAY_CA_FILE"] = str(Path("prod/ca.crt").resolve())
    os.environ["LANEWAY_TOKEN"] = Path("prod/admin.token").read_text().strip()
    names = [f"node-{number}" for number in (1, 2, 3)]
    return [Program(stack, name, [binary, "serve", "--config", f"prod/{name}/node.toml"]) for name in names]


class Deployment:
    """The cluster, a worker and a relay."""

    def __init__(self, stack: ExitStack, binary: str, language: str) -> None:
        def ctl(command: str) -> str:
            return subprocess.check_output(
                [binary, "ctl", *command.split()], text=True, stderr=subprocess.PIPE
            ).strip()

        def has_queue() -> bool:
            with suppress(subprocess.CalledProcessError):
                ctl("queue create agents --for-jobs")
                return True
            return False

        self._stack, self._nodes = stack, start_cluster(stack, binary)
        wait_until("the cluster", has_queue)
        producer, consumer = (ctl(f"keys create {role} --role {role}") for role in ("producer", "consumer"))
        self._admin = stack.enter_context(laneway.Client())
        self.client = stack.enter_context(laneway.Client(token=producer))
        self.agents = self.client.message_queue("agents")
        Path("calls").touch()
        (worker_command, relay_command), self._port = PROGRAMS[language], free_port()
        self.worker = Program(stack, "worker", worker_command + WORKER_FLAGS, LANEWAY_TOKEN=consumer)
        self.relay = Program(
            stack, "relay", relay_command, LANEWAY_TOKEN=producer, RELAY_PORT=str(self._port)
        )
        wait_until("the relay", lambda: is_listening(self._port))
        self.reports: list[dict[str, Any]] = []

    def follow(self, id: str) -> None:
        page = PAGE % (f"http://127.0.0.1:{self._port}", id, MANUAL_SCRIPT)
        url = serve_page(self._stack, page, self.reports)
        Program(self._stack, "chromium", [os.environ.get("CHROMIUM", "chromium"), *CHROMIUM_FLAGS, url])

    def last_report(self) -> dict[str, Any]:
        wait_until("the job's end", lambda: any(each.get("state") for each in self.reports))
        [last] = (each for each in self.reports if each.get("state"))
        return last

    def stop_worker(self) -> None:
        self.worker.process.terminate()
        assert self.worker.process.wait(WAIT_SECONDS) == 0

    def leader(self) -> Program:
        [leader] = self._admin.call(api.get_v1_routing())["leaders"]
        assert leader
        return self._nodes[int(leader) - 1]

    def reach_wait(self, id: str, key: str) -> None:
        job = self.client.job(id)
        wait_until(
            f"the wait {key}", lambda: [each["key"] for each in job.status().get("waits", [])] == [key]
        )

    def reach_children(self, name: str, question: str, key: str) -> list[str]:
        """Returns the ids of the question's ten jobs with this name, once each waits for `key`."""

        def ids() -> list[str]:
            return list({each.split()[-1] for each in noted(f"{name} {question}")})

        wait_until(f"the jobs {name}", lambda: len(ids()) >= 10)
        for id in ids():
            self.reach_wait(id, key)
        return ids()


def noted(start: str) -> list[str]:
    return [each for each in Path("calls").read_text().splitlines() if each.startswith(start)]


def memos(deployment: Deployment) -> str:
    worker, relay, reports = deployment.worker, deployment.relay, deployment.reports
    for name in ("hold-2", "hold-4", "hold-6", "hold-8"):
        Path(name).touch()
    deployment.follow(deployment.agents.declare("answer")(lambda: None).send().id)

    def reach(step: int) -> None:
        wait_until(f"step {step}", lambda: any(each["text"].endswith(f"{step}.200é ") for each in reports))

    reach(2)
    deployment.stop_worker()
    Path("hold-2").unlink()
    worker.start()

    reach(4)
    worker.kill()
    Path("hold-4").unlink()
    worker.start()

    reach(6)
    leader = deployment.leader()
    # The job emits while its leader dies.
    Path("hold-6").unlink()
    leader.kill()

    reach(8)
    relay.kill()
    Path("hold-8").unlink()
    relay.start()

    last = deployment.last_report()
    assert (last["state"], last["text"]) == ("succeeded", TEXT), last
    assert all(TEXT.startswith(each["text"]) for each in reports)
    notes = noted("")
    for step in range(10):
        assert f"called {step}" not in notes[notes.index(f"stored {step}") :], f"step {step} ran again"
    calls = [notes.count(f"called {step}") for step in range(10)]
    assert calls[2] > 1 and calls[4] > 1, calls
    return f"{last['starts']} starts, calls of each step {calls}, {len(TEXT.split())} values in the browser"


def waits(deployment: Deployment) -> str:
    client, worker = deployment.client, deployment.worker
    research = deployment.agents.declare("research")(lambda question: None)
    job = research.send("sky")
    deployment.follow(job.id)
    wait_until("the browser", lambda: deployment.reports)
    deployment.reach_wait(job.id, "approval")
    deployment.stop_worker()
    worker.start()

    Path("hold-children").touch()
    assert [job.wake(True, name="approval") for _ in range(2)] == [True, False]
    reads = deployment.reach_children("read", "sky", "go")
    # The parent has sent its children, and has not begun to wait for them.
    assert job.status()["state"] == "running"
    worker.kill()
    Path("hold-children").unlink()
    worker.start()

    deployment.reach_wait(job.id, "read")
    deployment.leader().kill()
    assert all(client.job(id).wake(name="go") for id in reads)
    # The second approval has not reached this step.
    deployment.reach_wait(job.id, "publish")
    assert job.wake(name="publish")

    plan, answer = [f"sky-{each}? " for each in range(10)], [f"SKY-{each}! " for each in range(10)]
    last = deployment.last_report()
    assert (last["state"], last["text"]) == ("succeeded", "".join(plan + answer)), last
    # Only the killed worker has made the browser discard the plan, and get it again.
    assert (last["starts"], last["values"]) == (2, 2 * len(plan) + len(answer)), last
    counts = [len(noted("planned sky")), len(set(noted("read sky"))), len(noted("fetch sky"))]
    assert counts == [1, 10, 10], counts

    (endless := research.send("endless")).wake(True, name="approval")
    for id in (descendants := deployment.reach_children("read", "endless", "go")):
        client.job(id).wake(name="go")
    descendants += deployment.reach_children("fetch", "endless", "never")
    endless.cancel()
    wait_until(
        "the cancel", lambda: all(client.job(id).status()["state"] == "cancelled" for id in descendants)
    )
    return f"{last['values']} values in the browser, {len(descendants)} descendants cancelled"


def main(binary: str, *languages: str) -> None:
    binary = str(Path(binary).resolve())
    for language, scenario in itertools.product(languages or PROGRAMS, (memos, waits)):
        os.chdir(folder := tempfile.mkdtemp(prefix="laneway-long-jobs-"))
        name = f"{language}, {scenario.__name__}"
        print(f"{name}: if it fails, the logs stay in {folder}", flush=True)
        with ExitStack() as stack:
            print(f"{name}: {scenario(Deployment(stack, binary, language))}", flush=True)
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
