"""Lets Celery use `laneway://` and `laneways://` URLs as its broker and backend.

Celery loads this module when it meets such a URL. Import it yourself only if Python does not read the
package's `.pth` file, as after `pip install --target`.
"""

import contextlib
from typing import Any

import kombu.connection
from celery import signals
from celery.app.backends import BACKEND_ALIASES
from kombu.transport import TRANSPORT_ALIASES

from . import _send_policy, _starts
from ._backend import Backend
from ._channel import Transport
from ._session import SCHEMES, Address

__all__ = ["Backend", "Transport"]

for _scheme in SCHEMES:
    TRANSPORT_ALIASES[_scheme] = f"{__name__}:Transport"
    BACKEND_ALIASES[_scheme] = f"{__name__}:Backend"

_send_policy.install()
_starts.install()


@signals.worker_init.connect  # type: ignore[misc]
def _on_worker_init(**_: object) -> None:
    Transport.is_in_worker = True
    # A new worker then learns from the others which tasks are revoked.
    with contextlib.suppress(AttributeError, ImportError):
        from celery.worker.consumer import Mingle

        Mingle.compatible_transports = {*Mingle.compatible_transports, Transport.driver_type}


_parse_url = kombu.connection.parse_url


def _check_and_parse_url(url: str) -> Any:
    if url.partition("://")[0] in SCHEMES:
        Address.parse([url], {})
    return _parse_url(url)


# kombu parses a URL before the transport sees it, and its error for `laneway://:TOKEN` quotes the token.
kombu.connection.parse_url = _check_and_parse_url
