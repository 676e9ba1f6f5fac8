"""Celery with real workers. `cargo xtask celery` also runs `slow_celery.py` and Celery's own tests."""

import json
import os
import pickle
import subprocess
import sys
import threading
import time
import uuid

import pytest
from celery import chord, group, signals
from celery.app.task import Context
from celery.exceptions import ChordError, ImproperlyConfigured, TaskRevokedError, TimeoutError
from celery_app import LEASE, make_app
from celery_rig import Site
from conftest import WAIT, forward, wait_until

from laneway import InvalidRequestError, UnavailableError
from laneway.testing import dev_broker


@pytest.fixture(scope="module")
def url():
    """`ctl export` reads everything, so it must not meet what other files left."""
    with dev_broker() as url:
        yield url


@pytest.fixture(scope="module")
def site(url, tmp_path_factory):
    """Two workers that share the queues."""
    with Site(url, tmp_path_factory.mktemp("celery")) as site:
        site.worker("a", "prefork", "--task-events", waits=False)
        site.worker("b", "threads", "--task-events")
        site.await_worker("a")
        yield site


@pytest.fixture
def alone(url, tmp_path):
    """No worker yet."""
    with Site(url, tmp_path) as site:
        yield site


def test_tasks_that_outlast_a_lease_run_once_and_a_revoked_one_never(site):
    note, started = site.task("note"), time.monotonic()
    delayed = note.apply_async(["delayed"], countdown=LEASE + 2)
    revoked = note.apply_async(["revoked"], countdown=LEASE + 2)
    assert site.counts()["inFlight"] == 0
    long = note.delay("long", seconds=LEASE + 2)
    assert len(site.app.control.revoke(revoked.id, reply=True, limit=2, timeout=WAIT)) == 2
    delayed.get(WAIT)
    assert time.monotonic() - started >= LEASE + 2
    long.get(WAIT)
    with pytest.raises(TaskRevokedError):
        revoked.get(WAIT)
    site.await_empty()
    assert [len(site.notes(name)) for name in ("delayed", "long", "revoked")] == [1, 1, 0]


def test_a_higher_priority_runs_first_and_the_broker_holds_a_task_for_a_year(alone):
    note = alone.task("note")
    results = [note.delay("order", "usual") for _ in range(12)]
    results.append(note.apply_async(["order", "urgent"], priority=9))
    note.apply_async(["order", "late"], countdown=365 * 86_400)
    with pytest.raises(InvalidRequestError, match="366"):
        note.apply_async(["order", "too late"], countdown=400 * 86_400)
    alone.worker("solo", "solo", "--without-mingle")
    alone.app.ResultSet(results).get(WAIT)
    assert alone.notes("order") == ["urgent", *["usual"] * 12]
    assert alone.queue().info()["jobs"]["scheduled"] == 1


def test_the_manuals_receiver_puts_a_countdown_ahead_of_a_backlog(alone, request):
    @signals.before_task_publish.connect
    def run_on_time(headers, properties, **_):
        if headers.get("eta") and not properties.get("priority"):
            properties["priority"] = 5

    request.addfinalizer(lambda: signals.before_task_publish.disconnect(run_on_time))
    note = alone.task("note")
    results = [note.delay("order", "usual") for _ in range(12)]
    results.append(note.apply_async(["order", "own"], countdown=1, priority=1))
    results.append(note.apply_async(["order", "due"], countdown=1))
    results.append(note.apply_async(["order", "urgent"], priority=9))
    wait_until(lambda: alone.counts()["visible"] == 15)
    # Celery passes a task with an ETA through a timer, so a prefetched one could overtake it.
    with alone.app.connection() as connection:
        taken = [connection.default_channel.basic_get("celery", no_ack=True) for _ in results]
    assert [each.decode()[0][1] for each in taken] == ["urgent", "due", "own", *["usual"] * 12]


