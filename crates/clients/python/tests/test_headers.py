from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Queue, wait_until

from laneway import api

PAYLOAD, HEADERS = {"headers": {"tenant": "b"}, "payload": 1}, {"tenant": "a", "job": "import"}


@pytest.mark.usefixtures("short_polls")
def test_a_lanes_handlers_get_its_headers_without_middleware_and_the_payload_as_it_was_sent(client, name):
    queue, batched = Queue(client, "lane", name), []
    item = {"queue": name, "payload": PAYLOAD}
    client.call(api.post_api_v1_push(body={"items": [item | {"headers": HEADERS}, item]}))
    worker = queue.api.batch_worker(batched.extend, group="batched", size=2)
    with ThreadPoolExecutor() as pool:
        pool.submit(worker.run)
        try:
            wait_until(lambda: len(batched) == 2)
        finally:
            worker.stop()
    for messages in queue.take(2), batched:
        assert [(each.data, each.attributes) for each in messages] == [(PAYLOAD, HEADERS), (PAYLOAD, {})]
