"""Importing this module lets Celery use `laneway://` and `laneways://` URLs as its broker and backend."""

from typing import Any

import kombu.connection
from celery.app.backends import BACKEND_ALIASES
from celery.worker.consumer.mingle import Mingle
from kombu.transport import TRANSPORT_ALIASES

from ._backend import Backend
from ._channel import Transport
from ._session import SCHEMES, Address

__all__ = ["Backend", "Transport"]

for _scheme in SCHEMES:
    TRANSPORT_ALIASES[_scheme] = f"{__name__}:Transport"
    BACKEND_ALIASES[_scheme] = f"{__name__}:Backend"

# A new worker then learns from the others which tasks are revoked.
Mingle.compatible_transports = {*Mingle.compatible_transports, Transport.driver_type}

_parse_url = kombu.connection.parse_url


def _check_and_parse_url(url: str) -> Any:
    if url.partition("://")[0] in SCHEMES:
        Address.parse([url], {})
    return _parse_url(url)


# kombu parses a URL before the transport sees it, and its errors have no remedy and may quote the token.
kombu.connection.parse_url = _check_and_parse_url