def test_commands_broadcasts_and_events_reach_everyone(site):
    inspect = site.app.control.inspect(limit=2, timeout=WAIT)
    assert inspect.ping() == {"a@test": {"ok": "pong"}, "b@test": {"ok": "pong"}}
    assert "celery_app.echo" in inspect.registered()["a@test"]
    site.task("note").apply_async(["broadcast"], queue="everyone")
    wait_until(lambda: sorted(site.notes("broadcast")) == ["a@test", "b@test"])

    with site.app.connection() as connection:
        events = []
        receiver = site.app.events.Receiver(connection, {"*": events.append}, routing_key="task.#")
        receiver.queue(connection.default_channel).declare()
        sent = site.task("echo").apply_async([1], exchange="media", routing_key="image.small.png")
        for _ in receiver.itercapture(timeout=WAIT, wakeup=False):
            seen = {event["type"] for event in events if event["uuid"] == sent.id}
            if seen == {"task-received", "task-started", "task-succeeded"}:
                break
    assert sent.get(WAIT) == 1


@pytest.mark.filterwarnings("ignore:Sending a large body:ResourceWarning")
def test_large_and_binary_values_arrive_as_sent(site):
    text = '"é\n' * 150_000 + "x" * 1_600_000
    result = site.task("echo").delay(text)
    assert result.get(WAIT) == site.app.AsyncResult(result.id).result == text
    result.forget()
    assert site.keys("chunk/") == []
    assert site.app.AsyncResult(result.id).state == "PENDING"
    data = os.urandom(100_000)
    assert site.task("echo").apply_async([data], serializer="pickle", compression="zlib").get(WAIT) == data
    with pytest.raises(InvalidRequestError, match="maxMessageBytes"):
        site.task("echo").delay("x" * (4 << 20))


def test_groups_chains_and_nested_chords(site):
    echo, total = site.task("echo"), site.task("total")
    assert group(echo.s(number) for number in range(30))().get(WAIT) == list(range(30))
    assert chord([echo.s(number) for number in range(12)], echo.s())().get(WAIT) == list(range(12))
    inner = [chord([echo.s(1), echo.s(2)], total.s()), chord([echo.s(3), echo.s(4)], total.s())]
    assert (chord(inner, total.s()) | echo.s())().get(WAIT) == 10
    with pytest.raises(ChordError, match="no such key"):
        chord([echo.s(1), site.task("fail").s()], total.s())().get(WAIT, follow_parents=False)
    wait_until(lambda: site.keys("chord/") == [])


def test_a_repeated_member_starts_the_callback_neither_early_nor_twice(alone, monkeypatch):
    backend, group_id = alone.app.backend, str(uuid.uuid4())
    callback = alone.task("total").s()
    callback.freeze()

    def finish(index):
        request = Context(id=f"member-{index}", group=group_id, group_index=index, chord=callback)
        backend.on_chord_part_return(request, "SUCCESS", index)

    alone.task("echo").delay("creates the queue")
    backend.set_chord_size(group_id, 2)
    finish(0)
    finish(0)
    assert alone.counts()["visible"] == 1
    # The last member's worker dies before it sends the callback, and then again right after.
    for step in ("_backend.Backend._join", "_chords.Chord.finish"):
        with monkeypatch.context() as patch, pytest.raises(SystemExit):
            patch.setattr(f"laneway.celery.{step}", lambda *_: sys.exit())
            finish(1)
    finish(1)
    finish(0)
    assert alone.counts()["visible"] == 2


@pytest.mark.parametrize("is_cleaned_up_late", [False, True])
def test_a_frozen_chord_sends_its_callback_once_in_each_run(alone, monkeypatch, is_cleaned_up_late):
    backend, late = alone.app.backend, []
    frozen = chord([alone.task("echo").s(1), alone.task("echo").s(2)], alone.task("total").s())
    header = frozen.freeze().parent

    def finish(index):
        request = Context(id=header[index].id, group=header.id, group_index=index, chord=frozen.body)
        backend.on_chord_part_return(request, "SUCCESS", index)

    for run in range(3):
        frozen.apply_async()
        finish(0)
        while late:
            backend._chord(header.id).finish(late.pop())
        assert alone.counts()["visible"] == 3 * run + 2
        with monkeypatch.context() as patch:
            if is_cleaned_up_late:
                patch.setattr("laneway.celery._chords.Chord.finish", lambda _, version: late.append(version))
            finish(1)
            finish(1)
        assert alone.counts()["visible"] == 3 * run + 3


