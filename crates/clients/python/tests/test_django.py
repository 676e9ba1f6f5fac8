"""Workers whose handlers use Django's database connections."""

import subprocess
import sys
from contextlib import ExitStack

import psycopg
from conftest import WAIT, wait_until
from postgres import postgres
from test_work_command import Shop

JOBS = """
import os
import laneway
from laneway.django import _connections as django_connections
from asgiref.sync import sync_to_async
from django.conf import settings

database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": %d}
database |= {"NAME": "postgres", "USER": "postgres"}
ages = {"default": 0, "kept": None, "brief": 1e-9}
settings.configure(DATABASES={alias: {**database, "CONN_MAX_AGE": age} for alias, age in ages.items()})

from django.db import connections

def backends():
    cursors = [connections[alias].cursor() for alias in connections]
    return [cursor.execute("SELECT pg_backend_pid()").fetchone()[0] for cursor in cursors]

@laneway.Client().message_queue(os.environ["QUEUE"]).job(max_attempts=1)
def query(job, idle=3600):
    django_connections.IDLE_SECONDS = idle
    return backends()

@laneway.AsyncClient().message_queue(os.environ["QUEUE"] + "-async").job(name="query", max_attempts=1)
async def query_async(job):
    django_connections.IDLE_SECONDS = 3600
    return await sync_to_async(backends)()
"""


def test_jobs_go_on_after_the_database_restarts(tmp_path, url, client, name):
    with postgres() as server, ExitStack() as workers:
        shops = []
        for mode in ["--concurrency", "--processes"]:
            (tmp_path / mode).mkdir()
            shops.append(shop := Shop(tmp_path / mode, url, client, name + mode))
            (shop.folder / "jobs.py").write_text(JOBS % server.port)
            workers.enter_context(shop.working("jobs", mode, "1"))

        def backends():
            handles = [shop.send("query", suffix) for suffix in ("", "-async") for shop in shops]
            return [handle.result(WAIT) for handle in handles]

        first, second = backends(), backends()
        server.stop()
        server.start()
        restarted = backends()
        with psycopg.connect(server.url, autocommit=True) as connection:
            for shop in shops:
                pids = shop.send("query", idle=0).result(WAIT)
                sql = "SELECT pid FROM pg_stat_activity WHERE pid = ANY(%s)"
                # An idle worker keeps only the connection without a maximum age.
                wait_until(lambda: connection.execute(sql, [pids]).fetchall() == [(pids[1],)])  # noqa: B023
    kept = [[a == b for a, b in zip(*pair, strict=True)] for pair in zip(first, second, strict=True)]
    assert kept == [[True, True, False]] * 4
    assert not {pid for pids in second for pid in pids} & {pid for pids in restarted for pid in pids}


SESSIONS = """
import asyncio
from asgiref.sync import sync_to_async
from django.conf import settings
from laneway import Message
from laneway.django._connections import fresh_connections
from laneway._tasks import start_as_task

database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": %d}
database |= {"NAME": "postgres", "USER": "postgres", "TIME_ZONE": "Asia/Tokyo"}
databases = {"default": database, "manual": {**database, "AUTOCOMMIT": False}}
databases["file"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "file.db"}
databases["pool"] = {**database, "OPTIONS": {"pool": {"min_size": 1}}}
settings.configure(DATABASES=databases, USE_TZ=True)

from django.db import connections
from django.db.backends.signals import connection_created

def set_up(connection, **_):
    if connection.vendor == "postgresql":
        connection.cursor().execute("SET lock_timeout = '77s'")
connection_created.connect(set_up)

def work(alias, last="SELECT 1"):
    with connections[alias].cursor() as cursor:
        names = ["search_path", "TimeZone", "lock_timeout", "role"]
        found = [cursor.execute(f"SHOW {name}").fetchone()[0] for name in names]
        assert found == ['"$user", public', "Asia/Tokyo", "77s", "none"], found
        cursor.execute("CREATE TEMPORARY TABLE scratch (n int)")
        cursor.execute("SET search_path = tenant; SET TimeZone = 'UTC'; SET lock_timeout = 0")
        cursor.execute(f"SET ROLE pg_monitor; {last}")
        return cursor.execute("SELECT pg_backend_pid()").fetchone()

job = fresh_connections()(work)
connections["default"].cursor().execute("SET search_path = at_import")
assert job("default") == job("default", "SELECT pg_advisory_lock(1)")
assert connections["manual"].cursor().execute("SELECT pg_try_advisory_lock(1)").fetchone()[0]
assert job("default", "BEGIN") != job("default")
assert job("manual") != job("manual")
for _ in range(2):
    with fresh_connections():
        connections["file"].cursor().execute("CREATE TEMPORARY TABLE scratch (n int)")
assert job("pool") == job("pool", "BEGIN") != job("pool")

@sync_to_async
def search_path():
    return connections["default"].cursor().execute("SHOW search_path").fetchone()[0]

def async_job(handler):
    return start_as_task(handler)(Message(1))

async def overlap(other):
    has_worked, has_other_ended = asyncio.Event(), asyncio.Event()
    async def first(_):
        await sync_to_async(work)("default")
        has_worked.set()
        await has_other_ended.wait()
        assert await search_path() == "tenant"
    running = async_job(first)
    await has_worked.wait()
    await async_job(other)
    has_other_ended.set()
    await running

async def main():
    for is_isolated in (True, False):
        settings.LANEWAY = {} if is_isolated else {"ISOLATE_ASYNC_JOBS": False}
        await overlap(lambda _: sync_to_async(work)("default") if is_isolated else search_path())
        for alias in ["default", "pool"] * 2:
            await async_job(lambda _: sync_to_async(work)(alias))

asyncio.run(main())
connections["pool"].close_pool()
"""


def test_each_handler_has_the_session_of_a_new_connection(tmp_path):
    with postgres() as server:
        subprocess.run([sys.executable, "-c", SESSIONS % server.port], cwd=tmp_path, check=True, timeout=WAIT)
