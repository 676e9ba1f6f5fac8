"""Reads what an earlier release pickled."""

from __future__ import annotations

import dataclasses
from typing import Any, TypeVar

T = TypeVar("T")


def with_default_fields(cls: type[T]) -> type[T]:
    """For a frozen dataclass with slots, whose pickle lists its values: later fields get their defaults."""

    def set_state(self: Any, values: list[object]) -> None:
        for index, field in enumerate(dataclasses.fields(self)):
            object.__setattr__(self, field.name, values[index] if index < len(values) else field.default)

    # In Python 3.10, `dataclass` would replace a method of the class's body.
    cls.__setstate__ = set_state  # type: ignore[attr-defined]
    return cls