def test_a_chord_that_is_a_repeated_callback_still_sends_its_own(alone, monkeypatch):
    backend, echo = alone.app.backend, alone.task("echo")
    inner = chord([echo.s(), echo.s()], alone.task("total").s())
    header = inner.freeze().parent
    first = Context(id="first", group=f"{header.id}-outer", group_index=0, chord=inner)
    members = [Context(id=header[at].id, group=header.id, group_index=at, chord=inner.body) for at in (0, 1)]
    backend.set_chord_size(first.group, 1)
    # The workers die before the first chord's clean-up, and before the second chord's callback.
    with monkeypatch.context() as patch:
        patch.setattr("laneway.celery._chords.Chord.finish", lambda *_: None)
        backend.on_chord_part_return(first, "SUCCESS", 1)
        patch.setattr("laneway.celery._chords.Chord._read", lambda _: None)
        for member in members:
            backend.on_chord_part_return(member, "SUCCESS", 1)
    assert alone.counts()["visible"] == 2
    for request in (first, members[1]):
        backend.on_chord_part_return(request, "SUCCESS", 1)
    assert alone.counts()["visible"] == 3


def test_any_process_can_wait_for_a_result_without_polling(site, proxy):
    gate, states = site.folder / "gate", []
    sent = site.task("report_progress").delay(str(gate))
    with Site(proxy.url, site.folder / "other", site.prefix) as other:
        wait_until(lambda: sent.state == "PROGRESS")
        with pytest.raises(TimeoutError):
            other.app.AsyncResult(sent.id).get(0.1)

        def open_gate():
            before = len(proxy.requests)
            time.sleep(2)
            states.append(len(proxy.requests) - before)
            gate.touch()

        def on_message(meta):
            states.append(meta["status"])
            if meta["status"] == "PROGRESS":
                threading.Thread(target=open_gate).start()

        assert other.app.AsyncResult(sent.id).get(WAIT, interval=0.01, on_message=on_message) == "done"
        assert (states[0], states[2]) == ("PROGRESS", "SUCCESS")
        assert states[1] <= 6
        site.app.set_current()
        assert pickle.loads(pickle.dumps(sent)).get(0) == "done"


def test_a_chord_does_not_complete_from_a_listing_that_lacks_a_member(proxy, tmp_path):
    listings = []

    def respond(request):
        status, body = request.forward()
        if request.path.endswith("/kv/list"):
            listings.append(page := json.loads(body))
            if len(listings) == 1:
                page["rows"] = [row for row in page["rows"] if "/member/b/" not in row["key"]]
                body = json.dumps(page).encode()
        return status, body

    with Site(proxy.url, tmp_path) as site:
        parts = site.app.backend._chord("group")
        parts.set_size(1)
        parts.add("b")
        assert parts.report("a", 0, b"first") is None
        proxy.respond = respond
        with pytest.raises(UnavailableError, match="a member is missing"):
            parts.report("b", 1, b"second")
        assert parts.report("b", 1, b"second").members == [b"first", b"second"]
        assert len(listings) == 2


def test_results_expire_and_a_success_stays(url, tmp_path):
    with Site(url, tmp_path, result_expires=3) as site:
        backend = site.app.backend
        backend.mark_as_done("task", "first")
        backend.mark_as_done("task", "x" * 100_000)
        assert site.keys("chunk/") == []
        assert site.app.AsyncResult("task").result == "first"
        wait_until(lambda: site.app.AsyncResult("task").state == "PENDING")


def test_rejected_and_foreign_messages_become_dead_letters(site):
    site.task("refuse").delay()
    site.app.send_task("no.such.task")
    site.queue().send("not a task")
    wait_until(lambda: len(site.dead_letters()) == 3)
    assert sorted(letter.error for letter in site.dead_letters()) == [
        "celery_app.refuse: it was rejected",
        "it was not sent by Celery",
        "no.such.task: it was rejected",
    ]


