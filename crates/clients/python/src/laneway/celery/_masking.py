"""Keeps tokens out of `celery report`, `inspect conf` and `inspect stats`, as Celery does from 5.7 on."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import celery.app.utils
import kombu.utils.url
from celery import signals

from ._urls import is_laneway

_sanitize_url = kombu.utils.url.sanitize_url
_filter_hidden_settings = celery.app.utils.filter_hidden_settings


def install() -> None:
    kombu.utils.url.sanitize_url = _sanitize_each
    celery.app.utils.filter_hidden_settings = _filter_settings
    signals.worker_init.connect(_mask_stats)


def _sanitize_each(url: str, mask: str = "**") -> str:
    """kombu would take the later URLs of a list, with their tokens, for the first one's port or path."""
    urls = url.split(";") if is_laneway(url) else [url]
    return ";".join(_sanitize_url(each.strip(), mask) for each in urls if each.strip())


def _masked(value: Any) -> Any:
    if isinstance(value, str) and is_laneway(value.strip()):
        try:
            return _sanitize_each(value.strip(), "*" * 8)
        except ValueError:
            return "*" * 8
    if type(value) is dict:
        return {name: _masked(each) for name, each in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_masked, value))
    return value


def _filter_settings(conf: Mapping[str, Any]) -> Any:
    return _masked(_filter_hidden_settings(conf))


def _mask_stats(sender: Any, **_: object) -> None:
    stats = sender.stats
    sender.stats = lambda: _masked(stats())
