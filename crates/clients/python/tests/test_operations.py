"""What an operator expects of the worker command: its log, probes, batch runs and memory."""

import gc
import logging
import os
import platform
import socket
import subprocess
import sys
import threading
import time
import weakref
from contextlib import ExitStack
from pathlib import Path

import pytest
from conftest import WAIT, Queue, forward, free_port, wait_until, working
from test_batches import batches
from test_work_command import Shop, each_mode, error_of, pid_of

import laneway
from laneway._command.health import Health

JOBS = """
import asyncio, os, pathlib, resource, threading, time
import laneway

laneway._worker._POLL_SECONDS = int(os.environ.get("POLL", 0))
client = laneway.Client()
queue, other = client.message_queue(os.environ["QUEUE"]), client.message_queue(os.environ["QUEUE"] + "-other")

def hold(path):
    while not os.path.exists(path):
        time.sleep(0.02)

@queue.job(max_attempts=1)
def fail(job):
    raise ValueError("always")

@queue.job
def wait(job, path: str):
    job.progress(os.getpid())
    hold(path)

@queue.job(timeout=0.1, on_timeout="wait")
def hang(job):
    hold("unhang")

@queue.job(max_attempts=1)
def crash(job):
    for n in range(30):
        job.log(n)
    os._exit(3)

@queue.job
def parent(job):
    # Longer than a poll of the other queue.
    time.sleep(1.5)
    return child.options(group=job.group).send().id

@other.job
def child(job):
    return job.group

@queue.job(max_attempts=1)
def large(job):
    data = b"x" * 20_000_000
    time.sleep(0.05)
    raise ValueError(len(data))

@queue.job
def churn(job):
    def faults():
        data = b"x" * (8 << 20)
        return resource.getrusage(resource.RUSAGE_THREAD).ru_minflt

    return [faults() for _ in range(20)]

@queue.job
def retry(job):
    raise laneway.RetryAfter(600)

@queue.job
def postpone(job):
    raise laneway.Postpone(600)
"""

BLOCKERS = """
from jobs import *

queue = laneway.AsyncClient().message_queue(os.environ["QUEUE"])

async def block(job, path: str):
    pathlib.Path("blocking-" + path).touch()
    hold(path)

queue.job(name="stuck")(block)
queue.job(name="long", timeout=600)(block)
"""

CONFIG = {
    "version": 1,
    "formatters": {"own": {"format": "own %(message)s"}},
    "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "own"}},
}
ROOT_CONFIG = CONFIG | {"root": {"handlers": ["console"]}}
INI = """
[loggers]
keys=root
[handlers]
keys=console
[formatters]
keys=own
[logger_root]
handlers=console
[handler_console]
class=StreamHandler
formatter=own
[formatter_own]
format=own %(message)s
"""


def with_console(logger):
    return CONFIG | {"loggers": {logger: {"handlers": ["console"]}}}


SETUPS = {
    "dictConfig": f"logging.config.dictConfig({ROOT_CONFIG})",
    "fileConfig": "logging.config.fileConfig('logging.ini')",
    "basicConfig": "logging.basicConfig(format='own %(message)s', force=True)",
    "own logger": f"logging.config.dictConfig({with_console('laneway')})",
    "in a job": f"client.use(lambda item, go: logging.config.dictConfig({ROOT_CONFIG}) or go())",
}


@pytest.fixture
def shop(tmp_path, url, client, name):
    (tmp_path / "jobs.py").write_text(JOBS)
    (tmp_path / "blockers.py").write_text(BLOCKERS)
    (tmp_path / "logging.ini").write_text(INI)
    return Shop(tmp_path, url, client, name)


def log_of_a_dead_job(shop, setup, *flags):
    (shop.folder / "app.py").write_text(f"import logging.config\nfrom jobs import *\n{setup}")
    with shop.working("app", "--queue", shop.name, *flags):
        error_of(job := shop.send("fail"))
    return [line.split()[:3] for line in shop.lines(job)]


@pytest.mark.parametrize(
    ("setup", "mode"), [*((each, "--concurrency") for each in SETUPS), ("dictConfig", "--processes")]
)
def test_a_dead_job_is_logged_once_through_the_applications_handlers(shop, setup, mode):
    lines = log_of_a_dead_job(shop, SETUPS[setup], mode, "1")
    assert [line[:2] for line in lines] == [["own", "the"], ["own", "dead-lettered"]]