def test_a_client_works_on_both_sides_of_a_fork(site):
    program = """
import os
from celery_app import app, echo
assert echo.delay(1).get(60) == 1
pid = os.fork()
assert echo.delay(pid).get(60) == pid
if pid:
    assert os.waitpid(pid, 0)[1] == 0
    assert echo.delay(2).get(60) == 2
"""
    variables = {"TEST_URL": site.url, "TEST_SETTINGS": "{}", "PYTHONPATH": os.path.dirname(__file__)}
    subprocess.run([sys.executable, "-c", program], env=os.environ | variables, check=True, timeout=2 * WAIT)


def test_importing_laneway_does_not_import_celery():
    program = "import sys, laneway; assert not {'celery', 'kombu'} & sys.modules.keys()"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_urls(monkeypatch):
    def settings(url):
        with make_app(url).connection() as connection:
            return connection.clone().transport.address.settings()

    several = settings("laneways://:se%2Fcret@a;laneways://b:1;laneways://[::1]:2")
    assert several.urls == ["https://a:6632", "https://b:1", "https://[::1]:2"]
    assert several.headers["Authorization"] == "Bearer se/cret"
    assert settings("laneway://:secret@[::1]").headers["Authorization"] == "Bearer secret"
    assert "secret" not in make_app("laneway://:secret@a;laneway://:secret@b").backend.as_uri()
    monkeypatch.setenv("LANEWAY_URL", "c:1,d:2")
    assert settings("laneway://").urls == ["http://c:1", "http://d:2"]
    with pytest.raises(ImproperlyConfigured, match="https://"):
        settings("laneways://")
    commas = ("laneway://a:1,b:2", "laneway://a,b", "laneway://:secret@a:1/shop,laneway://b:2/shop")
    for wrong in (*commas, "laneway://a;b", "laneway://:secret/@a", "laneway://a?token=secret"):
        for use in (settings, lambda url: make_app(url).backend):
            with pytest.raises(ImproperlyConfigured, match="semicolons, not commas") as raised:
                use(wrong)
            assert "secret" not in str(raised.value)


@pytest.mark.parametrize(("status", "remedy"), [(401, "LANEWAY_TOKEN"), (404, "HTTP port")])
def test_a_wrong_token_or_server_is_a_configuration_error(proxy, tmp_path, monkeypatch, status, remedy):
    monkeypatch.setattr("laneway._transport.connections._MISROUTED_SECONDS_MAX", 0.1)
    proxy.respond = lambda _: (status, b"{}")
    with Site(proxy.url, tmp_path) as site, pytest.raises(ImproperlyConfigured, match=remedy):
        site.task("echo").delay(1)


def test_export_survives_a_queue_that_expires_meanwhile(url, proxy, name):
    def respond(request):
        if name in request.path:
            forward(url, "DELETE", f"/v1/queues/{name}")
        return request.forward()

    assert forward(proxy.url, "POST", "/v1/queues", json.dumps({"name": name}))[0] == 201
    proxy.respond = respond
    command = [os.environ.get("LANEWAY_BINARY") or "laneway", "ctl", "--url", proxy.url, "export"]
    assert subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode == 0


def test_a_queue_that_expires(url, name):
    def ctl(*arguments):
        command = [os.environ.get("LANEWAY_BINARY") or "laneway", "ctl", "--url", url, *arguments]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout

    def call(method, queue, body=None):
        status, text = forward(url, method, f"/v1/queues/{queue}".rstrip("/"), body and json.dumps(body))
        return status, json.loads(text)

    assert call("POST", "", {"name": name, "expiresAfter": 0})[0] == 400
    assert call("POST", "", {"name": name, "expiresAfter": "1s"})[1]["expiresAfter"] == 1
    assert "expires after" in ctl("queue", "create", f"{name}-kept", "--expires-after", "1h")
    assert "expiresAfter = 3600" in ctl("export")
    ctl("queue", "update", f"{name}-kept", "--no-expires-after")
    wait_until(lambda: call("GET", name)[0] == 404)
    assert "expiresAfter" not in call("GET", f"{name}-kept")[1]
