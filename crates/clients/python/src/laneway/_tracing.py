"""W3C trace context, if OpenTelemetry is installed, and the scope that a handler runs in."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import TypeVar

from . import _sentry
from ._errors import Postpone, Sleep
from ._message import Message

T = TypeVar("T")

# The broker's limit for a message in a queue.
_ATTRIBUTES_MAX = 10

try:
    from opentelemetry import context as otel_context
    from opentelemetry import trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ImportError:
    _propagator = None
else:
    _propagator = TraceContextTextMapPropagator()


def traceparent() -> str | None:
    """The current span's context, if it is sampled. The broker ignores others."""
    if not _propagator or not trace.get_current_span().get_span_context().trace_flags.sampled:
        return None
    carrier: dict[str, str] = {}
    _propagator.inject(carrier)
    return carrier.get("traceparent")


def add_to(attributes: Mapping[str, T] | None) -> dict[str, T | str]:
    """A copy of a message's attributes, with `traceparent` if there is one and it fits."""
    copy: dict[str, T | str] = dict(attributes or {})
    if len(copy) < _ATTRIBUTES_MAX and (context := traceparent()):
        copy.setdefault("traceparent", context)
    return copy


@contextmanager
def suppressed() -> Iterator[None]:
    """Instrumented libraries make no spans in this block."""
    key = _propagator and getattr(otel_context, "_SUPPRESS_INSTRUMENTATION_KEY", None)
    token = otel_context.attach(otel_context.set_value(key, True)) if key else None
    try:
        yield
    finally:
        if token:
            otel_context.detach(token)


def processing(message: Message) -> AbstractContextManager[object]:
    return _span_in_scopes(message) if message._attempt.sentry_scopes else _span(message)


@contextmanager
def _span_in_scopes(message: Message) -> Iterator[None]:
    with _sentry.scopes_of(message), _span(message):
        yield


def _span(message: Message) -> AbstractContextManager[object]:
    """A span for a handler, if its message was sent in a trace."""
    if not _propagator or "traceparent" not in message.attributes:
        return nullcontext()
    span = trace.get_tracer("laneway").start_as_current_span(
        f"process {message.queue}",
        context=_propagator.extract(message.attributes),
        kind=trace.SpanKind.CONSUMER,
        attributes={
            "messaging.system": "laneway",
            "messaging.operation.name": "process",
            "messaging.destination.name": message.queue,
            "messaging.message.id": message.id,
        },
    )
    return _without_deferrals(span, message)


@contextmanager
def _without_deferrals(span: AbstractContextManager[object], message: Message) -> Iterator[None]:
    """Ends the span before it sees an exception that fails no attempt."""
    with ExitStack() as stack:
        stack.enter_context(span)
        try:
            yield
        except (Postpone, Sleep) as error:
            # Only a job can sleep.
            if isinstance(error, Postpone) or message._attempt.record:
                stack.close()
            raise