@pytest.mark.parametrize(
    "setup", ["logging.config.dictConfig({'version': 1})", "logging.root.addHandler(laneway.JobLogHandler())"]
)
def test_a_configuration_that_prints_nothing_leaves_the_commands_own_handler(shop, setup):
    lines = log_of_a_dead_job(shop, setup)
    assert [line[2] for line in lines] == ["ERROR", "WARNING"]


def test_a_program_can_still_silence_the_worker(shop):
    assert not log_of_a_dead_job(shop, "logging.getLogger('laneway.jobs').disabled = True")


def test_a_record_that_the_application_prints_is_not_repeated_in_another_format(shop):
    setup = f"""
logging.config.dictConfig({with_console("shop")})

@client.use
def warn(item, call_next):
    for name in "shop.a", "b":
        logging.getLogger(name).warning("of %s", name)
    call_next()
"""
    log_of_a_dead_job(shop, setup)
    log = shop.log.read_text()
    assert log.count("of shop.a") == log.count("own of shop.a") == log.count("WARNING of b") == 1


def test_djangos_command_logs_and_takes_the_new_flags(shop):
    settings = f"import laneway\nINSTALLED_APPS = ['laneway.django']\nLOGGING = {ROOT_CONFIG}"
    (shop.folder / "settings.py").write_text(settings)
    job = shop.send("fail")
    words = [sys.executable, "-m", "django", "laneway_work", "jobs", "--settings=settings", "--until-empty"]
    words += ["--cancel-timeout=1", f"--health-port={free_port()}", "--health-host=127.0.0.1"]
    done = subprocess.run(
        words, cwd=shop.folder, env=shop.environment, capture_output=True, text=True, timeout=WAIT
    )
    assert done.returncode == 0 and f"own dead-lettered queue={shop.name} job=fail id={job.id}" in done.stderr


def test_call_command_frees_the_port_of_the_probes(shop):
    (shop.folder / "settings.py").write_text("INSTALLED_APPS = ['laneway.django']")
    code = f"""
import django, django.core.management as management
django.setup()
for _ in range(2):
    flags = "--until-empty", "--health-port={free_port()}", "--health-host=127.0.0.1"
    management.call_command("laneway_work", "jobs", *flags)
"""
    environment = shop.environment | {"DJANGO_SETTINGS_MODULE": "settings"}
    subprocess.run([sys.executable, "-c", code], cwd=shop.folder, env=environment, timeout=WAIT, check=True)


def test_a_containers_first_process_stops_while_it_loads_its_modules(shop):
    (shop.folder / "slow.py").write_text("import signal\nsignal.raise_signal(signal.SIGTERM)")
    code = "import os, laneway.__main__ as command; os.getpid = lambda: 1; command.main()"
    words = [sys.executable, "-c", code, "work", "slow"]
    subprocess.run(words, cwd=shop.folder, env=shop.environment, timeout=WAIT, check=True)


def test_a_containers_first_process_lets_a_modules_handler_call_the_previous_one(shop):
    module = """
import pathlib, signal
from jobs import *

def on_sigterm(*args):
    if callable(previous):
        previous(*args)
    pathlib.Path("flushed").touch()

previous = signal.signal(signal.SIGTERM, on_sigterm)
queue.job(name="stop")(lambda job: os.kill(int(os.environ["PID"]), signal.SIGTERM))
"""
    (shop.folder / "chains.py").write_text(module)
    shop.send("stop")
    code = "import os, laneway.__main__ as command; os.environ['PID'] = str(os.getpid())"
    words = [sys.executable, "-c", f"{code}; os.getpid = lambda: 1; command.main()", "work", "chains"]
    subprocess.run(words, cwd=shop.folder, env=shop.environment, timeout=WAIT, check=True)
    assert (shop.folder / "flushed").exists()


def test_a_child_that_crashes_keeps_all_lines_of_its_log(shop):
    with shop.working("jobs", "--processes=1", "--queue", shop.name):
        error_of(job := shop.send("crash"))
    assert [each["text"] for each in job.status()["log"]["lines"]] == list(map(str, range(30)))


