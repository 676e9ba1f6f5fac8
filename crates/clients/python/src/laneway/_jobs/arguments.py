"""A job's arguments and result as JSON, checked against its function's annotations."""

from __future__ import annotations

import functools
import inspect
import json
import logging
from collections.abc import Callable, Mapping
from functools import cached_property
from inspect import Parameter
from types import SimpleNamespace
from typing import Any, cast, get_type_hints

import msgspec

from .. import _json
from .._errors import DeadLetter
from . import aliases, changes, validation
from .validation import Mismatch

_log = logging.getLogger("laneway")

# The broker's limits.
_RESULT_BYTES_MAX = 1 << 20
_PROGRESS_BYTES_MAX = 4 << 10
_OUTPUT_BYTES_MAX = 256 << 10

_BINARY = (bytes, bytearray, memoryview)


def _plain(value: object) -> object:
    try:
        return _json.plain(value)
    except TypeError:
        # Such as a set, a `Decimal` or a `timedelta`.
        return msgspec.to_builtins(value, enc_hook=_json.plain)


_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_plain).encode


def _dumps(value: object) -> str:
    try:
        return _encode(value)
    except TypeError:
        # `json` has no hook for keys, such as dates, UUIDs and enums.
        return _encode(msgspec.to_builtins(value, enc_hook=_json.plain, str_keys=True))


def _custom(kind: Any, value: object) -> object:
    """Builds the types that msgspec does not know."""
    if kind is object:
        return value
    if not hasattr(kind, "model_validate_json"):
        raise Mismatch(f"{kind!r} cannot be read from JSON")
    try:
        return kind.model_validate_json(_dumps(aliases.readable(kind, value)))
    except ValueError as error:
        if not hasattr(error, "errors"):
            raise
        raise Mismatch(validation.describe_model(error.errors(), kind)) from None


def _convert(value: object, kind: Any) -> Any:
    try:
        return value if kind is Any else msgspec.convert(value, kind, dec_hook=_custom, str_keys=True)
    except msgspec.ValidationError as error:
        raise Mismatch(validation.describe(error, kind)) from None


def _arrives_as_it_is(value: object, kind: object) -> bool:
    """Spares the commonest arguments a round trip through JSON."""
    is_simple = value.isascii() if type(value) is str else type(value) is int and value.bit_length() < 64
    return is_simple and (kind is type(value) or kind is Any)


def _reject_bytes_for_text(name: str, value: object, kind: Any) -> None:
    """In JSON, bytes are base64 and so pass for a `str`."""
    try:
        kept = msgspec.to_builtins(value, enc_hook=_json.plain, builtin_types=_BINARY, str_keys=True)
    except TypeError:
        return
    try:
        _convert(kept, kind)
    except Mismatch as error:
        raise ValueError(f"{name!r}: {error}") from None


def encode_progress(value: object) -> bytes:
    text = _encode_value("progress", value, _PROGRESS_BYTES_MAX)
    if change := _describe_change("the progress", value, json.loads(text)):
        _warn_once(change)
    return text


def encode_output(value: object) -> bytes:
    text = _encode_value("emitted value", value, _OUTPUT_BYTES_MAX)
    if type(value) is not str and (change := _describe_change("the output", value, json.loads(text))):
        _warn_once(change)
    return text


def _resolve(function: Callable[..., object], annotation: object) -> Any:
    return _checked(_evaluate(function, annotation))


def _evaluate(function: Callable[..., object], annotation: object) -> Any:
    if annotation is Parameter.empty:
        return Any
    holder = SimpleNamespace(__annotations__={"value": annotation})
    names = getattr(inspect.unwrap(function), "__globals__", {})
    return get_type_hints(holder, names, include_extras=True)["value"]


def _checked(kind: Any) -> Any:
    # Raises `TypeError` for a type that JSON cannot tell apart, such as a union of two dataclasses.
    msgspec.json.Decoder(kind)
    return kind


def check_storable(result: object) -> None:
    """Raises `DeadLetter` if the broker cannot store the result."""
    _encode_value("result", result, _RESULT_BYTES_MAX)


@functools.lru_cache
def _warn_once(text: str) -> None:
    _log.warning("%s", text)


def _describe_change(what: str, sent: object, arrived: object) -> str | None:
    """For a result or progress. The handler has done its work by then, so a change must not fail the job."""
    try:
        return changes.compare(what, sent, arrived)
    except ValueError as error:
        return str(error)


def _encode_value(what: str, value: object, bytes_max: int) -> bytes:
    """Raises `DeadLetter` for a result or progress that the broker cannot store: a retry would not help."""
    try:
        # A chunk of text may end within a surrogate pair, and JSON has the same escape for one half.
        text = _dumps(value).encode(errors="backslashreplace")
    except (TypeError, ValueError, RecursionError) as error:
        raise DeadLetter(f"the {what} is not JSON: {error}") from None
    if len(text) > bytes_max:
        raise DeadLetter(f"payload_too_large: the {what} has {len(text)} bytes, and the limit is {bytes_max}")
    return text


