"""The client that the setting `LANEWAY` describes."""

from __future__ import annotations

import threading

from django.core.exceptions import ImproperlyConfigured

from .._sync import Client
from . import _settings

_client: Client | None = None
_lock = threading.Lock()


def client() -> Client:
    global _client
    with _lock:
        if not _client:
            values = _settings.read()
            try:
                _client = Client(
                    values["URL"],
                    token=values["TOKEN"],
                    ca_file=values["CA_FILE"],
                    timeout=values["TIMEOUT"],
                    delivery_timeout=values["DELIVERY_TIMEOUT"],
                )
            except (OSError, TypeError, ValueError) as error:
                raise ImproperlyConfigured(f"LANEWAY: {error}") from None
        return _client
