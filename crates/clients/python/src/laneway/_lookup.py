"""Finds a message by the id that its send returned."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from ._errors import NotFoundError
from ._transport import Transport, escape

if TYPE_CHECKING:
    from . import _views as views


async def find_message(
    transport: Transport, id: str, kind: str | None = None, queue: str = ""
) -> views.FoundMessage | None:
    if not isinstance(id, str) or not id:
        raise ValueError("a message's id must be text that is not empty")
    query = f"?kind={kind}&queue={escape(queue)}" if kind else ""
    try:
        return cast("views.FoundMessage", await transport.call("GET", f"/v1/messages/{escape(id)}{query}"))
    except NotFoundError as error:
        if error.code != "message_not_found":
            raise
        return None