class Signature:
    """The parameters of a job's function after the first, which gets the `Job`."""

    def __init__(self, name: str, function: Callable[..., object], takes_job: bool = True) -> None:
        self._name, self._function = name, function
        # The parameters, and `return`, whose change was logged.
        self._reported: set[str] = set()
        signature = inspect.signature(function)
        parameters = list(signature.parameters.values())
        if takes_job and (not parameters or parameters[0].kind > Parameter.POSITIONAL_OR_KEYWORD):
            raise TypeError(f"the job {name!r} needs a first parameter for its Job")
        self._first = parameters.pop(0).name if takes_job else ""
        self._parameters = {each.name: each for each in parameters}
        for each in self._parameters.values():
            if each.kind in (Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL):
                raise TypeError(f"the job {name!r} gets its arguments by name, which {each.name!r} forbids")
        self._signature = signature.replace(parameters=list(self._parameters.values()))
        others = (each.name for each in self._parameters.values() if each.kind is Parameter.VAR_KEYWORD)
        self._others = next(others, "")
        self._positional = [each.name for each in parameters if each.kind is Parameter.POSITIONAL_OR_KEYWORD]
        self.required = [
            each.name
            for each in self._parameters.values()
            if each.default is Parameter.empty and each.name != self._others
        ]

    @cached_property
    def types(self) -> dict[str, Any]:
        """Resolved at first use, because an annotation may name a class that its module defines later."""
        types = {}
        for name, parameter in self._parameters.items():
            try:
                types[name] = _resolve(self._function, parameter.annotation)
            except (NameError, TypeError) as error:
                raise TypeError(f"cannot check {name!r} of the job {self._name!r}: {error}") from None
        return types

    @cached_property
    def _result_type(self) -> Any:
        try:
            return _resolve(self._function, self._signature.return_annotation)
        except (NameError, TypeError):
            # The job has already run, so its JSON value is of more use than an error.
            return Any

    def encode(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> dict[str, Any]:
        """The arguments as JSON values. Raises `TypeError` if a worker would reject or misread them."""
        try:
            given = self._bind(args, kwargs)
            if all(map(_arrives_as_it_is, given.values(), map(self.types.get, given))):
                return given
            values: dict[str, Any] = json.loads(_dumps(given).encode())
            for name, arrived in self._check(values).items():
                parameter = name if name in self.types else self._others
                if change := changes.compare(parameter, given[name], arrived):
                    _reject_bytes_for_text(parameter, given[name], self.types[parameter])
                    self._report_once(parameter, change)
        except (TypeError, ValueError) as error:
            lacks_job = self._first in kwargs or len(args) > len(self._parameters)
            hint = (
                f" (its first parameter, {self._first!r}, gets the Job)" if lacks_job and self._first else ""
            )
            raise TypeError(f"invalid arguments for the job {self._name!r}: {error}{hint}") from None
        return values

    def _bind(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> dict[str, object]:
        given = dict(zip(self._positional, args, strict=False), **kwargs)
        # `bind` is slow, and would change nothing if each parameter is given once and in order.
        if self._others or len(given) != len(args) + len(kwargs) or list(given) != list(self._parameters):
            given = dict(self._signature.bind(*args, **kwargs).arguments)
            given.update(cast(Any, given.pop(self._others, {})))
        return given

    def decode(self, body: str) -> dict[str, Any]:
        try:
            return self._check(json.loads(body))
        except (ValueError, RecursionError) as error:
            raise DeadLetter(f"invalid arguments: {error}") from None

    def _check(self, values: object) -> dict[str, Any]:
        if not isinstance(values, dict):
            raise ValueError("the body must be a JSON object")
        if missing := [name for name in self.required if name not in values]:
            raise ValueError(f"{missing[0]!r} is missing")
        checked = {}
        for name, value in values.items():
            parameter = name if name in self.types else self._others
            if not parameter:
                # The name comes from the body, and so may be data.
                raise ValueError(f"one is unknown; the job takes {list(self._parameters)}")
            try:
                checked[name] = _convert(value, self.types[parameter])
            except Mismatch as error:
                raise ValueError(f"{parameter!r}: {error}") from None
        return checked

    def encode_result(self, value: object) -> bytes:
        """Raises `DeadLetter` if the broker cannot store it."""
        text = _encode_value("result", value, _RESULT_BYTES_MAX)
        try:
            if type(value) in (bool, int, str) and self._result_type in (type(value), Any):
                return text
            arrived = self.result(json.loads(text))
        except Exception:
            # `result` raises the same for its caller. Other readers can still use the JSON value.
            arrived = json.loads(text)
        self._report_once("return", _describe_change("the result", value, arrived))
        return text

    def _report_once(self, parameter: str, change: str | None) -> None:
        if change and parameter not in self._reported:
            self._reported.add(parameter)
            _log.warning("in the job %r, %s", self._name, change)

    def result(self, value: object) -> Any:
        try:
            return _convert(value, self._result_type)
        except Mismatch as error:
            raise TypeError(f"the result of the job {self._name!r} has the wrong type: {error}") from None
