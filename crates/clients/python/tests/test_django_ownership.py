"""A worker resets only the connections that are its own and lead straight to PostgreSQL."""

import subprocess
import sys

import psycopg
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
        ("asyncio.run(main())", True),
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


QUICK = "laneway._worker._POLL_SECONDS = 0\n"

TRANSACTION_POOLING = "pool_mode=transaction connect_query='SET ROLE pg_monitor; SET search_path = shop'"

TENANTS = """
def session():
    return sql("SELECT concat(current_user, current_setting('search_path'), current_setting('a.b', true))")
"""


@each_pool
def test_nothing_local_lasts_behind_transaction_pooling(server, run, options):
    program = """
def local():
    with transaction.atomic():
        sql("SET LOCAL search_path = tenant; SET LOCAL ROLE pg_read_all_data; SET LOCAL a.b = 'local'")
        sql("SELECT set_config('a.b', 'x', true)")
        assert session() == "pg_read_all_datatenantx"

def after_a_neighbour():
    session()
    # Its cleanup leaves the server's session without saved values.
    jobs(session)
    local()

for change in (after_a_neighbour, local):
    assert [jobs(change, session)[1], session()] == ["pg_monitorshop"] * 2, change
assert asyncio.run(async_jobs(local, session))[1] == "pg_monitorshop"
"""
    with server.pgbouncer(postgres=TRANSACTION_POOLING) as port:
        run(QUICK + TENANTS + program, PORT=port, OPTIONS=options and {"pool": True})


@each_pool
@pytest.mark.parametrize("earlier", ["", "common"])
def test_a_setting_changed_inside_a_transaction_is_undone(server, run, options, earlier):
    program = f"""
from laneway.django import _pooler

def pid():
    return sql("SELECT pg_backend_pid()")

@transaction.atomic
def after_a_query():
    session()
    sql("SET a.b = 7")

@transaction.atomic
def after_a_local():
    sql("SET LOCAL a.b = 'local'")
    sql("SET a.b = 7")
    sql("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")

@transaction.atomic
def after_a_hidden_local():
    sql("DO $$ BEGIN SET LOCAL a.b = 'local'; SET LOCAL search_path = local; END $$")
    sql("SELECT set_config('a.b', 'local', false)")
    sql("SET SCHEMA 'tenant'; SET ROLE postgres")

def after_a_neighbour():
    session()
    jobs(session)
    after_a_hidden_local()

for change in (after_a_query, after_a_local, after_a_hidden_local, after_a_neighbour):
    _pooler._changed_inside.clear()
    first, _, found, second, _, found_again, third = jobs(pid, change, session, pid, change, session, pid)
    assert [found, found_again, session()] == ["pg_monitorshop{earlier}"] * 3, change
    # The session is replaced at most the first time, and only if the earlier value is in doubt.
    assert second == third, change
    assert first == second or {earlier!r} or change is not after_a_query
"""
    setup = TRANSACTION_POOLING.replace("shop'", f"shop; SET a.b = {earlier}'" if earlier else "shop'")
    with server.pgbouncer(postgres=setup) as port:
        run(QUICK + TENANTS + program, PORT=port, OPTIONS=options and {"pool": True})


STATEMENTS = """
from psycopg.sql import SQL, Identifier

def clean_pid():
    assert session() == "pg_monitorshop"
    return sql("SELECT pg_backend_pid()")

def check(statement, params=None, *, is_replaced):
    def change():
        with connection.cursor() as cursor:
            cursor.execute(statement, params)

    @transaction.atomic
    def after_a_query():
        session()
        change()

    atomic = transaction.atomic(change)
    pids = jobs(clean_pid, change, clean_pid, atomic, clean_pid, after_a_query, clean_pid)[::2]
    assert len(set(pids)) == (4 if is_replaced else 1), (statement, pids)
"""


@each_pool
def test_a_setting_is_undone_however_it_is_written(server, run, options):
    program = """
check("SELECT set_config(%s, %s, false)", ["a.b", "7"], is_replaced=True)
check("SELECT set_config('a' || '.b', '7', false), set_config('c.d', '7', true)", is_replaced=True)
check(SQL("SET {} = 7").format(Identifier("a", "b")), is_replaced=True)
check("SELECT 1, pg_catalog.set_config('a.b', '7', false)", is_replaced=False)
check('SET "a.b" = 7', is_replaced=False)
check("/* one */ -- two\\n SET a.b = 7", is_replaced=False)
check(SQL("SET a.b = {}").format(7), is_replaced=False)
check(b"SET a.b = 7", is_replaced=False)
"""
    with server.pgbouncer(postgres=TRANSACTION_POOLING) as port:
        run(QUICK + TENANTS + STATEMENTS + program, PORT=port, OPTIONS=options and {"pool": True})


