"""Encoding and decoding of bodies."""

import json
import re
from typing import Any

# Rejects NaN and infinity, which JSON lacks.
dumps = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode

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
