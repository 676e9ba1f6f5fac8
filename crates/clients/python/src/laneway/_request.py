"""What the generated modules build on."""

from __future__ import annotations

import typing
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Generic, TypeVar
from urllib.parse import quote

if TYPE_CHECKING:
    from typing_extensions import NotRequired
else:
    # Python 3.10 lacks it, and only type checkers read it.
    NotRequired = getattr(typing, "NotRequired", typing.Optional)

__all__ = ["NotRequired", "Request"]

T = TypeVar("T", covariant=True)


@dataclass(frozen=True)
class Request(Generic[T]):
    """A request whose response is a `T`. The functions of `laneway.api` make one."""

    method: str
    route: str
    parameters: Sequence[str]
    query: Mapping[str, str | int | bool | None]
    body: object = None
    is_text: bool = False

    def _target(self) -> str:
        if not all(self.parameters):
            # The request would reach another route.
            raise ValueError(f"the parameters of {self.route} must not be empty")
        values = iter(self.parameters)
        parts = (quote(next(values), safe="") if "{" in part else part for part in self.route.split("/"))
        query = "&".join(
            f"{name}={quote(str(value).lower() if isinstance(value, bool) else str(value), safe='')}"
            for name, value in self.query.items()
            if value is not None
        )
        return "/".join(parts) + (f"?{query}" if query else "")
