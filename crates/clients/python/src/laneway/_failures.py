"""What a worker tells the broker of a handler's error, and what a dead letter keeps of it."""

from __future__ import annotations

import traceback
from dataclasses import dataclass
from types import FrameType, TracebackType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from . import _wire as wire

# The broker keeps no more.
_CLASS_CHARS_MAX = 256
_STACK_CHARS_MAX = 4_000

# The packages that call a handler.
_RUNNERS = ("laneway.", "asyncio.", "asgiref.", "concurrent.futures.", "contextlib.", "django.tasks.")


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


def format_error(error: BaseException) -> str:
    """The traceback, without the frames that only lead to the application's code."""
    entries, entry = [], error.__traceback__
    while entry:
        entries.append(entry)
        entry = entry.tb_next
    last = max((at for at, each in enumerate(entries) if not _is_runner(each.tb_frame)), default=-1)
    # What the application's last frame has called stays, even if that is this library.
    kept = entries[last] if entries else None
    for each in reversed(entries[:last]):
        if not _is_runner(each.tb_frame):
            kept = TracebackType(kept, each.tb_frame, each.tb_lasti, each.tb_lineno)
    return "".join(traceback.format_exception(type(error), error, kept))


def _is_runner(frame: FrameType) -> bool:
    return f"{frame.f_globals.get('__name__')}.".startswith(_RUNNERS)


def _stack(error: BaseException) -> str | None:
    if error.__traceback__ is None:
        return None
    try:
        stack = format_error(error).rstrip()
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
