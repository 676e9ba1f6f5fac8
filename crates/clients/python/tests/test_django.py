"""Workers whose handlers use Django's database connections."""

from contextlib import ExitStack

import psycopg
from conftest import WAIT, wait_until
from postgres import postgres
from test_work_command import Shop

JOBS = """
import os
import laneway
from laneway import _django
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
    _django.IDLE_SECONDS = idle
    return backends()

@laneway.AsyncClient().message_queue(os.environ["QUEUE"] + "-async").job(name="query", max_attempts=1)
async def query_async(job):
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
    # Blocking handlers follow a CONN_MAX_AGE above 0. Async ones share connections, which stay.
    assert kept == [[True, True, False]] * 2 + [[True, True, True]] * 2
    assert not {pid for pids in second for pid in pids} & {pid for pids in restarted for pid in pids}
