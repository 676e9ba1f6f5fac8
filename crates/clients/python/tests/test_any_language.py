"""A job that is sent over plain HTTP is the same as one that the library sends."""

import json

from conftest import forward
from test_manual import ROOT, reader  # noqa: F401

PAGE = ROOT / "docs/any-language.md"


def test_the_page_does_what_it_shows_without_go(reader):  # noqa: F811
    reader.follow(PAGE.read_text().split("\n## A sender in Go\n")[0])


def test_a_worker_cannot_tell_the_senders_apart(url, client, name):
    def call(method, path, body=None):
        status, text = forward(url, method, f"/v1/queues/{path}", body and json.dumps(body, indent=2))
        assert status < 300, text
        return json.loads(text)

    def seen(queue):
        [message] = call("POST", f"{queue}/receive", {"waitTime": 20})["messages"]
        settings = call("GET", queue)
        del message["job"]["id"], settings["redrive"]["deadLetterQueue"]
        own = {"messageId", "receipt", "seq", "sentAt", "firstReceivedAt", "visibleAt"}
        own |= {"id", "name", "createdAt", "updatedAt", "approximate"}
        return {key: value for key, value in {**settings, **message}.items() if key not in own}

    arguments = {"url": "a b.png", "sizes": [1, 2.5]}
    resize = client.message_queue(name).declare("resize", max_attempts=3)(lambda url, sizes: None)
    resize.send(**arguments)
    call("POST", f"{name}-http/jobs", {"name": "resize", "arguments": arguments, "maxAttempts": 3})
    assert seen(f"{name}-http") == seen(name)
