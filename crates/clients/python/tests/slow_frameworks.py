"""Follows the manual's pages for frameworks in new projects, with the libraries' built packages."""

import json
import re
import shutil
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack
from functools import partial

import pytest
from conftest import WAIT, free_port, wait_until
from test_manual import BLOCK, ROOT, Reader

import laneway

NPM = ["npm", "--prefer-offline", "--no-audit", "--no-fund", "--no-update-notifier", "--loglevel=error"]
TYPESCRIPT = ["typescript@5.9.3", "@types/node@20.19.0"]
NEXT = ["next@16.5.3", "react@19.3.1", "react-dom@19.3.1", "@types/react@19.3.4", "tsx@4.23.18"]
NEST = [f"@nestjs/{name}@12.6.3" for name in ("common", "core", "platform-express")]
FASTAPI = ["fastapi==0.170.9", "uvicorn==0.58.0", "httpx==0.29.0", "pytest==9.2.0"]
NO_TELEMETRY = {"DO_NOT_TRACK": "1", "NEXT_TELEMETRY_DISABLED": "1", "NEXT_IGNORE_INCORRECT_LOCKFILE": "1"}

run = partial(subprocess.run, check=True)


@pytest.fixture(scope="module")
def npm_package(tmp_path_factory):
    folder = tmp_path_factory.mktemp("package") / "laneway"
    built = shutil.ignore_patterns("node_modules", "dist", "*.tgz")
    shutil.copytree(ROOT / "crates/clients/typescript", folder, ignore=built)
    run([*NPM, "ci", "--ignore-scripts"], cwd=folder)
    run([*NPM, "pack"], cwd=folder)
    return next(folder.glob("*.tgz"))


@pytest.fixture
def npm_install(tmp_path, npm_package):
    def install(*packages, **manifest):
        (tmp_path / "package.json").write_text(json.dumps(manifest))
        run([*NPM, "install", npm_package, *packages], cwd=tmp_path)

    return install


@pytest.fixture
def reader(tmp_path, laneway_url, monkeypatch):
    # A framework's build takes longer than anything in the other tests.
    monkeypatch.setattr("conftest.WAIT", 600)
    with ExitStack() as stack:
        reader = Reader(tmp_path, laneway_url, stack, tmp_path / "venv/bin/python", **NO_TELEMETRY)
        yield reader
        print(reader.log.read_text())
    shutil.rmtree(tmp_path)


def page(name):
    return (ROOT / "docs" / name).read_text().replace("8000", str(free_port()))


def add_relay(reader, name):
    blocks = BLOCK.findall(page("long-jobs.md"))
    [code] = (body for _, _, body in blocks if body.partition("\n")[0].endswith(name))
    assert len(code.splitlines()) <= 18
    reader.python(code)


def check_relay(reader, port):
    """The second value waits for a wake, so the first must arrive while the job runs."""
    with laneway.Client(reader.environment["LANEWAY_URL"]) as client:
        queue = client.message_queue("relayed")

        @queue.job
        def greet(job):
            job.log("private log")
            job.emit(job.signal or {"id": 2**63 - 1})
            if not job.signal:
                raise laneway.Sleep(3600)
            return "private result"

        @queue.job
        def fail(job):
            job.progress(50)
            raise laneway.DeadLetter("private error")

        def follow(handle, *options):
            """Yields each event's id and data."""
            url = f"127.0.0.1:{port}/jobs/{handle.id}/events"
            curl = ["curl", "-sN", "--noproxy", "*", "-m", "600", "--retry", "9", "--retry-connrefused"]
            with subprocess.Popen([*curl, *options, url], stdout=subprocess.PIPE, text=True) as process:
                for line in process.stdout:
                    assert "private" not in line
                    if line.startswith("id:"):
                        id = line[3:].strip()
                    elif line.startswith("data:"):
                        yield id, {name: each for name, each in json.loads(line[5:]).items() if each}

        handle, outputs = greet.send(), []
        threading.Thread(target=queue.job_worker().run).start()
        for id, event in follow(handle):
            if event["kind"] == "output":
                outputs.append((id, event))
                if len(outputs) == 1:
                    handle.wake("é")
        first, second = (each["value"] for _, each in outputs)
        assert (int(first["id"]), second) == (2**63 - 1, "é")
        resumed = follow(handle, "-H", f"Last-Event-ID: {outputs[0][0]}")
        assert [each["value"] for _, each in resumed if each["kind"] == "output"] == ["é"]
        events = [event for _, event in follow(fail.send())]
        assert {"kind": "progress", "value": 50} in events
        assert events[-1] == {"kind": "end", "state": "failed"}
    # A browser gives up only at an error status.
    missing = ["curl", "-sf", "--noproxy", "*", f"127.0.0.1:{port}/jobs/{'0' * 32}/events"]
    assert subprocess.run(missing, check=False).returncode == 22


def test_nextjs(reader, npm_install):
    npm_install(*NEXT, *TYPESCRIPT)
    # Otherwise it asks the registry for newer releases.
    config = "export default { agentRules: false, experimental: { agentUpgrade: false } };"
    (reader.folder / "next.config.mjs").write_text(config)
    add_relay(reader, "route.ts")
    reader.follow(text := page("nextjs.md"))
    check_relay(reader, re.search(r"--port (\d+)", text)[1])

    port = free_port()
    reader.sh(f"node_modules/.bin/next dev --hostname 127.0.0.1 --port {port}  # keeps running\n")

    def sign_up():
        curl = ["curl", "--silent", "--noproxy", "*", f"127.0.0.1:{port}/signups", "-d", '{"name":"Ada"}']
        assert "has a job" not in reader.printed()
        return subprocess.run(curl, capture_output=True, text=True).stdout

    assert "Welcome, Ada" in wait_until(sign_up)
    reader.ts("// lib/jobs.ts\nconsole.log('the edit has run');\n")
    wait_until(lambda: "Welcome, Ada" in sign_up() and "the edit has run" in reader.printed())


def test_nestjs(reader, npm_install):
    npm_install(*NEST, *TYPESCRIPT, type="module")
    flags = dict.fromkeys(["strict", "skipLibCheck", "experimentalDecorators", "emitDecoratorMetadata"], True)
    options = {"module": "nodenext", "target": "es2023", "outDir": "dist", **flags}
    (reader.folder / "tsconfig.json").write_text(json.dumps({"compilerOptions": options}))
    reader.follow(page("nestjs.md"))
    [server] = reader.running.values()
    server.terminate()
    # Nest raises the signal again once its hooks have succeeded.
    assert server.wait(WAIT) == -signal.SIGTERM


def test_fastapi(reader):
    venv, python = reader.folder / "venv", [sys.executable, "-m"]
    run([*python, "venv", "--without-pip", venv])
    run([*python, "build", "--no-isolation", "--outdir", venv, ROOT / "crates/clients/python"])
    pip = [*python, "pip", "--python", venv, "--quiet", "--disable-pip-version-check"]
    run([*pip, "install", "--no-compile", *venv.glob("*.whl"), *FASTAPI])
    reader.follow(page("fastapi.md"))
    add_relay(reader, "relay.py")
    reader.sh(f"uvicorn relay:app --port {(port := free_port())}  # keeps running\n")
    check_relay(reader, port)


def test_bullmq(reader, npm_install):
    npm_install()
    reader.follow(page("bullmq.md"))


def test_bun(reader, npm_install):
    npm_install("bun@1.5.0")
    (reader.folder / "bin/bun").symlink_to(reader.folder / "node_modules/.bin/bun")
    reader.follow(page("typescript.md").split("\n## Bun\n")[1].split("\n## ")[0])
