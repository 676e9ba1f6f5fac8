"""The options of the transport, and warnings of those that it ignores."""

from __future__ import annotations

import functools
import logging
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

_log = logging.getLogger("laneway")

_NUMBERS = {"lease_seconds", "max_restarts", "fail_fast_timeout", "timeout", "delivery_timeout"}
_HONOURED = {*_NUMBERS, "ca_file", "global_keyprefix"}
# kombu applies these itself. It also copies each send's retry policy into the options.
_OF_KOMBU = {
    "callback",
    "connect_retries_timeout",
    "errback",
    "interval_max",
    "interval_start",
    "interval_step",
    "max_retries",
    "on_revive",
    "retry_errors",
}
# With these values, an option asks for what the transport always does.
_IMPLIED = {
    "ack_emulation": True,
    "confirm_publish": True,
    "fanout_patterns": True,
    "fanout_prefix": True,
    "queue_order_strategy": "round_robin",
    "retry_on_timeout": True,
}
_ALTERNATIVES = {
    name: alternative
    for names, alternative in {
        "visibility_timeout ack_emulation unacked_mutex_expire unacked_restore_interval "
        "unacked_restore_limit unacked_restore_throttle": (
            "a live worker renews its leases, and lease_seconds sets how soon a dead worker's tasks return"
        ),
        "unacked_key unacked_index_key unacked_mutex_key fanout_prefix": (
            "use global_keyprefix to separate applications"
        ),
        "priority_steps sep": "use the priorities 0 to 9, of which HIGHER ones run sooner, unlike on Redis",
        "queue_order_strategy": "queues take turns; use priorities in one queue, or a worker for each queue",
        "socket_timeout socket_connect_timeout": "use timeout, or fail_fast_timeout with retry=False",
        "retry_on_timeout": "use delivery_timeout or task_publish_retry to limit retries",
        "socket_keepalive socket_keepalive_options health_check_interval": (
            "silent nodes are probed and left; use timeout to limit a request"
        ),
        "max_connections": "use broker_pool_limit to limit concurrent sends",
        "master_name min_other_sentinels sentinel_kwargs sentinel_fanout_compat": (
            "end the URL with ?nodes=HOST:PORT,HOST:PORT"
        ),
        "credential_provider reauth_check_interval": "give a token in the URL or in LANEWAY_TOKEN",
        "client_name": "the console lists workers by host and process; use a key for each application",
        "fanout_patterns": "use a topic exchange to filter by routing key, or a fanout exchange not to",
        "polling_interval brpop_timeout": "remove it, because workers wait in long polls",
        "body_encoding": "remove it, because only binary bodies are encoded",
        "deadletter_queue": "bind a queue for each routing key; rejected tasks go to QUEUE-dead",
    }.items()
    for name in names.split()
}
_QUEUE_ARGUMENTS = {"x-expires", "x-max-priority", "x-message-ttl", "x-queue-type"}


@dataclass(frozen=True)
class Options:
    lease_seconds: int = 30
    max_restarts: int = 5
    fail_fast_timeout: float = 1.5

    def __post_init__(self) -> None:
        if not isinstance(self.lease_seconds, int) or not 1 <= self.lease_seconds <= 43_200:
            raise ValueError("the transport option lease_seconds must be a whole number from 1 to 43200")
        if not isinstance(self.max_restarts, int) or not 1 <= self.max_restarts <= 900:
            raise ValueError("the transport option max_restarts must be a whole number from 1 to 900")
        if not isinstance(self.fail_fast_timeout, (int, float)) or not 0 < self.fail_fast_timeout <= 300:
            raise ValueError("the transport option fail_fast_timeout must be above 0 and at most 300")


def with_numbers(options: Mapping[str, Any]) -> dict[str, Any]:
    """Parses numbers, which are text if an application such as Airflow reads them from variables."""
    parsed = dict(options)
    for name in _NUMBERS:
        if isinstance(text := parsed.get(name), str):
            try:
                parsed[name] = int(text) if text.isdigit() else float(text)
            except ValueError:
                raise ValueError(f"the transport option {name} must be a number") from None
    return parsed


def warn_of_options(options: Mapping[str, Any], tls: object) -> None:
    for name, value in list(options.items()):
        if name not in _HONOURED | _OF_KOMBU and value not in (None, _IMPLIED.get(name)):
            alternative = _ALTERNATIVES.get(name) or f"use one of {', '.join(sorted(_HONOURED))}"
            warn_once(name, "broker_transport_options", alternative)
    for name in tls if isinstance(tls, dict) else ():
        if name != "ca_certs":
            warn_once(name, "broker_use_ssl", "nodes are always verified; use ca_certs and a token")


def warn_of_queue_arguments(arguments: Mapping[str, Any]) -> None:
    for name in arguments.keys() - _QUEUE_ARGUMENTS:
        alternative = "use message_ttl to bound a queue; rejected and expired tasks go to QUEUE-dead"
        warn_once(name, "a queue's arguments", alternative)


@functools.lru_cache(1024)
def warn_once(name: str, setting: str, alternative: str) -> None:
    _log.warning("Laneway ignores %s in %s: %s", name, setting, alternative)
