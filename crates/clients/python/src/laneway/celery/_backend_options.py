"""What becomes of the settings that an application has for Celery's Redis backend."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from celery.app.defaults import DEFAULTS
from celery.exceptions import ImproperlyConfigured

from .._transport import DELIVERY_TIMEOUT_MAX
from . import _urls
from ._options import warn_once, with_numbers
from ._session import Address

_SETTING = "result_backend_transport_options"
_OWN = ("timeout", "delivery_timeout", "ca_file")
# Celery itself puts the prefix before the keys of results.
_HONOURED = {*_OWN, "global_keyprefix", "retry_policy"}
# It leaves each attempt enough time for a commit.
_RETRY_SECONDS_MIN = 2.0

_NODES = "end result_backend with ?nodes=HOST:PORT,HOST:PORT"
_TOKEN = "put a token in the URL or in LANEWAY_TOKEN"
_TIMEOUT = "set timeout in result_backend_transport_options"
_RETRIES = "failed requests are retried for delivery_timeout seconds"
_CONNECTIONS = "connections are opened and checked as needed, so remove it"
_OPTIONS = {
    "result_chord_ordered": "a chord's results are always in the order of its header",
    "visibility_timeout": "set lease_seconds in broker_transport_options",
    "additional_connection_errors": _RETRIES,
    "master_name": _NODES,
    "min_other_sentinels": _NODES,
    "sentinel_kwargs": _NODES,
}
_SETTINGS = {
    "redis_backend_use_ssl": "nodes are always verified; set ca_file in result_backend_transport_options",
    "redis_host": _NODES,
    "redis_port": _NODES,
    "redis_db": "end the URL with /PREFIX",
    "redis_username": _TOKEN,
    "redis_password": _TOKEN,
    "redis_backend_credential_provider": _TOKEN,
    "redis_socket_timeout": _TIMEOUT,
    "redis_socket_connect_timeout": _TIMEOUT,
    "redis_retry_on_timeout": _RETRIES,
    "redis_max_connections": _CONNECTIONS,
    "redis_socket_keepalive": _CONNECTIONS,
    "redis_backend_health_check_interval": _CONNECTIONS,
    "redis_client_name": "connections have no names, so remove it",
}


def connection_options(conf: Any) -> dict[str, Any]:
    """The options of the backend's address. Warns of each setting that has no effect."""
    given = with_numbers(conf.get(_SETTING) or {})
    for name, value in given.items():
        if name not in _HONOURED and not (name == "result_chord_ordered" and value):
            warn_once(name, _SETTING, _OPTIONS.get(name, f"its options are {', '.join(sorted(_HONOURED))}"))
    for name, remedy in _SETTINGS.items():
        if conf.get(name) not in (None, DEFAULTS.get(name)):
            warn_once(name, "Celery's settings", remedy)
    if given.get("retry_policy") and "delivery_timeout" in given:
        warn_once("retry_policy", _SETTING, _RETRIES)
    return {name: given[name] for name in _OWN if name in given}


def check_tls(conf: Any, address: Address) -> None:
    """Refuses a backend without TLS if the application's settings ask for TLS."""
    if conf.get("redis_backend_use_ssl"):
        setting = "redis_backend_use_ssl"
    elif conf.get("broker_use_ssl") and _is_also_broker(conf, address):
        setting = "broker_use_ssl"
    else:
        return
    if not all(url.startswith("https://") for url in address.settings().urls):
        raise ImproperlyConfigured(
            f"{setting} asks for TLS, but result_backend has none: use laneways://, or remove that setting"
        )


def _is_also_broker(conf: Any, address: Address) -> bool:
    """Whether the broker has the backend's token, or one of its nodes."""
    for given in (conf.broker_read_url, conf.broker_write_url):
        urls = given.split(";") if isinstance(given, str) else given
        if urls and _urls.is_laneway(urls[0]):
            broker = Address.parse(urls, {})
            nodes = {url.removeprefix("https://") for url in broker.urls}
            if broker.token == address.token or nodes.intersection(address.urls):
                return True
    return False


def retry_seconds(conf: Any, default_policy: Mapping[str, Any]) -> float | None:
    """About how long kombu retries under the backend's `retry_policy`, if one applies."""
    given = conf.get(_SETTING) or {}
    if not given.get("retry_policy") or "delivery_timeout" in given:
        return None
    policy = {**default_policy, **given["retry_policy"]}
    seconds: float = min(policy.get("timeout") or DELIVERY_TIMEOUT_MAX, DELIVERY_TIMEOUT_MAX)
    if (retries := policy["max_retries"]) is not None:
        pauses = (
            policy["interval_start"] + at * policy["interval_step"] for at in range(min(retries, 10_000))
        )
        seconds = min(seconds, sum(min(pause, policy["interval_max"]) for pause in pauses))
    return max(seconds, _RETRY_SECONDS_MIN)
