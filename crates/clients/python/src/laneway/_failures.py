"""What a worker tells the broker of a handler's error, and what a dead letter keeps of it."""

from __future__ import annotations

import traceback
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from . import _wire as wire

# The broker keeps no more.
_CLASS_CHARS_MAX = 256
_STACK_CHARS_MAX = 4_000


@dataclass(frozen=True, slots=True)
class Failure:
    """One failed attempt of a message."""

    at: str
    """RFC 3339."""
    attempt: int
    error: str
    """The first 256 bytes."""
    expired: bool
    """The lease expired before the worker reported anything."""
    error_class: str | None
    stack: str | None
    """Only a message's latest stack trace is kept."""


@dataclass(frozen=True, slots=True)
class ErrorDetails:
    error_class: str
    stack: str | None


def from_wire(failure: wire.Failure) -> Failure:
    return Failure(
        at=failure["at"],
        attempt=failure["attempt"],
        error=failure["error"],
        expired=failure["expired"],
        error_class=failure.get("errorClass"),
        stack=failure.get("stack"),
    )


def details_of(error: BaseException) -> ErrorDetails:
    kind = type(error)
    module = "" if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}."
    return ErrorDetails(_encodable(module + kind.__qualname__)[-_CLASS_CHARS_MAX:], _stack(error))


def _stack(error: BaseException) -> str | None:
    if error.__traceback__ is None:
        return None
    try:
        stack = "".join(traceback.format_exception(error)).rstrip()
    except Exception:
        # The error's own code runs here, and the failure must be reported all the same.
        return None
    if len(stack) > _STACK_CHARS_MAX:
        half = _STACK_CHARS_MAX // 2
        stack = f"{stack[:half]}\n...\n{stack[-half:]}"
    return _encodable(stack)


def _encodable(text: str) -> str:
    """Replaces lone surrogates, which UTF-8 cannot hold."""
    return text.encode(errors="replace").decode()
