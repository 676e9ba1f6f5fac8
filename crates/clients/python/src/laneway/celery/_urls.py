"""Laneway's URLs, and how kombu parses and masks them."""

from __future__ import annotations

import functools
import logging
import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import SplitResult, quote, urlsplit

import kombu.connection
import kombu.utils.url
from celery.exceptions import ImproperlyConfigured

_log = logging.getLogger("laneway")

SCHEMES = ("laneway", "laneways")

_NODES = "?nodes="
_NODE = re.compile(r"([\w.-]+|\[[\w:.%]+])(:\d+)?")
_FORM = "laneway://[:TOKEN@]HOST[:PORT][/PREFIX][?nodes=HOST:PORT,HOST:PORT]"

_parse_url = kombu.connection.parse_url
_sanitize_url = kombu.utils.url.sanitize_url


def install() -> None:
    kombu.connection.parse_url = _parse_for_kombu
    kombu.utils.url.sanitize_url = _sanitize_each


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


def _nodes_of(text: str) -> list[SplitResult]:
    url, has_nodes, nodes = text.partition(_NODES)
    first = urlsplit(url)
    others = nodes.split(",") if has_nodes else []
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
    nodes = connection.login_method if str(connection.login_method).startswith(_NODES) else ""
    return [f"{scheme}://{host}{port}/{quote(connection.virtual_host or '')}{nodes}"]


@functools.cache
def warn_of_list() -> None:
    _log.warning("Celery before 5.7 can print a token that is in a list of URLs: write one, as %s", _FORM)


def _parse_for_kombu(url: str) -> Any:
    if not is_laneway(url):
        return _parse_url(url)
    # kombu parses a URL before the transport sees it, and its error for `laneway://:TOKEN` quotes the token.
    split([url])
    url, has_nodes, nodes = url.partition(_NODES)
    # kombu rejects unknown fields. It copies this one to a connection's clones, and only AMQP uses it.
    return _parse_url(url) | ({"login_method": _NODES + nodes} if has_nodes else {})


def _sanitize_each(url: str, mask: str = "**") -> str:
    """kombu would take the later URLs of a list, with their tokens, for the first one's port or path."""
    urls = url.split(";") if is_laneway(url) else [url]
    return ";".join(_sanitize_url(each.strip(), mask) for each in urls if each.strip())
