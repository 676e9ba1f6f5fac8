"""Builds the manual's Django project on a real PostgreSQL, and then serves, breaks and watches it."""

import gzip
import json
import os
import socket
import urllib.parse
import urllib.request
from contextlib import ExitStack, suppress
from itertools import product

import psycopg
import pytest
from conftest import WAIT, Proxy, forward, free_port, wait_until
from postgres import postgres
from test_attempts import abandon
from test_manual import ROOT, Reader
from test_work_command import error_of

import laneway
from laneway.testing import dev_broker

SETTINGS = """# config/settings.py
DATABASES["default"]["CONN_MAX_AGE"] = None
TASKS["atomic"] = {"BACKEND": "laneway.django.tasks.Backend", "OPTIONS": {"ATOMIC": True}}
TASKS["once"] = {"BACKEND": "laneway.django.tasks.Backend", "QUEUES": ["default", "bare", "abandoned"]}
sentry_sdk.set_tag("site", "shop")
"""

JOBS = """# shop/jobs.py
@job(max_attempts=3, backoff=0)
def charge(job):
    raise ConnectionError(f"the bank is down in attempt {job.attempt}")

import laneway
import sentry_sdk
from laneway.django import client

def visit(job, user):
    sentry_sdk.set_user({"id": user})
    sentry_sdk.add_breadcrumb(category="shop", message=user)
    raise laneway.DeadLetter(f"no visit for {user}")

async def visit_async(job, user):
    visit(job, user)

for queue in map(client.message_queue, ["jobs", "default"]):
    queue.job(visit), queue.job(visit_async)
in_task = laneway.AsyncClient().message_queue("default").job(name="visit_in_task")(visit_async)

@job
async def users(job):
    return await User.objects.acount()
"""

ELSEWHERE = """# shop/reports.py
import pathlib
from django.tasks import task
from django.tasks.signals import task_finished

@task(backend="once")
def report(size):
    return "x" * size

def note(task_result, **_):
    with pathlib.Path(task_result.id).open("a") as file:
        print(task_result.status, file=file)

task_finished.connect(note)
"""

SCRIPT = """# shop/script.py
def main(): ...
open("imported", "w").close()
"""

TESTS = """# shop/test_inline.py
from django.contrib.auth.models import User
from django.test import TestCase
from laneway import AsyncClient
from laneway.testing import inline
from . import jobs, tasks

class InlineTest(TestCase):
    def setUp(self):
        User.objects.create(username="bob")
        self.enterContext(inline())

    def test_async_job(self):
        self.assertEqual(jobs.users.send().result(), 1)

    async def test_from_async_test(self):
        self.assertEqual(jobs.users.send().result(), 1)

    async def test_blocking_job_from_async_client(self):
        welcome = AsyncClient().message_queue("jobs").declare("welcome")(lambda user_id: None)
        handle = await welcome.send((await User.objects.aget()).id)
        self.assertEqual(await handle.result(), "Welcome, bob")

    def test_atomic_task(self):
        with self.captureOnCommitCallbacks(execute=True):
            result = tasks.echo.using(backend="atomic").enqueue(7)
            result.refresh()
            self.assertEqual(result.status, "READY")
        result.refresh()
        self.assertEqual(result.return_value, 7)
"""

TASKS = """# shop/tasks.py
from django.contrib.auth.models import User
from django.tasks import task

@task(takes_context=True)
def count(context, prefix, *, fails=0):
    if context.attempt <= fails:
        raise LookupError("not yet")
    return [context.task_result.id, User.objects.filter(username__startswith=prefix).count()]

@task
async def echo(value):
    return value
"""

URLS = """# config/urls.py
import json
from datetime import timedelta

from django.db import transaction
from django.http import JsonResponse
from django.tasks import default_task_backend
from django.utils import timezone
from shop import accounts, jobs, reports, tasks

@transaction.atomic
def sign_up(request):
    handle = accounts.sign_up(request.GET["name"])
    transaction.set_rollback("rollback" in request.GET)
    return handle.id

def enqueue(request):
    name, options, args, kwargs = json.loads(request.GET["task"])
    if "run_after" in options:
        options["run_after"] = timezone.now() + timedelta(seconds=options["run_after"])
    return (vars(tasks) | vars(reports))[name].using(**options).enqueue(*args, **kwargs).id

def result(request):
    found = default_task_backend.get_result(request.GET["id"])
    value = found.return_value if found.status == "SUCCESSFUL" else None
    errors = [error.exception_class.__name__ for error in found.errors]
    has_times = found.is_finished and found.finished_at > found.enqueued_at
    return [found.status, value, found.attempts, errors, found.args, has_times]

@transaction.atomic
def uncommitted(request):
    found = tasks.echo.get_result(tasks.echo.using(backend="atomic").enqueue(7).id)
    return [found.status, found.args]

def charge(request):
    return jobs.charge.send().id

def as_json(view):
    return lambda request: JsonResponse(view(request), safe=False)

views = sign_up, enqueue, result, uncommitted, charge
urlpatterns += [path(view.__name__, as_json(view)) for view in views]
"""


