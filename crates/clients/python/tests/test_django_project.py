"""Builds the manual's Django project on a real PostgreSQL, and then serves, breaks and watches it."""

import gzip
import json
import os
import socket
import urllib.parse
import urllib.request
from contextlib import ExitStack, suppress

import psycopg
import pytest
from conftest import WAIT, Proxy, wait_until
from postgres import postgres
from test_manual import ROOT, Reader

import laneway
from laneway.testing import dev_broker

SETTINGS = """# config/settings.py
DATABASES["default"]["CONN_MAX_AGE"] = None
TASKS["atomic"] = {"BACKEND": "laneway.django.tasks.Backend", "OPTIONS": {"ATOMIC": True}}
"""

JOBS = """# shop/jobs.py
@job(max_attempts=3, backoff=0)
def charge(job):
    raise ConnectionError(f"the bank is down in attempt {job.attempt}")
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
from shop import accounts, jobs, tasks

@transaction.atomic
def sign_up(request):
    handle = accounts.sign_up(request.GET["name"])
    transaction.set_rollback("rollback" in request.GET)
    return handle.id

def enqueue(request):
    name, options, args, kwargs = json.loads(request.GET["task"])
    if "run_after" in options:
        options["run_after"] = timezone.now() + timedelta(seconds=options["run_after"])
    return getattr(tasks, name).using(**options).enqueue(*args, **kwargs).id

def result(request):
    found = default_task_backend.get_result(request.GET["id"])
    value = found.return_value if found.status == "SUCCESSFUL" else None
    errors = [error.exception_class.__name__ for error in found.errors]
    has_times = found.is_finished and found.finished_at > found.enqueued_at
    return [found.status, value, found.attempts, errors, found.args, has_times]

def charge(request):
    return jobs.charge.send().id

def as_json(view):
    return lambda request: JsonResponse(view(request), safe=False)

urlpatterns += [path(view.__name__, as_json(view)) for view in (sign_up, enqueue, result, charge)]
"""


class Project:
    def __init__(self, reader, database, sentry, client):
        self.reader, self.database, self.sentry, self.client = reader, database, sentry, client
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.address = f"127.0.0.1:{probe.getsockname()[1]}"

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

    def reported(self, text):
        """The exceptions with this text that Sentry has received."""
        lines = [line for each in self.sentry.requests for line in gzip.decompress(each.body).splitlines()]
        errors = [
            event["exception"]["values"][-1] for event in map(json.loads, lines) if "exception" in event
        ]
        return [error for error in errors if text in error["value"]]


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

        for code in (SETTINGS, JOBS, TASKS, URLS):
            reader.python(code)
        project = Project(reader, database, sentry, stack.enter_context(laneway.Client(url)))
        worker = reader.running["python manage.py laneway_work  # keeps running\n"]
        worker.terminate()
        reader.start(f"exec python manage.py runserver --noreload {project.address}")
        reader.start("exec python manage.py laneway_work --queue jobs --processes 1")
        reader.start("exec python manage.py laneway_work --queue default --concurrency 1")
        assert worker.wait(WAIT) == 0
        wait_until(project.listens)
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
