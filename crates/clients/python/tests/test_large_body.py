"""A request of several megabytes."""

import warnings


def test_a_large_request_arrives_whole_and_gives_no_warning(client, name):
    queue, data = client.message_queue(name), "x" * 200_000
    queue.create()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        with client.transaction() as transaction:
            for _ in range(6):
                transaction.send(queue, data)
    assert [each for each in caught if "large body" in str(each.message)] == []
    assert queue.info()["approximate"]["visible"] == 6
