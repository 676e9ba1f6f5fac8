"""Inserts rows into PostgreSQL with a single handler and with a batch handler. `pytest -s` shows the rates.

`ROWS` and `PAIRS` set the size of the run.
"""

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager

import psycopg
import pytest
from conftest import WAIT, forward, wait_until
from postgres import postgres

ROWS = int(os.environ.get("ROWS", "100000"))
PAIRS = int(os.environ.get("PAIRS", "3"))

WORKER = """
import os, signal, threading
import laneway, psycopg

queue, local = laneway.Client().message_queue(os.environ["QUEUE"]), threading.local()
kill_at = int(os.environ["KILL_AT"])

def insert(rows, *values):
    if not hasattr(local, "db"):
        local.db = psycopg.connect(os.environ["DATABASE"], autocommit=True)
    local.db.execute(f"INSERT INTO clicks {rows} ON CONFLICT DO NOTHING", values)

def store_one(message):
    insert("VALUES (%s, %s)", message.data["id"], message.data["page"])

def store_all(messages):
    ids, pages = ([each.data[name] for each in messages] for name in ("id", "page"))
    insert("SELECT * FROM unnest(%b::int[], %b::text[])", ids, pages)
    if kill_at in ids:
        os.kill(os.getpid(), signal.SIGKILL)

if os.environ["HANDLER"] == "batch":
    queue.batch_handler(size=500, wait=1)(store_all)
else:
    queue.handler()(store_one)
"""


class Rig:
    def __init__(self, queue, db, folder, environment):
        self.queue, self.db, self._folder, self._environment = queue, db, folder, environment
        (folder / "clicks.py").write_text(WORKER)
        db.execute(
            "CREATE TABLE clicks (id int PRIMARY KEY, page text NOT NULL, at timestamptz DEFAULT now())"
        )

    def fill(self, bad=()):
        self.db.execute("TRUNCATE clicks")
        rows = [{"id": id, "page": None if id in bad else f"/page/{id}"} for id in range(ROWS)]
        url, path = self._environment["LANEWAY_URL"], f"/v1/queues/{self.queue.name}/messages"
        for start in range(0, ROWS, 100):
            messages = [{"body": json.dumps(row)} for row in rows[start : start + 100]]
            assert forward(url, "POST", path, json.dumps({"messages": messages}))[0] < 300

    @contextmanager
    def worker(self, handler, kill_at=-1):
        environment = {**self._environment, "HANDLER": handler, "KILL_AT": str(kill_at)}
        command = [sys.executable, "-m", "laneway", "work", "clicks"]
        with (
            (self._folder / "log").open("a") as log,
            subprocess.Popen(command, cwd=self._folder, env=environment, stderr=log) as process,
        ):
            try:
                yield process
            finally:
                process.terminate()

    def drain(self, handler):
        """Returns the seconds from the first insert until every message is settled."""
        deadline = time.monotonic() + 20 * WAIT
        with self.worker(handler) as process:
            while any(map(self.queue.info()["approximate"].get, ["visible", "inFlight", "delayed"])):
                assert process.poll() is None and time.monotonic() < deadline
                time.sleep(0.1)
            return self.db.execute("SELECT now() - min(at) FROM clicks").fetchone()[0].total_seconds()

    def missing(self):
        return sorted(set(range(ROWS)) - {id for (id,) in self.db.execute("SELECT id FROM clicks")})


@pytest.fixture
def rig(client, url, name, tmp_path):
    queue = client.message_queue(name)
    queue.create(dead_letter_queue=f"{name}-dead", max_receives=3)
    with postgres() as server, psycopg.connect(server.url, autocommit=True) as db:
        yield Rig(
            queue, db, tmp_path, {**os.environ, "LANEWAY_URL": url, "QUEUE": name, "DATABASE": server.url}
        )


def test_both_handlers_insert_every_row(rig):
    for pair in range(PAIRS):
        rates = {}
        for handler in sorted(["batch", "single"], reverse=pair % 2 == 1):
            rig.fill()
            rates[handler] = ROWS / rig.drain(handler)
            assert rig.missing() == []
        single, batch = rates["single"], rates["batch"]
        print(f"\nrows a second: single {single:.0f}, batch {batch:.0f}, ratio {batch / single:.1f}")


def test_only_bad_rows_become_dead_letters_although_a_worker_is_killed(rig):
    bad = range(999, ROWS, 1000)
    rig.fill(bad)
    with rig.worker("batch", kill_at=ROWS // 2) as process:
        assert process.wait(5 * WAIT) == -9
    rig.drain("batch")
    assert rig.missing() == list(bad)
    wait_until(lambda: len(rig.queue.dead_letters(ROWS)) >= len(bad))
    assert sorted(each.data["id"] for each in rig.queue.dead_letters(ROWS)) == list(bad)
