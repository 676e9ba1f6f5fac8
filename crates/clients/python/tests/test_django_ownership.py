"""A worker resets only the connections that are its own and lead straight to PostgreSQL."""

import subprocess
import sys

import pytest
from conftest import WAIT
from postgres import postgres

PRELUDE = """
import asyncio, sys, threading, uuid
import laneway
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.conf import settings

database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "NAME": "postgres"}
settings.configure(DATABASES={"default": {**database, "USER": "postgres", **%r}})

from django.db import connection, transaction

def sql(text):
    with connection.cursor() as cursor:
        cursor.execute(text)
        return cursor.fetchone()[0] if cursor.description else None

def change_schema():
    found = sql("SHOW search_path")
    sql("SET search_path = tenant")
    return found

DEFAULT = '"$user", public'

def jobs(*functions):
    with laneway.Client(sys.argv[1]) as client:
        queue = client.message_queue(uuid.uuid4().hex)
        job = queue.job(name="job", max_attempts=1)(lambda job, at: functions[at]())
        threading.Thread(target=queue.job_worker(concurrency=1).run).start()
        return [job.send(at).result() for at in range(len(functions))]

async def async_jobs(*functions):
    async with laneway.AsyncClient(sys.argv[1]) as client:
        queue = client.message_queue(uuid.uuid4().hex)
        @queue.job(max_attempts=1)
        async def job(job, at):
            return await sync_to_async(functions[at])()
        running = asyncio.create_task(queue.job_worker().run())
        return [await (await job.send(at)).result() for at in range(len(functions))]
"""

each_pool = pytest.mark.parametrize("options", [{}, {"pool": {"min_size": 1}}], ids=["plain", "pool"])


@pytest.fixture(scope="module")
def server():
    with postgres() as server:
        yield server


@pytest.fixture
def run(server, url, tmp_path):
    def run(program, **database):
        text = PRELUDE % {"PORT": server.port, **database} + program + "connection.close_pool()"
        subprocess.run([sys.executable, "-c", text, url], cwd=tmp_path, check=True, timeout=WAIT)

    return run


@each_pool
def test_what_pgbouncer_has_set_up_stays(server, run, options):
    program = """
def session():
    return sql("SELECT current_user || ' ' || current_setting('search_path')")
assert [*jobs(session, session), session()] == ["pg_monitor shop"] * 3
"""
    setup = "pool_mode=transaction connect_query='SET ROLE pg_monitor; SET search_path = shop'"
    with server.pgbouncer(postgres=setup) as port:
        run(program, PORT=port, OPTIONS=options)


@each_pool
def test_a_jobs_settings_are_undone_behind_transaction_pooling(server, run, options):
    program = """
laneway._worker._POLL_SECONDS = 0

def session():
    return sql("SELECT concat(current_user, current_setting('search_path'), current_setting('a.b', true))")

def plain():
    sql("SET search_path = tenant; SET ROLE postgres")
    sql("SELECT set_config('a.b', '7', false)")
    assert session() == "postgrestenant7"

def hidden():
    sql("DO $$ BEGIN SET search_path = tenant; END $$")
    connection.connection.execute("SET SESSION AUTHORIZATION pg_read_all_data")
    connection.close()

@transaction.atomic
def atomic():
    sql("SET a.b TO 7")
    sql("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")

def overlapping():
    sql("SET search_path = first")
    jobs(plain)
    plain()

for change in (plain, hidden, atomic, overlapping):
    assert [jobs(change, session)[1], session()] == ["pg_monitorshop"] * 2, change
for is_isolated in (False, True):
    settings.LANEWAY = dict(ISOLATE_ASYNC_JOBS=is_isolated)
    assert asyncio.run(async_jobs(plain, session))[1] == "pg_monitorshop"

# What a receiver sets is for all jobs, also for one that is still running.
from django.db.backends.signals import connection_created
connection_created.connect(lambda **_: sql("SET search_path = common"), weak=False)
jobs(plain)
assert session() == "pg_monitorcommon"
"""
    setup = "pool_mode=transaction connect_query='SET ROLE pg_monitor; SET search_path = shop'"
    with server.pgbouncer(postgres=setup) as port:
        run(program, PORT=port, OPTIONS=options and {"pool": True})


@each_pool
def test_no_job_inherits_a_schema_behind_pgbouncer(server, run, options):
    with server.pgbouncer(postgres="pool_mode=session") as port:
        run("assert jobs(change_schema, change_schema) == [DEFAULT] * 2\n", PORT=port, OPTIONS=options)


@pytest.mark.parametrize(
    ("start", "is_isolated"),
    [
        ("asyncio.run(main())", False),
        ("async_to_sync(main)()", False),
        ("async_to_sync(in_request)()", True),
        ("asyncio.run(in_request())", True),
    ],
)
def test_an_async_worker_leaves_the_connection_of_its_process_alone(run, start, is_isolated):
    run(f"""
settings.LANEWAY = dict(ISOLATE_ASYNC_JOBS={is_isolated})

async def main():
    query = sync_to_async(sql)
    await query("SELECT pg_advisory_lock(1); DECLARE held CURSOR WITH HOLD FOR SELECT 7")
    assert await async_jobs(change_schema, change_schema) == [DEFAULT] * 2
    assert await query("SELECT pg_advisory_unlock(1)")
    assert (await query("FETCH held"), await query("SHOW search_path")) == (7, DEFAULT)

async def in_request():
    async with ThreadSensitiveContext():
        await main()

{start}
""")


def test_async_jobs_use_the_connection_of_a_transaction_or_a_test(run):
    run("""
from django.test.utils import setup_test_environment

def pid():
    return sql("SELECT pg_backend_pid()")
with transaction.atomic():
    assert async_to_sync(async_jobs)(pid, pid) == [pid()] * 2
setup_test_environment()
assert async_to_sync(async_jobs)(pid, pid) == [pid()] * 2
""")


ENGINE = """
from django.db.backends.postgresql import base

class DatabaseWrapper(base.DatabaseWrapper):
    # It caches the schema, as django-tenants does.
    has_schema = False
    chosen = "postgres"

    def get_connection_params(self):
        return {**super().get_connection_params(), "dbname": self.chosen}

    def get_new_connection(self, params):
        session = super().get_new_connection(params)
        session.execute("SET ROLE pg_monitor")
        session.commit()
        return session

    def create_cursor(self, name=None):
        if not self.has_schema:
            self.connection.execute("SET search_path = shop")
            self.has_schema = True
        return super().create_cursor(name)

    def close(self):
        self.has_schema = False
        super().close()
"""


@each_pool
def test_a_subclassed_engine_keeps_its_connection_and_its_setup(run, tmp_path, options):
    (tmp_path / "engine").mkdir()
    (tmp_path / "engine/base.py").write_text(ENGINE)
    program = """
def work():
    sql("CREATE TEMPORARY TABLE scratch (n int)")
    assert (change_schema(), sql("SELECT current_user")) == ("shop", "pg_monitor")
    return sql("SELECT pg_backend_pid()")

def elsewhere():
    connection.chosen = "template1"
    return sql("SELECT current_database()")

*pids, last = jobs(*[work] * 50, elsewhere)
assert last == ("postgres" if connection.pool else "template1")
assert len(set(pids)) == 1, len(set(pids))
"""
    run(program, ENGINE="engine", OPTIONS=options)