@each_mode
def test_until_empty_runs_follow_ups_of_the_same_tenant_and_leaves_what_is_due_later(shop, mode):
    shop.environment["POLL"] = "1"
    for suffix in ("", "-other"):
        shop.client.message_queue(shop.name + suffix).create(fair_groups=True, job_defaults=True)
    queue = shop.client.message_queue(shop.name)
    parent = queue.declare("parent")(lambda: None).options(group="acme").send()
    later = [
        queue.declare("fail")(lambda: None).options(delay=600).send(),
        shop.send("retry"),
        shop.send("postpone"),
    ]
    with shop.working("jobs", mode, "2", "--until-empty") as process:
        process.wait(WAIT)
    assert shop.client.job(parent.status()["result"]).status()["result"] == "acme"
    assert [each.status()["state"] for each in later] == ["waiting", "waiting", "ready"]


def test_until_empty_outlasts_an_outage_and_ends_on_a_paused_queue_that_it_may_not_read(shop, proxy):
    def respond(request):
        if request.method == "GET" and request.path.startswith(("/v1/queues", "/v1/schedules")):
            return 403, b'{"error": {"code": "forbidden", "message": "", "retryable": false}}'
        return (
            (503, b"") if sum("/receive" in each.path for each in proxy.requests) < 4 else request.forward()
        )

    job = shop.send("fail")
    shop.client.message_queue(shop.name).pause()
    proxy.respond = respond
    shop.environment |= {"LANEWAY_URL": proxy.url, "POLL": "1"}
    with shop.working("jobs", "--until-empty", "--queue", shop.name) as process:
        process.wait(WAIT)
    assert sum("/receive" in each.path for each in proxy.requests) >= 4 and job.status()["state"] == "ready"


