"""A memo's value as JSON, and as the type that its function is declared to return."""

from __future__ import annotations

import functools
import inspect
import operator
from collections.abc import Awaitable, Callable
from contextlib import suppress
from types import UnionType
from typing import Any, Union, get_args, get_origin

from .._errors import DeadLetter
from . import arguments, changes
from .validation import Mismatch


def encode(key: str, value: object) -> bytes:
    try:
        return arguments._encode_value("value", value, arguments._RESULT_BYTES_MAX)
    except Exception as error:
        # The text of any other error may quote the value.
        why = error if isinstance(error, DeadLetter) else f"its encoder raised {type(error).__name__}"
        raise DeadLetter(f"cannot store the memo {key!r}: {why}; return plain JSON of up to 1 MiB") from None


def decode(function: Callable[..., object], value: object) -> Any:
    """A value that does not fit stays plain JSON, because an error would fail every run of the job."""
    while isinstance(function, functools.partial):
        function = function.func
    reason = ""
    for kind in _return_types(function):
        try:
            converted = arguments._convert(value, kind)
            _restore_keys(value, converted)
            return converted
        except Exception as error:
            is_described = isinstance(error, Mismatch)
            reason = reason or (str(error) if is_described else f"A validator raised {type(error).__name__}")
    if reason:
        name = getattr(function, "__name__", type(function).__name__)
        arguments._warn_once(f"the result of {name!r} does not fit its annotation, so it is JSON: {reason}")
    return value


def describe_loss(key: str, returned: object, decoded: object) -> str | None:
    try:
        change = changes.compare("the value", returned, decoded, keeps_classes=True)
    except ValueError as error:
        change = str(error)
    except Exception as error:
        change = f"comparing it raised {type(error).__name__}"
    cure = "annotate its function with the exact type, or return plain JSON"
    return change and f"the memo {key!r} would not arrive whole: {change}; {cure}"


def _restore_keys(value: object, converted: object) -> None:
    """A `TypedDict` often names only some keys of an API's response, and msgspec drops the others."""
    if converted is value:
        return
    if isinstance(value, dict) and isinstance(converted, dict):
        # The keys of a dict that has lost none may have got another type.
        if len(converted) < len(value):
            converted.update(value | converted)
        elif converted.keys() != value.keys():
            value = dict(zip(converted, value.values(), strict=True))
        for key, each in value.items():
            _restore_keys(each, converted[key])
    elif isinstance(value, list) and isinstance(converted, (list, tuple)):
        for pair in zip(value, converted, strict=False):
            _restore_keys(*pair)


def _return_types(function: Callable[..., object]) -> list[Any]:
    """The annotation, or the members of a union that JSON cannot tell apart, as the SDKs of models have."""
    try:
        annotation = function if inspect.isclass(function) else inspect.signature(function).return_annotation
        kind = _awaited(arguments._evaluate(function, annotation))
    except Exception:
        return []
    with suppress(TypeError):
        return [arguments._checked(kind)]
    return list(get_args(kind)) if get_origin(kind) in (Union, UnionType) else []


def _awaited(kind: Any) -> Any:
    origin, parts = get_origin(kind) or kind, get_args(kind)
    if origin in (Union, UnionType):
        return functools.reduce(operator.or_, map(_awaited, parts))
    if inspect.isclass(origin) and issubclass(origin, Awaitable):
        return parts[-1] if parts else Any
    return kind
