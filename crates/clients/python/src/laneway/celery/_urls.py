"""Laneway's URLs, and how kombu parses them."""

from __future__ import annotations

import functools
import logging
import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import SplitResult, quote, urlsplit

import kombu.connection
from celery.exceptions import ImproperlyConfigured

_log = logging.getLogger("laneway")

SCHEMES = ("laneway", "laneways")

_NAMESPACE = re.compile("[a-z0-9][a-z0-9._-]{0,63}")
_NODE = re.compile(r"([\w.-]+|\[[\w:.%]+])(:\d+)?")
_FORM = "laneway://[:TOKEN@]HOST[:PORT][/PREFIX][?nodes=HOST:PORT,HOST:PORT&namespace=NAME]"

_parse_url = kombu.connection.parse_url


def install() -> None:
    kombu.connection.parse_url = _parse_for_kombu


def is_laneway(url: str) -> bool:
    return url.partition("://")[0] in SCHEMES


def split(texts: Sequence[str]) -> list[SplitResult]:
    """One URL for each node that the texts name."""
    try:
        parts = [part for text in texts if text.strip() for part in _nodes_of(text.strip())]
    except ValueError:
        # The error is not shown, because it may quote the token.
        parts = []
    if not parts:
        raise ImproperlyConfigured(
            f"write Laneway's URL as {_FORM}; whole URLs are separated by semicolons, not commas"
        )
    return parts


def namespace(texts: Sequence[str]) -> str:
    """The KV namespace that these valid URLs name."""
    names = {name for text in texts if (name := _options(text.strip()).get("namespace")) is not None}
    if len(names) > 1 or not all(map(_NAMESPACE.fullmatch, names)):
        raise ImproperlyConfigured(
            "give Laneway's URL one namespace, of up to 64 lower-case letters, digits, dots, underscores "
            "and hyphens"
        )
    return names.pop() if names else "celery"


def _options(text: str) -> dict[str, str]:
    query = text.partition("?")[2]
    pairs = [pair.partition("=")[::2] for pair in query.split("&")] if query else []
    options = dict(pairs)
    if len(options) < len(pairs) or options.keys() - {"nodes", "namespace"}:
        raise ValueError("an option is unknown or repeated")
    return options


def _nodes_of(text: str) -> list[SplitResult]:
    first = urlsplit(text.partition("?")[0])
    nodes = _options(text).get("nodes")
    others = [] if nodes is None else nodes.split(",")
    if first.scheme not in SCHEMES or re.search("[,?#]", first.geturl()):
        raise ValueError("not a URL of Laneway")
    parts = [first, *(first._replace(netloc=node) for node in others)]
    if not all(map(_NODE.fullmatch, others)):
        raise ValueError("not a list of nodes")
    for part in parts:
        # Reading the port validates it.
        _ = part.port
    return parts


def of_connection(connection: Any) -> list[str]:
    """The URLs that kombu has taken apart. A single one lacks its password."""
    if connection.alt:
        return list(connection.alt)
    host = connection.hostname or ""
    host = f"[{host}]" if ":" in host else host
    port = f":{connection.port}" if connection.port else ""
    scheme = "laneways" if connection.transport_cls == "laneways" else "laneway"
    query = connection.login_method if str(connection.login_method).startswith("?") else ""
    return [f"{scheme}://{host}{port}/{quote(connection.virtual_host or '')}{query}"]


@functools.cache
def warn_of_list() -> None:
    _log.warning("other tools can print a token that is in a list of URLs: write one, as %s", _FORM)


def _parse_for_kombu(url: str) -> Any:
    if not is_laneway(url):
        return _parse_url(url)
    # kombu parses a URL before the transport sees it, and its error for `laneway://:TOKEN` quotes the token.
    split([url])
    url, _, query = url.partition("?")
    # kombu rejects unknown fields. It copies this one to a connection's clones, and only AMQP uses it.
    return _parse_url(url) | ({"login_method": f"?{query}"} if query else {})
