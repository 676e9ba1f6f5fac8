"""What an operator does to Celery's tasks: revoke, look up, deliver early, and move the clock."""

import html
import json
import uuid

import pytest
from celery_rig import Site
from conftest import WAIT, forward

from laneway.testing import dev_broker


def view(url, target):
    status, page = forward(url, "GET", f"/console/views/{target}")
    assert status == 200
    assert b"<b>" not in page
    return html.unescape(page.decode())


@pytest.mark.each_celery
def test_revoking_stores_nothing_for_a_finished_task(url, tmp_path, monkeypatch):
    monkeypatch.setattr("laneway.celery._finished._SECONDS_MAX", WAIT)
    with Site(url, tmp_path) as site:
        done, sent_again, unknown = (str(uuid.uuid4()) for _ in range(3))
        for task_id in (done, sent_again, "chosen"):
            site.app.backend.mark_as_done(task_id, 1)
        site.task("echo").apply_async([1], task_id=sent_again, countdown=3600)
        site.app.AsyncResult(done).revoke()
        assert not site.keys("revoked/")
        site.app.control.revoke([done, sent_again, unknown, "chosen"])
        assert len(site.keys("revoked/")) == 3


@pytest.mark.each_celery
def test_a_worker_responds_after_the_clock_has_moved(tmp_path):
    with dev_broker() as url, Site(url, tmp_path) as site:
        site.worker("a", "solo", "--without-mingle")
        assert site.app.control.ping(limit=1, timeout=WAIT)
        url.advance(3600)
        assert site.app.control.ping(limit=1, timeout=WAIT)


@pytest.mark.each_celery
def test_the_console_follows_a_task_that_is_delivered_early(tmp_path):
    settings = {"result_extended": True, "result_backend_transport_options": {"global_keyprefix": "eu"}}
    with dev_broker() as url, Site(url, tmp_path, "shop", **settings) as site:
        # The search must skip another application's results, and not read them all.
        for number in range(110):
            site.client.kv("celery").put(f"bill/celery-task-meta-{number}", {}, ttl=600)
        site.worker("a", "solo", "--without-mingle")
        result = site.task("repeat").apply_async(["<b>", 2], countdown=86_400)
        assert "<dt>Arguments</dt><dd>['<b>', 2]</dd>" in view(url, f"find?id={result.id}")
        listing = view(url, "queue?kind=message&queue=shop.celery&tab=messages")
        assert "<strong>celery_app.repeat</strong>" in listing

        message = json.loads(forward(url, "GET", f"/v1/messages/{result.id}")[1])["messageId"]
        path, headers = f"/v1/queues/shop.celery/messages/{message}", {"Content-Type": "application/json"}
        assert forward(url, "PATCH", path, '{"delay":0}', headers)[0] < 300
        assert result.get(WAIT) == "<b><b>"
        failed, large = (
            site.task("fail").apply_async(task_id="chosen"),
            site.task("repeat").delay("a", 50_000),
        )
        for each in (failed, large):
            each.get(WAIT, propagate=False)
        site.await_empty()
        for task_id, texts in {
            result.id: ["Celery task celery_app.repeat", "SUCCESS", '"<b><b>"', '"<b>",'],
            failed.id: ["FAILURE", "KeyError: 'no such key'"],
            large.id: ["Celery task celery_app.repeat", "too large to show"],
            "chose": ["is not a message id"],
        }.items():
            page = view(url, f"find?id={task_id}")
            assert all(text in page for text in texts), page


def test_the_console_shows_other_bodies_as_they_are(url, client, name):
    client.message_queue(name).create()
    bodies = ["\n<b>", "null", "[1]", '{"headers":null}', '{"headers":{"task":7,"argsrepr":""}}']
    sends = json.dumps({"messages": [{"body": body} for body in bodies]})
    assert forward(url, "POST", f"/v1/queues/name:{name}/messages", sends)[0] < 300
    page = view(url, f"queue?kind=message&queue={name}&tab=messages")
    assert all(f"<code>{body}</code>" in page for body in bodies)