class Project:
    def __init__(self, reader, database, sentry, client):
        self.reader, self.database, self.sentry, self.client = reader, database, sentry, client
        self.address = f"127.0.0.1:{free_port()}"

    def get(self, view, **query):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(
            f"http://{self.address}/{view}?{urllib.parse.urlencode(query)}", timeout=WAIT
        ) as response:
            return json.load(response)

    def listens(self):
        with suppress(ConnectionError), socket.create_connection(self.address.split(":")):
            return True

    def enqueue(self, name, *args, using=None, **kwargs):
        return self.get("enqueue", task=json.dumps([name, using or {}, args, kwargs]))

    def finished(self, id):
        wait_until(lambda: self.client.job(id).status()["endedAt"])
        return self.get("result", id=id)

    def events(self, text):
        """What Sentry has received for exceptions with this text."""
        lines = [line for each in self.sentry.requests for line in gzip.decompress(each.body).splitlines()]
        events = [event for event in map(json.loads, lines) if "exception" in event]
        return [event for event in events if text in event["exception"]["values"][-1]["value"]]

    def reported(self, text):
        return [event["exception"]["values"][-1] for event in self.events(text)]


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    if not (python := os.environ.get("DJANGO_PYTHON")):
        assert "REQUIRE_DJANGO" not in os.environ, "Django 6 needs python3.12 or later on the path"
        pytest.skip("DJANGO_PYTHON does not name a Python with requirements-django.txt")
    with ExitStack() as stack:
        url, database, sentry = map(stack.enter_context, [dev_broker(), postgres(), Proxy("")])
        sentry.respond = lambda request: (200, b"{}")
        with psycopg.connect(database.url, autocommit=True) as connection:
            connection.execute("CREATE DATABASE shop")
        variables = {"PGHOST": "127.0.0.1", "PGPORT": str(database.port), "PGUSER": "postgres"}
        variables["SENTRY_DSN"] = f"http://dummy@127.0.0.1:{sentry.server_port}/1"
        reader = Reader(tmp_path_factory.mktemp("django"), url, stack, python, **variables)
        stack.callback(lambda: print(reader.log.read_text()))
        reader.follow((ROOT / "docs/django.md").read_text())

        for code in (SETTINGS, JOBS, TASKS, URLS, ELSEWHERE, SCRIPT, TESTS):
            reader.python(code)
        project = Project(reader, database, sentry, stack.enter_context(laneway.Client(url)))
        worker = reader.running["python manage.py laneway_work  # keeps running\n"]
        worker.terminate()
        project.client.message_queue("bare").create()
        reader.start(f"exec python manage.py runserver --noreload {project.address}")
        reader.start("exec python manage.py laneway_work --queue jobs --queue bare --processes 1")
        reader.start("exec python manage.py laneway_work --queue default --concurrency 1")
        assert worker.wait(WAIT) == 0
        wait_until(project.listens)
        # A plain send does not create its queue.
        wait_until(lambda: forward(url, "GET", "/v1/queues/default")[0] == 200)
        yield project


def test_a_job_exists_only_if_its_transaction_commits(project):
    lost, kept = project.get("sign_up", name="eve", rollback=1), project.get("sign_up", name="kim")
    assert result_of(project, kept) == "Welcome, kim"
    with pytest.raises(laneway.NotFoundError):
        project.client.job(lost).status()


def result_of(project, id):
    """It may still be in the outbox."""
    wait_until(lambda: any(job["id"] == id for job in project.client.jobs()))
    return project.client.job(id).result(WAIT)


def test_sentry_gets_the_last_failure_once_with_its_stack(project):
    job = project.client.job(project.get("charge"))
    with pytest.raises(laneway.JobError):
        job.result(WAIT)
    # A process sends its events in order, so one for an earlier attempt would have come first.
    [error] = wait_until(lambda: project.reported("the bank is down"))
    assert error["value"].endswith("attempt 3")
    assert error["stacktrace"]["frames"][-1]["function"] == "charge"


def send(project, queue, name, arguments, **attributes):
    sent = project.client.message_queue(queue).send(
        arguments, attributes={"job": name, **attributes}, keep=600, max_attempts=1, backoff=0
    )
    return project.client.job(sent.job_id)