def test_a_statement_that_changes_no_lasting_setting_keeps_the_session(server, run):
    program = """
sql('CREATE TEMPORARY TABLE t ("a" int, b int)')
check('/* one */ UPDATE t /* two */\\nSET ("a", b) = (1, 2)', is_replaced=False)
check('/* one */ SET  LOCAL "a"."b" = 7; SET CONSTRAINTS ALL DEFERRED', is_replaced=False)
check("SET TRANSACTION READ ONLY", is_replaced=False)
check("SELECT pg_catalog.set_config(%s, %s, true)", ["a.b", "7"], is_replaced=False)
check("SELECT set_config(%(name)s, concat(%(name)s, ')'), TRUE)", {"name": "a.b"}, is_replaced=False)
"""
    with server.pgbouncer(postgres=TRANSACTION_POOLING) as port:
        run(QUICK + TENANTS + STATEMENTS + program, PORT=port)


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN; SET TIME ZONE 'UTC'"])
def test_a_transaction_that_a_job_leaves_open_does_not_commit_behind_pgbouncer(server, run, name, begin):
    program = f"""
def unfinished():
    sql("SET a.b = 7")
    sql("{begin}; CREATE TABLE public.t{name} ()")

assert jobs(unfinished, lambda: sql("SELECT to_regclass('t{name}')::text"), session)[1:] == [
    None, "postgres" + DEFAULT
]
"""
    with server.pgbouncer(postgres="pool_mode=transaction") as port:
        run(QUICK + TENANTS + program, PORT=port)


@pytest.mark.parametrize("has_pooler", [False, True])
def test_psycopg2_keeps_its_connection_and_no_setting(server, run, has_pooler):
    program = """
sys.modules["psycopg"] = None
assert connection.Database.__name__ == "psycopg2"
from psycopg2.sql import SQL

def pid():
    assert session() == "postgres" + DEFAULT
    return sql("SELECT pg_backend_pid()")

def change():
    change_schema()
    sql(SQL("SET a.b = 7"))
    return transaction.atomic(pid_after_change)()

def pid_after_change():
    sql("SET ROLE pg_monitor; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
    assert session() == "pg_monitortenant7"
    return sql("SELECT pg_backend_pid()")

assert len(set(jobs(pid, change, pid))) == 1
assert len(set(asyncio.run(async_jobs(pid, change, pid)))) == 1
"""
    with server.pgbouncer(postgres="pool_mode=transaction") as port:
        run(QUICK + TENANTS + program, PORT=port if has_pooler else server.port)


def test_a_pooled_connection_that_a_job_closes_is_reset(run):
    program = """
def closes():
    change_schema()
    connection.close()

assert jobs(closes, change_schema)[1] == DEFAULT
"""
    run(QUICK + program, OPTIONS={"pool": {"min_size": 1}})


ASYNC_JOBS = """
import time
from laneway._tasks import start_as_task

def start(handler):
    return start_as_task(lambda _: handler())(laneway.Message(1))

query = sync_to_async(sql)
"""


@pytest.mark.parametrize(("pool", "is_pooled"), [(True, False), ({"max_size": 8}, True)])
def test_djangos_default_pool_does_not_limit_async_jobs(run, pool, is_pooled):
    program = f"""
all_connected = threading.Barrier(8, timeout=20)

def visit():
    assert change_schema() == DEFAULT
    all_connected.wait()
    assert bool(connection.pool) == {is_pooled}

async def main():
    for _ in range(2):
        await asyncio.gather(*(start(sync_to_async(visit)) for _ in range(8)))

asyncio.run(main())
assert connection.pool
"""
    run(ASYNC_JOBS + program, OPTIONS={"pool": pool})


@pytest.mark.parametrize("age", [0, None])
def test_async_jobs_have_their_own_sessions_within_the_concurrency(run, age):
    program = """
laneway.django._connections.IDLE_SECONDS = 3600
own = threading.local()

async def main():
    async with laneway.AsyncClient(sys.argv[1]) as client:
        queue, all_set = client.message_queue(uuid.uuid4().hex), threading.Barrier(3)

        @queue.job(max_attempts=1)
        async def visit(job, tenant):
            assert not await query("SELECT current_setting('app.tenant', true)")
            assert await sync_to_async(lambda: vars(own).setdefault("tenant", tenant))() == tenant
            await query(f"SET app.tenant = {tenant}")
            await asyncio.to_thread(all_set.wait)
            assert await query("SHOW app.tenant") == str(tenant)
            return await query("SELECT pg_backend_pid()")

        running = asyncio.create_task(queue.job_worker(concurrency=3).run())
        handles = [await visit.send(tenant) for tenant in range(30)]
        assert len({await handle.result() for handle in handles}) == 3
        while sum(each.name == "laneway-django" for each in threading.enumerate()) > 3:
            await asyncio.sleep(0.02)

asyncio.run(main())
"""
    run(QUICK + ASYNC_JOBS + program, CONN_MAX_AGE=age)


