"""Checks the signature of a webhook request."""

from __future__ import annotations

import hmac
import re
import time
from datetime import timedelta

from . import _durations
from ._errors import SignatureError

_HEADER = re.compile("t=([0-9]{1,12}),v1=([0-9a-f]{64})")


def verify_webhook(
    secret: str | bytes, header: str | None, body: bytes, tolerance: float | timedelta = 300
) -> None:
    """Raises `SignatureError` unless `header` is the `Laneway-Signature` of `body`, the request's raw bytes.

    `tolerance` is how many seconds the signature's time may differ from this machine's, which limits replays.
    """
    if not secret:
        raise ValueError("the secret must not be empty")
    parts = _HEADER.fullmatch((header or "").strip())
    if not parts:
        raise SignatureError("the Laneway-Signature header is missing or malformed", "invalid_signature")
    key = secret.encode() if isinstance(secret, str) else secret
    expected = hmac.new(key, f"{parts[1]}.".encode() + body, "sha256").hexdigest()
    if not hmac.compare_digest(expected, parts[2]):
        raise SignatureError("the signature does not match", "invalid_signature")
    if not abs(time.time() - int(parts[1])) <= _durations.seconds(tolerance):
        raise SignatureError("the signature's time is outside the tolerance", "invalid_signature")
