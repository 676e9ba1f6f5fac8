"""The setting `LANEWAY`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

_DEFAULTS = {
    "URL": None,
    "TOKEN": None,
    "CA_FILE": None,
    "TIMEOUT": 10,
    "DELIVERY_TIMEOUT": 60,
    "QUEUE": "jobs",
    "DATABASE": "default",
    "ISOLATE_ASYNC_JOBS": None,
}


def with_defaults(name: str, given: object, defaults: Mapping[str, Any]) -> dict[str, Any]:
    if not isinstance(given, Mapping):
        raise ImproperlyConfigured(f"{name} must be a dict")
    for key in given.keys() - defaults.keys():
        raise ImproperlyConfigured(f"{name} has the unknown key {key!r}; it takes {', '.join(defaults)}")
    return {**defaults, **given}


def read() -> dict[str, Any]:
    values = with_defaults("LANEWAY", getattr(settings, "LANEWAY", {}), _DEFAULTS)
    if values["DATABASE"] not in {"default", *settings.DATABASES}:
        raise ImproperlyConfigured(
            f"LANEWAY names the database {values['DATABASE']!r}, which DATABASES lacks"
        )
    return values