def test_an_async_job_holds_a_thread_and_a_session_only_while_it_needs_them(run):
    program = """
laneway.django._connections.IDLE_SECONDS = 0

async def without_query():
    assert threading.active_count() == 1

async def unfinished():
    await sync_to_async(transaction.atomic().__enter__)()
    pids.append(await query("SELECT pg_backend_pid()"))

async def cancelled():
    pids.append(await query("SELECT pg_backend_pid()"))
    await sync_to_async(lambda: has_started.set() or may_end.wait())()

async def main():
    await start(without_query)
    await start(unfinished)
    job = start(cancelled)
    await asyncio.to_thread(has_started.wait)
    job.cancel()
    assert not (await asyncio.wait([job], timeout=0.1))[0]
    may_end.set()
    await asyncio.wait([job])

pids, has_started, may_end = [], threading.Event(), threading.Event()
asyncio.run(main())
assert len(set(pids)) == 2
still_open = f"SELECT count(*) FROM pg_stat_activity WHERE pid = ANY(ARRAY{pids})"
while threading.active_count() > 1 or sql(still_open):
    time.sleep(0.02)
"""
    run(ASYNC_JOBS + program)


def test_async_jobs_share_a_database_in_memory(run):
    program = """
asyncio.run(async_jobs(lambda: sql("CREATE TABLE t AS SELECT 7")))
assert asyncio.run(async_jobs(lambda: sql("SELECT * FROM t"))) == [7]
sys.exit()
"""
    run(QUICK + program, ENGINE="django.db.backends.sqlite3", NAME=":memory:")


@pytest.mark.parametrize(("setting", "threads"), [({}, 1), ({"ISOLATE_ASYNC_JOBS": True}, 2)])
def test_async_jobs_take_turns_if_all_databases_are_sqlite(run, tmp_path, setting, threads):
    (tmp_path / "engine").mkdir()
    (tmp_path / "engine/base.py").write_text("from django.db.backends.sqlite3.base import DatabaseWrapper")
    program = f"""
settings.DATABASES["other"] = dict(ENGINE="engine", NAME="other.db")
settings.DATABASES["unused"] = dict()
settings.LANEWAY = {setting}
threads = []
asyncio.run(async_jobs(*[lambda: threads.append(threading.current_thread())] * 2))
assert len(set(threads)) == {threads}
sys.exit()
"""
    run(QUICK + program, ENGINE="django.db.backends.sqlite3", NAME="file.db")


FORKS = """
import multiprocessing, os
from django.db import connections

def pid():
    return sql("SELECT pg_backend_pid()")

def in_child(function):
    context = multiprocessing.get_context("fork")
    reader, writer = context.Pipe()
    child = context.Process(target=lambda: writer.send(function()))
    child.start()
    child.join()
    assert reader.poll()
    return reader.recv()
"""


def test_jobs_share_a_connection_but_no_session(run):
    program = """
from django.db import close_old_connections

def work():
    close_old_connections()
    assert change_schema() == DEFAULT
    return pid()

assert len(set(jobs(*[work] * 50))) == 1
"""
    run(QUICK + FORKS + program)


@pytest.mark.parametrize("run_jobs", ["jobs(*steps)", "asyncio.run(async_jobs(*steps))"])
def test_a_forked_child_neither_uses_nor_closes_a_kept_session(run, run_jobs):
    program = f"""
def fork():
    return [in_child(pid), in_child(lambda: connections.close_all() or pid()), pid()]

def close_and_fork():
    connections.close_all()
    return [in_child(pid), in_child(pid), pid()]

steps = pid, fork, close_and_fork
first, forked, closed = {run_jobs}
assert forked[2] == first and len({{*forked, *closed}}) == 6, (first, forked, closed)
"""
    run(QUICK + FORKS + program)


def test_a_child_that_leaves_the_job_does_not_reset_its_parents_session(run):
    program = """
from laneway.django._connections import fresh_connections

with fresh_connections():
    sql("SET search_path = parent")
    if not (child := os.fork()):
        sys.exit()
    os.waitpid(child, 0)
    assert sql("SHOW search_path") == "parent"
"""
    run(FORKS + program)


def test_a_close_lets_a_job_drop_the_database_that_other_threads_have_used(server, run, name):
    program = f"""
import psycopg
laneway.django._connections.IDLE_SECONDS = 3600
both = threading.Barrier(2)

with laneway.Client(sys.argv[1]) as client:
    queue = client.message_queue(uuid.uuid4().hex)

    @queue.job(max_attempts=1)
    def query(job):
        pid()
        both.wait()

    @queue.job(max_attempts=1)
    def drop(job):
        connections.close_all()
        with psycopg.connect({server.url!r}, autocommit=True) as admin:
            admin.execute('DROP DATABASE "{name}"')

    threading.Thread(target=queue.job_worker(concurrency=2).run).start()
    for handle in [query.send(), query.send()]:
        handle.result()
    drop.send().result()
"""
    with psycopg.connect(server.url, autocommit=True) as admin:
        admin.execute(f'CREATE DATABASE "{name}"')
    run(QUICK + FORKS + program, NAME=name)
