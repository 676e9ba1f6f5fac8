"""Checks that the cluster is recent enough for this library."""

from __future__ import annotations

import json

from ._errors import LanewayError, UnavailableError
from ._transport import Transport

# The feature level of the previous release.
_LEVEL_MIN = 9


async def check_level(transport: Transport) -> None:
    """Makes one attempt. It passes if no level is reported, because a proxy may hide or replace the route."""
    try:
        # A node with a partition down responds with 503, and may still serve the worker's queue.
        text = await transport.request("GET", "/health", is_text=True, also_ok=503, is_optional=True)
        health = dict(json.loads(text))
    except LanewayError as error:
        if not error.status:
            raise
        return
    except (TypeError, ValueError):
        return
    level = health.get("featureLevel")
    if isinstance(level, int) and level < _LEVEL_MIN:
        message = (
            f"the cluster is at feature level {level}, and this library needs level {_LEVEL_MIN}: upgrade "
            f'the brokers to 0.{_LEVEL_MIN} or later, then run "laneway ctl cluster finalize"'
        )
        if health.get("status") == "settling":
            # The node may not have read the cluster's level yet.
            raise UnavailableError(message, "feature_level_too_low", retryable=True)
        raise LanewayError(message, "feature_level_too_low")
