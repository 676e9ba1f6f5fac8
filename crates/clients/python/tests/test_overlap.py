"""Requests that must not wait for each other."""

import re
import threading

from conftest import WAIT, Proxy, Queue, each_kind, wait_until

import laneway


def is_receive(request):
    return "/receive" in request.path or "/pop/" in request.path


def size_of(receive):
    found = re.search(r'(?:batch=|"maxMessages":)(\d+)', receive.path + receive.body.decode())
    return int(found[1]) if found else 1


@each_kind
def test_spare_handlers_wait_neither_for_an_open_receive_nor_for_acks(client, proxy, kind, name):
    direct, handled, small, thawed = Queue(client, kind, name), [], [], threading.Event()

    def respond(request):
        # So many messages call for several polls. Under a backlog, one of them asks for all spare handlers.
        if len(handled) < 8:
            return request.forward()
        if is_receive(request) and size_of(request) <= 8:
            small.append(request)
        if (small and request is small[0]) or "/ack" in request.path:
            thawed.wait(2 * WAIT)
        return request.forward()

    proxy.respond = respond
    with (
        laneway.Client(proxy.url, timeout=2 * WAIT) as proxied,
        Queue(proxied, kind, name).working(handled.append, concurrency=16),
    ):
        try:
            for n in range(11):
                direct.fill([n], lane=str(n))
                wait_until(lambda n=n: len(handled) > n)
        finally:
            thawed.set()
    assert [message.data for message in handled] == list(range(11))


def test_polls_spread_over_the_nodes_and_ask_only_for_spare_handlers(url, client, name):
    direct, handled, done = Queue(client, "standard", name), [], threading.Event()
    with Proxy(url) as first, Proxy(url) as second, laneway.Client([first.url, second.url]) as proxied:
        queue = Queue(proxied, "standard", name)
        with queue.working(lambda message: (handled.append(message), done.wait(WAIT)), concurrency=8):
            try:
                # So many responses with messages call for three polls.
                for n in range(6):
                    direct.fill([n])
                    wait_until(lambda n=n: len(handled) > n)
                wait_until(lambda: all(any(map(is_receive, node.requests)) for node in (first, second)))
                direct.fill(range(20))
                wait_until(lambda: len(handled) == 8)
                assert direct.api.info()["approximate"]["inFlight"] == 8
            finally:
                done.set()


def test_a_send_does_not_wait_for_slow_sends_of_other_lanes(proxy, name):
    thawed, sends = threading.Event(), []
    proxy.respond = lambda request: thawed.wait(2 * WAIT) and request.forward()
    with laneway.Client(proxy.url, timeout=2 * WAIT) as proxied:
        try:
            for lane in "abcdef":
                sends.append(proxied.lane_queue(name).submit(0, lane=lane))
                wait_until(lambda: sum("/push" in each.path for each in proxy.requests) >= len(sends))
        finally:
            thawed.set()
    assert len({send.result().id for send in sends}) == 6