def test_a_job_has_its_group_in_the_test_modes(name):
    queue = laneway.Client("http://127.0.0.1:1").message_queue(name)
    tenant = queue.job(name="tenant")(lambda job: job.group)
    assert (tenant(laneway.Job(group="acme")), tenant(laneway.Job())) == ("acme", None)
    with laneway.testing.inline():
        assert [tenant.options(group="acme").send().result(), tenant.send().result()] == ["acme", None]


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_failed_jobs_leave_no_memory_behind(shop):
    def mebibytes():
        return (
            int(Path(f"/proc/{process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20
        )

    jobs = shop.client.message_queue(shop.name).declare("large")(lambda: None).send_many([{}] * 25)
    with shop.working("jobs", "--queue", shop.name) as process:
        assert all(map(error_of, jobs))
        wait_until(lambda: mebibytes() < 100)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="it tests glibc's allocator")
def test_a_job_reuses_the_large_blocks_that_it_frees(shop):
    job = shop.client.message_queue(shop.name).declare("churn")(lambda: None).send()
    with shop.working("jobs", "--queue", shop.name):
        page_faults = job.result(timeout=WAIT)
    # One new block takes 2,048 pages.
    assert page_faults[-1] - page_faults[4] < 2_048


@pytest.mark.parametrize("kind", ["job", "async job", "handler", "batch"])
def test_a_failed_handlers_variables_need_no_garbage_collection(client, name, short_polls, caplog, kind):
    def handle(_):
        variables.add(data := threading.Event())
        calls.append(type(data))
        raise ValueError

    async def handle_async(job):
        handle(job)

    queue, variables, calls = Queue(client, "standard", name, attempts=1), weakref.WeakSet(), []
    if "job" in kind:
        queue.api.job(name="fail")(handle if kind == "job" else handle_async).send()
        run = working(queue.api)
    else:
        queue.fill([1])
        run = queue.working(handle) if kind == "handler" else batches(queue, handle, size=1)
    # pytest keeps the records of the log, with their errors.
    caplog.set_level(logging.CRITICAL, "laneway")
    gc.disable()
    try:
        with run:
            wait_until(queue.api.dead_letters)
            wait_until(lambda: calls and not variables)
    finally:
        gc.enable()


class Probes:
    def __init__(self):
        self.port = free_port()
        self.flags = f"--health-port={self.port}", "--health-host=127.0.0.1"

    def get(self, path):
        try:
            status, body = forward(f"http://127.0.0.1:{self.port}", "GET", path)
        except ConnectionRefusedError:
            return None
        return f"{status} {body.decode().strip()}"

    def wait_for(self, path, text):
        wait_until(lambda: (self.get(path) or "").startswith(text))


def test_readiness_follows_the_start_and_the_stop_and_neither_probe_an_outage(shop, proxy):
    (shop.folder / "slow.py").write_text("from jobs import *\nhold('loaded')")
    probes, job = Probes(), shop.send("wait", path="done")
    shop.environment["LANEWAY_URL"], up = proxy.url, proxy.respond
    proxy.respond = down = lambda _: (503, b"")
    with shop.working("slow", *probes.flags) as process:
        probes.wait_for("/readyz", "503 loading")
        assert probes.get("/livez") == "200 ok"
        (shop.folder / "loaded").touch()
        probes.wait_for("/readyz", "503 waiting for the broker")
        proxy.respond = up
        probes.wait_for("/readyz", "200 ok")
        pid_of(job)
        proxy.respond, count = down, len(proxy.requests)
        wait_until(lambda: len(proxy.requests) > count + 4)
        assert probes.get("/livez") == probes.get("/readyz?verbose") == "200 ok"
        proxy.respond = up
        process.terminate()
        probes.wait_for("/readyz", "503 stopping")
        assert probes.get("/livez") == "200 ok"
        (shop.folder / "done").touch()
        process.wait(WAIT)
    assert "stopping; 1 running handler(s) have 25 s to finish" in shop.log.read_text()


def test_liveness_fails_only_while_every_handler_is_past_its_timeout(shop):
    probes = Probes()
    with shop.working("jobs", "--concurrency=2", "--queue", shop.name, *probes.flags):
        shop.send("hang")
        wait_until(lambda: "runs on after its timeout" in shop.log.read_text())
        assert probes.get("/livez") == "200 ok"
        shop.send("hang")
        probes.wait_for("/livez", "503 every handler")
        (shop.folder / "unhang").touch()
        probes.wait_for("/livez", "200 ok")


def test_liveness_fails_for_a_blocked_loop_unless_the_job_is_within_its_timeout(shop):
    probes = Probes()
    (shop.folder / "only.py").write_text("from blockers import queue")
    with shop.working("only", "--lease=1", "--concurrency=1", *probes.flags):
        long = shop.send("long", path="a")
        wait_until((shop.folder / "blocking-a").exists)
        # By then it has blocked for longer than a lease.
        wait_until(lambda: long.status()["state"] == "ready")
        end = time.monotonic() + 0.5
        wait_until(lambda: probes.get("/livez") != "200 ok" or time.monotonic() > end)
        assert probes.get("/livez") == "200 ok"
        (shop.folder / "a").touch()
        long.result(WAIT)
        shop.send("stuck", path="b")
        probes.wait_for("/livez", "503 the event loop")
        (shop.folder / "b").touch()
        probes.wait_for("/livez", "200 ok")


def test_a_module_can_apply_gevents_patches_beside_the_probes(shop):
    (shop.folder / "green.py").write_text("from gevent import monkey\nmonkey.patch_all()\nfrom jobs import *")
    probes = Probes()
    with shop.working("green", *probes.flags) as process:
        wait_until(lambda: probes.get("/readyz") == "200 ok" or process.poll() is not None)
        assert probes.get("/livez") == "200 ok"


def test_the_probes_use_no_patched_socket(monkeypatch):
    port = free_port()
    with ExitStack() as stack:
        stack.callback(Health(30).serve("127.0.0.1", port))
        probe = stack.enter_context(socket.socket())
        probe.settimeout(WAIT)
        stack.enter_context(monkeypatch.context()).setattr(socket, "socket", None)
        probe.connect(("127.0.0.1", port))
        probe.sendall(b"GET /livez HTTP/1.1\r\n\r\n")
        assert probe.recv(12) == b"HTTP/1.1 200"


def test_idle_and_malformed_requests_keep_no_probe_out(shop):
    probes = Probes()
    with shop.working("jobs", *probes.flags), ExitStack() as stack:
        probes.wait_for("/readyz", "200 ok")
        for data in [b""] * 70 + [b"\xff\r\n\r\n", b"x" * 20_000]:
            stack.enter_context(socket.create_connection(("127.0.0.1", probes.port))).sendall(data)
        assert probes.get("/livez") == "200 ok" and probes.get("/").startswith("404")
    assert "Traceback" not in shop.log.read_text()


def test_bad_flags_get_a_clear_error(shop):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for flags, text in [
            (
                ["--health-host=127.0.0.1", f"--health-port={taken.getsockname()[1]}"],
                "cannot serve the probes",
            ),
            (["--health-host=127.0.0.1"], "needs --health-port"),
            (["--until-empty", "--reload"], "not both"),
        ]:
            with shop.working("jobs", *flags, status=2):
                pass
            assert text in shop.log.read_text()
