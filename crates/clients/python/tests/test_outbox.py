import asyncio
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import psycopg
import pytest
from conftest import WAIT, Queue, working
from opentelemetry import trace
from postgres import postgres
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import laneway
from laneway import outbox_execute, outbox_insert

MANUAL = Path(__file__).parents[4] / "docs/outbox.md"
LANEWAY = os.environ.get("LANEWAY_BINARY", "laneway")


@contextmanager
def running(command, stop, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield
        finally:
            process.send_signal(stop)


@pytest.fixture(scope="module")
def port(url):
    """The port of a new PostgreSQL with an outbox and its relay."""
    with postgres() as server:
        with psycopg.connect(server.url) as connection:
            connection.execute(subprocess.check_output([LANEWAY, "outbox", "schema"]))
            connection.execute("CREATE TABLE orders (id int, state text)")
        variables = {"LANEWAY_URL": url, "LANEWAY_OUTBOX_DATABASE": server.url, "PATH": os.environ["PATH"]}
        with running([LANEWAY, "outbox", "relay"], signal.SIGTERM, env=variables):
            yield server.port


def test_the_manuals_django_example_sends_its_message(port, client):
    emails = Queue(client, "standard", "emails")
    database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": port}
    databases = {"default": {**database, "NAME": "postgres", "USER": "postgres"}}
    setup = f"from django.conf import settings\nsettings.configure(DATABASES={databases})\n"
    example = re.search(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    subprocess.run([sys.executable, "-c", setup + example], check=True, timeout=WAIT)
    assert [message.data for message in emails.take(1)] == [{"receipt": 7}]


@pytest.mark.parametrize(("kind", "key"), [("lane", "lane"), ("fifo", "group")])
def test_committed_rows_arrive_in_order_with_their_options(port, client, name, kind, key):
    queue = Queue(client, kind, name)
    options = {key: "k", **({"ttl": timedelta(hours=1), "attributes": {"a": "b"}} if kind == "fifo" else {})}
    values = ["100% 'é'\0", {"n": 2}]
    with psycopg.connect(f"postgres://postgres@127.0.0.1:{port}/postgres") as connection:
        connection.execute(*outbox_insert(name, "rolled back", **options))
        connection.rollback()
        for value in values:
            connection.execute(*outbox_insert(name, value, table="public.laneway_outbox", **options))
    messages = queue.take(2)
    assert [(message.lane, message.data) for message in messages] == [("k", value) for value in values]
    assert dict(messages[0].attributes) == options.get("attributes", {})


def test_a_call_has_a_handle_and_one_id_in_every_attempt(port, client, name, short_polls):
    queue, purchases = client.message_queue(name), client.lane_queue(f"{name}-purchases")
    queue.create(dead_letter_queue=f"{name}-dead", max_receives=1)

    @queue.job(max_attempts=2, backoff=0)
    def checkout(job, total: int) -> str:
        purchases.send(total, dedup_id=job.id)
        if job.attempt == 1:
            raise OSError
        return job.id

    with working(queue), psycopg.connect(f"postgres://postgres@127.0.0.1:{port}/postgres") as connection:
        connection.execute(*(row := outbox_insert(checkout.call(7))))
        with pytest.raises(TimeoutError, match="has not left the outbox"):
            row.handle.result(0.1)
        connection.commit()
        assert row.handle.result(WAIT) == row.handle.id
    assert purchases.info()["totals"]["total"] == 1
    assert outbox_insert(checkout.options(unique_key="k").call(7)).handle is None


def test_djangos_migration_makes_the_relays_table():
    source = Path(laneway.__file__).parent / "django/migrations/0001_outbox.py"
    schema = subprocess.check_output([LANEWAY, "outbox", "schema"], text=True)
    assert re.sub(r" *--.*\n", "", schema) in source.read_text()


def test_the_row_has_the_trace_context_and_the_dedup_id():
    context = trace.SpanContext(1, 2, is_remote=False, trace_flags=trace.TraceFlags(1))
    parent = f'"traceparent":"00-{1:032x}-{2:016x}-01"'
    with trace.use_span(trace.NonRecordingSpan(context)):
        assert outbox_insert("q", 1, dedup_id="d")[1][4] == f'{{"dedupId":"d","attributes":{{{parent}}}}}'
        row = outbox_insert("q", 1, lane=None, dedup_id="d")[1]
    assert row == ("lane", "q", "Default", "1", f'{{"transactionId":"d",{parent}}}')


def test_a_call_is_not_taken_for_a_payload(client):
    receipt = client.message_queue("q").job(name="receipt")(lambda job: None)
    with pytest.raises(TypeError, match="pass its call alone"):
        outbox_insert("q", receipt.call())


def test_bad_arguments_fail_before_any_sql_runs():
    with pytest.raises(ValueError, match="table must be"):
        outbox_insert("q", 1, table='a"b')
    with pytest.raises(TypeError, match="priority"):
        outbox_insert("q", 1, lane="a", priority=1)
    with pytest.raises(TypeError, match="JSON"):
        outbox_insert("q", object())


def test_the_manuals_sqlalchemy_example_sends_its_message_on_asyncpg(port, client):
    receipts, example = Queue(client, "standard", "receipts"), {}
    exec(re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1], example)
    engine = create_async_engine(f"postgresql+asyncpg://postgres@127.0.0.1:{port}", poolclass=NullPool)
    asyncio.run(example["send_receipt"](AsyncSession(engine)))
    assert [message.data for message in receipts.take(1)] == [{"order": 7}]


def test_a_blocking_session_of_sqlalchemy_sends_only_what_it_commits(port, client, name):
    queue = Queue(client, "lane", name)
    engine = create_engine(f"postgresql+psycopg://postgres@127.0.0.1:{port}", poolclass=NullPool)
    with Session(engine) as session:
        outbox_execute(session, outbox_insert(name, "rolled back", lane="a"))
        session.rollback()
        outbox_execute(session, outbox_insert(name, "100%s :name", lane="a"))
        session.commit()
    assert [message.data for message in queue.take(1)] == ["100%s :name"]
