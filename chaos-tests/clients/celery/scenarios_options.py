"""Scenarios for the transport options that kombu documents for Redis, and for the options of queues."""

import re
import socket
import time

import kombu.transport.redis
from rig import WAIT, wait_until
from scenario import Site, differs, same

# Each value asks for something that Laneway does not do by itself.
OPTIONS = {
    "ack_emulation": False,
    "client_name": "shop",
    "fanout_patterns": False,
    "fanout_prefix": False,
    "global_keyprefix": "staging:",
    "health_check_interval": 5,
    "max_connections": 20,
    "priority_steps": [0, 5, 9],
    "queue_order_strategy": "priority",
    "reauth_check_interval": 5,
    "retry_on_timeout": False,
    "sentinel_fanout_compat": True,
    "sep": ":",
    "socket_connect_timeout": 60,
    "socket_keepalive": True,
    "socket_keepalive_options": {socket.TCP_KEEPCNT: 3},
    "socket_timeout": 60,
    "unacked_index_key": "held_index",
    "unacked_key": "held",
    "unacked_mutex_expire": 60,
    "unacked_mutex_key": "held_mutex",
    "unacked_restore_interval": 1,
    "unacked_restore_limit": 10,
    "unacked_restore_throttle": 1,
    "visibility_timeout": 600,
}


def ignored(log: list[str]) -> set[str]:
    """The options with a warning that goes on to name an alternative."""
    return set(re.findall(r"Laneway ignores (\w+) in [^:]+: (?!use one of|its options)\w", "\n".join(log)))


@differs("Redis's options", redis=set(), laneway=OPTIONS.keys() - {"global_keyprefix"})
def each_option_works_or_is_warned_of(site: Site) -> object:
    section = str(kombu.transport.redis.__doc__).partition("Transport Options")[2]
    documented = set(re.findall(r"^\* ``(\w+)``", section, re.M))
    assert documented == OPTIONS.keys(), documented ^ OPTIONS.keys()
    for name, value in OPTIONS.items():
        with site.app.connection(transport_options={name: value}) as connection:
            sent = site.note.apply_async([name], queue=name, connection=connection)
            message = wait_until(name, lambda: connection.default_channel.basic_get(name))
            assert message.headers["id"] == sent.id
            message.ack()
    return ignored(site.rig.lines("client.log"))


@differs("Redis's options", redis=set(), laneway={"visibility_timeout", "redis_socket_timeout"})
def worker_warns_at_its_start(site: Site) -> object:
    site.configure(broker_transport_options={"visibility_timeout": 600}, redis_socket_timeout=60)
    site.worker("a", "--pool", "solo", "--logfile", "file.log")
    wait_until("the worker", lambda: any(" ready." in line for line in site.rig.lines("file.log")))
    return ignored(site.rig.lines("file.log"))


@differs("Long task", redis=True, laneway=False)
def task_beyond_the_visibility_timeout_starts_again(site: Site) -> object:
    options = {"visibility_timeout": 1, "unacked_restore_interval": 1, "unacked_restore_throttle": 1}
    site.configure(task_acks_late=True, broker_transport_options=options)
    site.worker("a", "--concurrency", "2")
    site.note.delay("long", "gate")
    site.await_started(1)
    # This is longer than a lease.
    time.sleep(35)
    return len(site.started()) > 1


@same({"staging": ["staging"], "production": ["production"], "pinged": [{"production@test": {"ok": "pong"}}]})
def global_keyprefix_separates(site: Site) -> object:
    def configure(name: str) -> None:
        options = {"global_keyprefix": f"{name}:"}
        site.configure(broker_transport_options=options, result_backend_transport_options=options)

    configure("production")
    waiting = site.note.delay("production")
    configure("staging")
    site.worker("staging", "--pool", "solo")
    finished = site.note.delay("staging")
    finished.get(WAIT)
    configure("production")
    assert site.app.AsyncResult(finished.id).state == "PENDING"
    site.worker("production", "--pool", "solo")
    waiting.get(WAIT)
    pinged = wait_until("a reply", lambda: site.app.control.ping(timeout=5))
    return {"staging": site.started("staging"), "production": site.started("production"), "pinged": pinged}


@same(["old"])
def global_keyprefix_strands_no_task_of_the_previous_release(site: Site) -> object:
    site.configure(broker_transport_options={"global_keyprefix": "production:"})
    site.evaluate("note.delay('old').id", **site.previous_release)
    worker = site.worker("a", "--pool", "solo")
    wait_until("the task or a warning", lambda: site.started() or "global_keyprefix" in worker.log)
    if not site.started():
        # The warning gives this remedy.
        site.configure()
        site.worker("b", "--pool", "solo")
    return site.await_started(1)


@differs("Priorities", redis=[0, 5, 9], laneway=[9, 5, 0])
def priority_steps(site: Site) -> object:
    site.configure(broker_transport_options={"priority_steps": list(range(10))})
    for priority in (5, 0, 9):
        site.note.apply_async([priority], priority=priority)
    site.worker("a", "--pool", "solo")
    return site.await_started(3)


@differs("Several queues", redis=True, laneway=False)
def queue_order_strategy_empties_the_first_queue(site: Site) -> object:
    site.configure(queues={"a": {}, "b": {}}, broker_transport_options={"queue_order_strategy": "sorted"})
    for queue in "ab" * 30:
        site.note.apply_async([queue], queue=queue)
    site.worker("a", "--pool", "solo")
    order = site.await_started(60)
    return order == sorted(order)


@differs("`message_ttl`", redis=["stale", "fresh"], laneway=["fresh"])
def message_ttl(site: Site) -> object:
    site.configure(queues={"celery": {"message_ttl": 10}})
    site.note.delay("stale")
    time.sleep(11)
    site.worker("a", "--pool", "solo").await_log(" ready.")
    site.note.delay("fresh").get(WAIT)
    wait_until("an empty queue", lambda: site.held() == 0)
    return site.started()


@differs("`worker_disable_prefetch`", redis=False, laneway=True)
def worker_disable_prefetch_is_warned_of(site: Site) -> object:
    site.configure(worker_disable_prefetch=True)
    worker = site.worker("a")
    site.note.delay(1).get(WAIT)
    return "worker_disable_prefetch is only supported" in worker.log
