"""Encoding and decoding of bodies."""

import dataclasses
import functools
import json
import logging
import re
from datetime import date, time
from enum import Enum
from typing import Any
from uuid import UUID

_log = logging.getLogger("laneway")

_SECRET_MASK = "*" * 10
# What `json` makes of a key that is not text.
_CONVERTED_KEY = re.compile(r'"(?:-?\d[\d.e+-]*|true|false|null)":')


def _has_secret(value: object) -> bool:
    if isinstance(value, (dict, list, tuple, set, frozenset)):
        return any(map(_has_secret, value.values() if isinstance(value, dict) else value))
    return hasattr(value, "get_secret_value")


def plain(value: Any) -> object:
    """The JSON form of a value that `json` does not know."""
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    # A pydantic model, in the form that it declares for its readers.
    if hasattr(type(value), "model_dump"):
        return _dump_model(value)
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


def _dump_model(model: Any) -> object:
    name = type(model).__name__
    try:
        # pydantic's warnings quote the value, and can reach a job's log.
        dumped = model.model_dump(mode="json", by_alias=True, warnings=False)
    except ValueError as error:
        if error.__cause__ is None:
            raise
        # So may the text of a serializer's error, which pydantic repeats.
        raise ValueError(f"a serializer of {name} raised {type(error.__cause__).__name__}") from None
    # pydantic writes asterisks for a secret, and the reader would take them for its value.
    if _SECRET_MASK in repr(dumped) and _has_secret(model.model_dump(warnings=False)):
        raise ValueError(f"{name} has a secret field, which would arrive as asterisks")
    return dumped


# Rejects NaN and infinity, which JSON lacks.
_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=plain).encode


def dumps(value: object) -> str:
    text = _encode(value)
    # Visiting every key is slow, so it happens only if one may have been converted.
    if _CONVERTED_KEY.search(text):
        _check_keys(value)
    return text


def _check_keys(value: object) -> None:
    unvisited = [value]
    while unvisited:
        part = unvisited.pop()
        if isinstance(part, dict):
            unvisited += part.values()
            if converted := [key for key in part if not isinstance(key, str)]:
                if len(json.loads(_encode(dict.fromkeys(part)))) < len(part):
                    raise ValueError("a dict has two keys with the same text, of which only one would arrive")
                _warn_of_key_once(type(converted[0]).__name__)
        elif isinstance(part, (list, tuple)):
            unvisited += part
        elif not isinstance(part, (str, int, float, type(None))):
            unvisited.append(plain(part))


@functools.lru_cache
def _warn_of_key_once(kind: str) -> None:
    _log.warning("JSON has only text keys, so a dict's keys of type %s arrive as str", kind)


_TOKEN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*":?|[][{},]')
# The response, its list of messages, and the message.
_MESSAGE_DEPTH = 3


def encode(value: object) -> bytes:
    return dumps(value).encode()


def given(**fields: object) -> dict[str, object]:
    """The fields that are not `None`."""
    return {name: value for name, value in fields.items() if value is not None}


def decode(body: bytes) -> Any:
    """Raises `ValueError` unless the body is JSON."""
    try:
        return json.loads(body)
    except (RecursionError, ValueError):
        # A lane's payload may be nested more deeply, or have a longer integer, than Python reads. That must
        # fail this message in its handler, and not the whole pop.
        try:
            return json.loads(_quote_payloads(body.decode()))
        except RecursionError:
            raise ValueError("the body is nested too deeply") from None


def _quote_payloads(text: str) -> str:
    """Replaces each message's `"data":…` with `"body":"…"`."""
    parts: list[str] = []
    depth = copied = 0
    key: re.Match[str] | None = None
    for token in _TOKEN.finditer(text):
        found = token.group()
        if depth == _MESSAGE_DEPTH:
            if found == '"data":':
                key = token
            elif key and found in (",", "}"):
                parts += [text[copied : key.start()], '"body":', dumps(text[key.end() : token.start()])]
                copied, key = token.start(), None
        depth += (found in ("[", "{")) - (found in ("]", "}"))
    return "".join([*parts, text[copied:]])
