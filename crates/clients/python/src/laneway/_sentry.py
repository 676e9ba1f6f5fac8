"""A Sentry scope for each delivery, if the application has imported Sentry's SDK 2 or later."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from ._message import Message


def fork_scopes(message: Message) -> None:
    """The handler inherits what the worker's modules have set, except for their breadcrumbs."""
    if hasattr(sdk := sys.modules.get("sentry_sdk.scope"), "use_isolation_scope") and sdk:
        message._attempt.sentry_scopes = (
            sdk.Scope.get_isolation_scope().fork(),
            sdk.Scope.get_current_scope().fork(),
        )
        for scope in message._attempt.sentry_scopes:
            scope.clear_breadcrumbs()


@contextmanager
def scopes_of(message: Message) -> Iterator[None]:
    """Wraps the handler, and later the logging of its failure, which happens in another thread or task."""
    if not message._attempt.sentry_scopes:
        yield
        return
    sdk = sys.modules["sentry_sdk.scope"]
    isolation, current = message._attempt.sentry_scopes
    with sdk.use_isolation_scope(isolation), sdk.use_scope(current):
        yield