@pytest.mark.parametrize(
    ("queue", "name"),
    [*product(["jobs", "default"], ["visit", "visit_async"]), ("default", "visit_in_task")],
)
def test_each_job_has_its_own_sentry_scope(project, queue, name):
    users = [f"{queue}-{name}-{number}" for number in range(2)]
    for user in users:
        error_of(send(project, queue, name, {"user": user}))
    [event] = wait_until(lambda: project.events(f"no visit for {users[1]}"))
    crumbs = [each["message"] for each in event["breadcrumbs"]["values"] if each["category"] == "shop"]
    assert (event["user"], crumbs, event["tags"]["site"]) == ({"id": users[1]}, users[1:], "shop")
    assert users[0] not in json.dumps(event["breadcrumbs"])


def test_a_task_in_the_outbox_is_ready(project):
    assert project.get("uncommitted") == ["READY", [7]]


@pytest.mark.parametrize("queue", ["default", "bare"])
def test_a_task_of_any_module_has_one_outcome_with_or_without_a_dead_letter_queue(project, queue):
    small, large = (project.enqueue("report", size, using={"queue_name": queue}) for size in (1, 1 << 20))
    assert project.finished(small)[:3] == ["SUCCESSFUL", "x", 1]
    assert project.finished(large)[:2] == ["FAILED", None]
    assert "payload_too_large" in project.client.job(large).status()["error"]
    assert [(project.reader.folder / id).read_text() for id in (small, large)] == ["SUCCESSFUL\n", "FAILED\n"]


def test_a_task_whose_worker_died_does_not_run_again_without_a_dead_letter_queue(project):
    project.client.message_queue("abandoned").create()
    handle = send(project, "abandoned", "shop.reports.report", {"args": [1], "kwargs": {}}, backend="once")
    abandon(project.client, "abandoned")
    project.reader.start("exec python manage.py laneway_work --queue abandoned")
    assert project.finished(handle.id)[0] == "FAILED"
    assert not (project.reader.folder / handle.id).exists()


@pytest.mark.parametrize("name", ["shop.script.main", "shop.missing.main", "shop..", "os.path.join"])
def test_a_name_that_is_no_task_imports_nothing(project, name):
    handle = send(project, "default", name, {"args": [], "kwargs": {}}, backend="once")
    assert error_of(handle) == f'unknown job "{name}"'
    assert not (project.reader.folder / "imported").exists()


def test_an_unknown_task_keeps_its_only_attempt(project):
    attributes, queue = (
        {"job": "shop.next_release.main", "backend": "once"},
        project.client.message_queue("default"),
    )
    sent = queue.send(
        {"args": [], "kwargs": {}}, attributes=attributes, keep=600, max_attempts=1, backoff=600
    )
    handle = project.client.job(sent.job_id)
    wait_until(lambda: handle.status().get("error"))
    assert (handle.status()["state"], handle.status()["attempts"]) == ("waiting", 0)


def test_inline_jobs_share_the_transaction_of_a_test_case(project):
    assert project.reader.start("exec python manage.py test shop.test_inline").wait(WAIT) == 0


def test_tasks_have_results_retries_and_errors(project):
    retried, failed = project.enqueue("count", "ada", fails=1), project.enqueue("count", "ada", fails=2)
    atomic = project.enqueue("echo", {"a": 1}, using={"backend": "atomic"})
    assert result_of(project, atomic) == {"a": 1}
    status, value, attempts, _, args, has_times = project.finished(retried)
    assert (status, value, attempts, args, has_times) == ("SUCCESSFUL", [retried, 1], 2, ["ada"], True)
    assert project.finished(failed)[:4] == ["FAILED", None, 2, ["LookupError"] * 2]
    assert len(wait_until(lambda: project.reported("not yet"))) == 1


def test_tasks_have_priorities_and_wait_for_run_after(project):
    ids = [
        project.enqueue("echo", 1, using={"priority": each, "run_after": 3600})
        for each in (-100, -1, 0, 1, 100)
    ]
    assert [project.client.find_message(id)["priority"] for id in ids] == [0, 3, 4, 5, 9]
    assert project.client.job(ids[0]).status()["waitingFor"] == "time"
    assert project.get("result", id=ids[0])[0] == "READY"


def test_a_restart_of_the_database_costs_no_attempt_and_loses_no_job(project):
    def attempts(name):
        ids = project.get("sign_up", name=name), project.enqueue("count", "ada")
        assert [result_of(project, id) for id in ids] == [f"Welcome, {name}", [ids[1], 1]]
        return [project.client.job(id).status()["attempts"] for id in ids]

    assert attempts("before") == [1, 1]
    project.database.stop()
    project.database.start()
    assert attempts("after") == [1, 1]
