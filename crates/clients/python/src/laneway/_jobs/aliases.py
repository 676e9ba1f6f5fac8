"""Lets a pydantic model read what it has written.

A model writes a field under its serialization alias and reads it under its validation alias. Where the two
differ, it would take the field for missing. The reader moves such fields, so that the JSON keeps the form
that workers in other languages know.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator, Mapping
from typing import Any

# One of pydantic's core schemas.
Schema = Mapping[str, Any]
Path = list[Any]

_MISSING: Any = object()


def readable(model: Any, value: object) -> object:
    """The JSON value of a model, with each field where the model looks for it."""
    if not _has_moved_fields(model):
        return value
    return _Reader().move(model.__pydantic_core_schema__, value, by_alias=True)


def field_names(model: Any) -> set[str]:
    """The names and aliases of its fields, at any depth."""
    return {
        step
        for schema in _schemas(model)
        if schema.get("type") in ("model-fields", "typed-dict", "dataclass-args")
        for name, field in _fields(schema).items()
        for path in [[name], *_paths(name, field, by_alias=True)]
        for step in path
    }


@functools.lru_cache(maxsize=1024)
def _has_moved_fields(model: Any) -> bool:
    return any(
        each.get("validation_alias") != each.get("serialization_alias")
        or each.get("validate_by_alias") is False
        for each in _schemas(model)
    )


def _schemas(model: Any) -> Iterator[Schema]:
    pending, seen = [getattr(model, "__pydantic_core_schema__", None)], set()
    while pending:
        if id(part := pending.pop()) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, Mapping):
            yield part
            pending += part.values()
        elif isinstance(part, (list, tuple)):
            pending += part


class _Reader:
    def __init__(self) -> None:
        self._definitions: dict[str, Schema] = {}

    def move(self, schema: Schema, value: Any, by_alias: bool) -> Any:
        if not isinstance(value, (dict, list)):
            return value
        schema, by_alias = self._unwrap(schema, by_alias)
        if "choices" in schema:
            choices = schema["choices"]
            if isinstance(choices, dict):
                choices = choices.values()
            # A choice may come with a label.
            members = [each[0] if isinstance(each, tuple) else each for each in choices]
            best = max(members, key=lambda member: self._fit(member, value))
            return self.move(best, value, by_alias)
        if isinstance(value, list):
            items = schema.get("items_schema") or {}
            # A tuple has a schema for each position, and the last may repeat.
            items = items if isinstance(items, list) else [items]
            last = len(items) - 1
            return [self.move(items[min(at, last)], each, by_alias) for at, each in enumerate(value)]
        if "fields" in schema:
            return self._move_fields(_fields(schema), value, by_alias)
        values = schema.get("values_schema") or {}
        return {key: self.move(values, each, by_alias) for key, each in value.items()}

    def _unwrap(self, schema: Schema, by_alias: bool) -> tuple[Schema, bool]:
        """Skips defaults, validators, references and the like."""
        while True:
            self._definitions.update({each["ref"]: each for each in schema.get("definitions", ())})
            if "config" in schema:
                by_alias = schema["config"].get("validate_by_alias", True)
            inner = self._definitions.get(schema.get("schema_ref", ""))
            inner = inner or schema.get("schema") or schema.get("json_schema") or schema.get("lax_schema")
            if not inner:
                return schema, by_alias
            schema = inner

    def _fit(self, schema: Schema, value: Any) -> tuple[int, int]:
        """How well a member of a union suits the value: by its known keys, and then by its missing ones."""
        schema, by_alias = self._unwrap(schema, True)
        if isinstance(value, list) or "fields" not in schema:
            return ("items_schema" if isinstance(value, list) else "values_schema") in schema, -len(value)
        known = 0
        for name, field in _fields(schema).items():
            paths = [[_written(name, field)], *_paths(name, field, by_alias)]
            if found := [each for path in paths if (each := _get(value, path)) is not _MISSING]:
                # A literal tells the members apart.
                if found[0] not in self._unwrap(field["schema"], True)[0].get("expected", found):
                    return -1, 0
                known += 1
        return known, known - len(schema["fields"])

    def _move_fields(self, fields: Mapping[str, Schema], value: dict[str, Any], by_alias: bool) -> object:
        paths = {name: _paths(name, field, by_alias) for name, field in fields.items()}
        # Another sender may have used the validation alias.
        found = {name: [path for path in paths[name] if _get(value, path) is not _MISSING] for name in fields}
        taken = {each[0][0] for each in found.values() if each}
        moved, placements = dict(value), []
        for name, field in fields.items():
            if found[name]:
                path, item = found[name][0], _get(value, found[name][0])
            elif (key := _written(name, field)) in moved and key not in taken:
                path, item = paths[name][0], moved.pop(key)
            else:
                continue
            placements.append((path, self.move(field["schema"], item, by_alias)))
        for path, item in placements:
            moved = _put(moved, path, item)
        return moved


def _fields(schema: Schema) -> Mapping[str, Schema]:
    """Those of a dataclass come as a list."""
    fields = schema["fields"]
    return fields if isinstance(fields, dict) else {field["name"]: field for field in fields}


def _written(name: str, field: Schema) -> str:
    return str(field.get("serialization_alias", name))


def _paths(name: str, field: Schema, by_alias: bool) -> list[Path]:
    """Where the model looks for the field. An alias is a key, a path, or a choice of paths."""
    alias = field.get("validation_alias", name) if by_alias else name
    if isinstance(alias, str):
        return [[alias]]
    return list(alias) if isinstance(alias[0], list) else [alias]


def _get(value: Any, path: Path) -> Any:
    for step in path:
        if not isinstance(value, (dict, list)):
            return _MISSING
        try:
            value = value[step]
        except (LookupError, TypeError):
            return _MISSING
    return value


def _put(container: Any, path: Path, item: object) -> Any:
    """A copy of the container, with the item at the path."""
    if not path:
        return item
    step, rest = path[0], path[1:]
    if isinstance(step, int) and not isinstance(container, dict):
        items = list(container) if isinstance(container, list) else []
        items += [None] * (max(step + 1, -step) - len(items))
        items[step] = _put(items[step], rest, item)
        return items
    members = container if isinstance(container, dict) else {}
    return {**members, step: _put(members.get(step), rest, item)}
