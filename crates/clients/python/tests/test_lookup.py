"""Finding and replaying a message by the id that its send returned."""

import pytest
from conftest import Queue, wait_until

import laneway


def reject(message):
    raise laneway.DeadLetter("no such customer")


@pytest.mark.parametrize("kind", ["lane", "standard"])
def test_the_id_of_a_send_finds_and_replays_a_dead_letter(client, name, kind):
    queue = Queue(client, kind, name)
    sent = queue.api.send({"order": 7})
    assert queue.api.find_message(sent.id)["state"] == "waiting"
    with queue.working(reject):
        wait_until(lambda: client.find_message(sent.id)["state"] == "deadLetter")
    found = queue.api.find_message(sent.id)
    assert (found["body"], "no such customer" in found["error"]) == ('{"order":7}', True)
    assert queue.api.replay(sent.id) == 1
    assert queue.api.find_message(sent.id)["state"] == ("settled" if kind == "lane" else "waiting")


def test_an_unknown_id_finds_nothing_and_a_malformed_one_fails(client):
    assert client.find_message("019b5a3c-7d10-7c55-9e0a-3f1b6c2d8e47") is None
    with pytest.raises(laneway.InvalidRequestError, match="UUID"):
        client.find_message("17")
