"""Importing this module lets Celery use `laneway://` and `laneways://` URLs as its broker and backend."""

from celery.app.backends import BACKEND_ALIASES
from celery.worker.consumer.mingle import Mingle
from kombu.transport import TRANSPORT_ALIASES

from ._backend import Backend
from ._channel import Transport

__all__ = ["Backend", "Transport"]

for _scheme in ("laneway", "laneways"):
    TRANSPORT_ALIASES[_scheme] = f"{__name__}:Transport"
    BACKEND_ALIASES[_scheme] = f"{__name__}:Backend"

# A new worker then learns from the others which tasks are revoked.
Mingle.compatible_transports = {*Mingle.compatible_transports, Transport.driver_type}
