"""Compares a value with what its reader will get.

Its texts go to logs and errors, so they name declared fields, and quote neither values nor the keys of dicts.
"""

from __future__ import annotations

import dataclasses
import functools
import json
import marshal
from collections import OrderedDict, defaultdict, deque
from collections.abc import Hashable, Iterator, Mapping
from datetime import date, time
from decimal import Decimal
from enum import Enum
from typing import Any, cast

_JSON = (type(None), bool, int, float, str)
_BYTES = (bytes, bytearray, memoryview)
_SEQUENCES = (list, tuple, deque)
_SETS = (set, frozenset)
_CONTAINERS = (dict, list, tuple, defaultdict, OrderedDict)
# For a part whose counterpart is not known, such as a member of a dict that has become a model.
_UNKNOWN: Any = object()

# Where a part is, what was sent, and what arrives.
_Pair = tuple[str, Any, Any]


class _Changed(ValueError):
    def __init__(self, where: str) -> None:
        super().__init__(f"{where} would arrive as another value")


def compare(name: str, sent: object, arrived: object, keeps_classes: bool = False) -> str | None:
    """Raises `ValueError` if a part arrives as another value.

    Otherwise it describes a part, if any, that takes the reader's type, that this type has no place for, or
    that a class's own code changes. Programs rely on these, as on a `UUID` that arrives as its text.
    If it `keeps_classes`, an enum or a container's subclass must not arrive as an equal plain value either.
    """
    remarks: list[str] = []
    pending: list[tuple[_Pair, bool, bool]] = [((name, sent, arrived), False, False)]
    while pending:
        (where, sent, arrived), may_change, is_in_model = pending.pop()
        if _is_unchanged(sent, arrived) and (not keeps_classes or _is_builtin(sent)):
            continue
        if keeps_classes and _loses_class(sent, arrived):
            return _retyped(where, sent, arrived)
        is_in_model = is_in_model or _is_model(arrived)
        may_change = may_change or _has_own_code(cast(Hashable, type(arrived)))
        try:
            pending += [(part, may_change, is_in_model) for part in _parts(where, sent, arrived, remarks)]
        except _Changed:
            if not may_change and not (is_in_model and _is_normalized(sent, arrived)):
                raise
            remarks.append(f"{where} is changed by a validator or serializer")
    return remarks[0] if remarks else None


def _is_unchanged(sent: object, arrived: object) -> bool:
    """Spares nearly every value the slow walk through its parts."""
    try:
        return type(sent) is type(arrived) and (sent == arrived) is True
    except Exception:
        # Such as an array or a signalling NaN.
        return False


def _is_builtin(value: Any) -> bool:
    """`marshal` is quick, and refuses a subclass at any depth."""
    try:
        return bool(marshal.dumps(value))
    except ValueError:
        return False


def _loses_class(sent: object, arrived: object) -> bool:
    is_special = isinstance(sent, (Enum, dict, list, tuple)) and type(sent) not in _CONTAINERS
    return is_special and arrived is not _UNKNOWN and type(arrived) is not type(sent)


def _is_normalized(sent: object, arrived: object) -> bool:
    """pydantic does not validate a default, an assignment or `model_copy`, so the reader is the first to."""
    if isinstance(sent, str) and isinstance(arrived, str):
        return arrived.strip() in (each.strip() for each in (sent, sent.lower(), sent.upper()))
    return arrived is not None and type(sent) is not type(arrived)


@functools.lru_cache
def _has_own_code(kind: Hashable) -> bool:
    schema = repr(getattr(kind, "__pydantic_core_schema__", ""))
    marks = ("'type': 'function-", "'post_init': '", "'custom_init': True")
    has_hook = hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")
    return has_hook or any(mark in schema for mark in marks)


def _parts(where: str, sent: Any, arrived: Any, remarks: list[str]) -> Iterator[_Pair]:
    """Compares one level, and yields the next."""
    if isinstance(sent, _BYTES) or isinstance(arrived, _BYTES):
        # They travel as base64, which only a reader that expects bytes decodes.
        if sent != arrived:
            remarks.append(f"{where} is not the same after the conversion between bytes and base64 text")
    elif type(sent) in _JSON:
        # The reader's annotation may ask for a richer type, such as a `date` for its text.
        if type(sent) is int and type(arrived) is float and sent != arrived:
            remarks.append(f"{where} is rounded to a float")
        # JSON joins the halves of a surrogate pair.
        elif type(arrived) in _JSON and sent != arrived and json.loads(json.dumps(sent)) != arrived:
            raise _Changed(where)
    elif isinstance(sent, Mapping):
        yield from _members(where, sent, arrived, remarks)
    elif isinstance(sent, _SEQUENCES + _SETS):
        yield from _items(where, sent, arrived, remarks)
    elif (fields := _fields(sent)) is not None:
        yield from _attributes(where, sent, fields, arrived, remarks)
    elif arrived is not _UNKNOWN and not _is_equal(sent, arrived):
        if isinstance(sent, type(arrived)) or isinstance(arrived, type(sent)):
            raise _Changed(where)
        remarks.append(_retyped(where, sent, arrived))


