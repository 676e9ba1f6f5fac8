"""Lets Celery use `laneway://` and `laneways://` URLs as its broker and backend.

Celery loads this module when it meets such a URL. Import it yourself only if Python does not read the
package's `.pth` file, as after `pip install --target`.
"""

import contextlib

from celery import signals
from celery.app.backends import BACKEND_ALIASES
from kombu.transport import TRANSPORT_ALIASES

from . import _finished, _masking, _send_policy, _starts, _timeouts, _urls
from ._backend import Backend
from ._channel import Transport

__all__ = ["Backend", "Transport"]

for _scheme in _urls.SCHEMES:
    TRANSPORT_ALIASES[_scheme] = f"{__name__}:Transport"
    BACKEND_ALIASES[_scheme] = f"{__name__}:Backend"

_finished.install()
_masking.install()
_send_policy.install()
_starts.install()
_timeouts.install()
_urls.install()


@signals.worker_init.connect  # type: ignore[misc]
def _on_worker_init(**_: object) -> None:
    Transport.is_in_worker = True
    # A new worker then learns from the others which tasks are revoked.
    with contextlib.suppress(AttributeError, ImportError):
        from celery.worker.consumer import Mingle

        Mingle.compatible_transports = {*Mingle.compatible_transports, Transport.driver_type}
