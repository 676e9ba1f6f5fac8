"""Says why a value does not fit its type, without quoting the value.

A job's error is stored in clear, even if its arguments are encrypted. msgspec, pydantic and validators quote
values and keys, so only the parts of their errors that come from the declared type are kept.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Mapping
from typing import Any

from . import aliases

# msgspec writes `[...]` for the keys of a dict.
_PATH = re.compile(r" - at (`key` in )?`\$[^`]*`$")
_WHOLE_REASONS = ("Expected ", "Object missing required field")
_REASON_WITHOUT_VALUE = re.compile("Invalid enum value|Object contains unknown field|Number out of range")
# What pydantic may put into a message that comes from the model.
_DECLARED_CONTEXT = {
    *("gt", "ge", "lt", "le", "multiple_of", "max_digits", "decimal_places", "whole_digits"),
    *("min_length", "max_length", "actual_length", "field_type", "pattern"),
    *("expected", "class_name", "discriminator"),
}
_ERRORS_MAX = 5


class Mismatch(ValueError):
    """Its text quotes no value."""


def describe(error: Exception, kind: Any) -> str:
    """`error` is msgspec's, from converting a value to `kind`."""
    text, cause = str(error), error.__cause__
    path = found[0] if (found := _PATH.search(text.removeprefix(str(cause or "")))) else ""
    if isinstance(cause, Mismatch) or (cause is None and text.startswith(_WHOLE_REASONS)):
        return text
    if cause is not None:
        reason = f"A validator raised {type(cause).__name__}"
    else:
        reason = found[0] if (found := _REASON_WITHOUT_VALUE.match(text)) else "Invalid value"
    return f"{reason} for `{inspect.formatannotation(kind)}`{path}"


def describe_model(errors: list[Mapping[str, Any]], model: Any) -> str:
    """`errors` are pydantic's."""
    names = aliases.field_names(model)
    problems = [
        f"{model.__name__}{''.join(_step(part, names) for part in each['loc'])}: {_reason(each)}"
        for each in errors[:_ERRORS_MAX]
    ]
    if len(errors) > _ERRORS_MAX:
        problems.append(f"and {len(errors) - _ERRORS_MAX} more")
    return "; ".join(problems)


def _step(part: str | int, names: set[str]) -> str:
    if isinstance(part, int):
        return f"[{part}]"
    return f".{part}" if part in names else "[...]"


def _reason(error: Mapping[str, Any]) -> str:
    # Only pydantic's own errors have a URL.
    is_declared = "url" in error and error.get("ctx", {}).keys() <= _DECLARED_CONTEXT
    return str(error["msg"] if is_declared else error["type"])