def _members(where: str, sent: Mapping[Any, Any], arrived: Any, remarks: list[str]) -> Iterator[_Pair]:
    member, unread = f"{where}[...]", f"{where} has a key that {type(arrived).__name__} does not read"
    if _is_model(arrived):
        if len(arrived.model_fields_set) < len(sent) and "root" not in arrived.model_fields_set:
            remarks.append(unread)
        # A model reads its aliases and converts its fields as it sees fit.
        yield from ((member, value, _UNKNOWN) for value in sent.values())
    elif not isinstance(arrived, Mapping):
        if fields := _fields(arrived) or {}:
            tag = getattr(getattr(arrived, "__struct_config__", None), "tag_field", None)
            if sent.keys() - {tag, *getattr(arrived, "__struct_encode_fields__", fields)}:
                remarks.append(unread)
        for key, value in sent.items():
            yield (f"{where}.{key}", value, fields[key]) if key in fields else (member, value, _UNKNOWN)
    elif len(sent) == len(arrived) and sent.keys() != arrived.keys():
        for (key, value), (new_key, new_value) in zip(sent.items(), arrived.items(), strict=True):
            if type(key) in _JSON and type(new_key) is str and key != new_key:
                remarks.append(_retyped(f"a key of {where}", key, new_key))
            elif type(key) is not str or type(new_key) not in (int, float):
                yield f"a key of {where}", key, new_key
            yield member, value, new_value
    else:
        for key, value in sent.items():
            if key in arrived:
                yield member, value, arrived[key]
            elif isinstance(key, str):
                remarks.append(f"{where} has a key that is dropped")
            else:
                raise ValueError(f"{where} has two keys with the same text")


def _items(where: str, sent: Any, arrived: Any, remarks: list[str]) -> Iterator[_Pair]:
    if isinstance(sent, _SETS) and sent == arrived:
        return
    if isinstance(arrived, _SEQUENCES + _SETS) and len(arrived) < len(sent):
        remarks.append(f"{where} loses {len(sent) - len(arrived)} of its items")
    elif isinstance(sent, _SETS) and arrived is not _UNKNOWN:
        remarks.append(f"{where} arrives as a {type(arrived).__name__} that is not equal to it")
    if isinstance(arrived, _SEQUENCES) and len(arrived) == len(sent):
        yield from ((f"{where}[{at}]", *pair) for at, pair in enumerate(zip(sent, arrived, strict=True)))
    elif isinstance(arrived, _SETS):
        # Only text can stand for bytes.
        if any(isinstance(each, _BYTES) for each in arrived) and any(isinstance(each, str) for each in sent):
            remarks.append(f"{where} has text that arrives as bytes")
        unmatched = (each for each in sent if not isinstance(each, bytes) or each not in arrived)
        yield from ((f"an item of {where}", each, _UNKNOWN) for each in unmatched)
    else:
        yield from ((f"{where}[{at}]", each, _UNKNOWN) for at, each in enumerate(sent))


def _attributes(
    where: str, sent: object, fields: Mapping[str, Any], arrived: Any, remarks: list[str]
) -> Iterator[_Pair]:
    if type(arrived) is not type(sent) and arrived is not _UNKNOWN:
        remarks.append(_retyped(where, sent, arrived))
    if _is_model(sent) and not (_is_model(arrived) and isinstance(sent, type(arrived))):
        # Its JSON has the form that the model declares, which need not match its fields.
        return
    others = arrived if isinstance(arrived, Mapping) else _fields(arrived) or {}
    declared = type(sent).model_fields if _is_model(sent) else {}  # type: ignore[attr-defined]
    for name, value in fields.items():
        if getattr(declared.get(name), "exclude", False):
            if not _is_equal(value, others.get(name)):
                remarks.append(f"{where}.{name} is excluded, and so is dropped")
        elif name in others or not _is_model(sent):
            is_extra = _is_model(sent) and name not in declared
            yield f"{where}[...]" if is_extra else f"{where}.{name}", value, others.get(name, _UNKNOWN)


def _fields(value: Any) -> dict[str, Any] | None:
    """Those of a dataclass, or of a class of pydantic, msgspec or attrs."""
    kind = type(value)
    if _is_model(value):
        return {name: getattr(value, name, None) for name in kind.model_fields} | (value.model_extra or {})
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
    elif hasattr(kind, "__struct_fields__"):
        names = kind.__struct_fields__
    elif hasattr(kind, "__attrs_attrs__"):
        names = [field.name for field in kind.__attrs_attrs__]
    else:
        return None
    return {name: getattr(value, name, None) for name in names}


def _is_model(value: object) -> bool:
    return hasattr(type(value), "model_fields")


def _is_equal(sent: Any, arrived: Any) -> bool:
    # A local time that occurs twice equals no time of another zone, and NaN equals nothing.
    if isinstance(sent, (date, time)) and isinstance(arrived, (date, time)):
        return sent == arrived or sent.isoformat() == arrived.isoformat()
    if isinstance(sent, Decimal) and isinstance(arrived, Decimal) and str(sent) == str(arrived):
        return True
    if type(sent) is type(arrived) and sent.__class__.__eq__ is object.__eq__:
        return True
    try:
        return bool(sent == arrived)
    except (TypeError, ValueError):
        # Such as an array, which compares its items.
        return type(sent) is type(arrived)


def _retyped(where: str, sent: object, arrived: object) -> str:
    return f"{where} is sent as {type(sent).__name__}, and arrives as {type(arrived).__name__}"
