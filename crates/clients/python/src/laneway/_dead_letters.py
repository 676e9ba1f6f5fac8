"""Lists and replays dead letters, in the same way for both kinds of queue."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from ._errors import LanewayError
from ._failures import from_wire
from ._message import FailedMessage
from ._transport import Transport, escape

if TYPE_CHECKING:
    from . import _wire as wire

_PAGE_MAX = 100
_TASK_POLL_SECONDS = 0.1


async def find(
    transport: Transport, kind: str, queue: str, origin: str | None, limit: int
) -> list[FailedMessage]:
    found: list[FailedMessage] = []
    path = f"/v1/dead-letters/messages?kind={kind}&queue={escape(queue)}&limit={_PAGE_MAX}"
    cursor = ""
    while len(found) < limit:
        page: wire.Letters = await transport.call("GET", path + cursor)
        found += [_failed(letter) for letter in page["messages"] if origin in (None, letter["origin"])]
        if not page["nextCursor"]:
            break
        cursor = f"&cursor={escape(page['nextCursor'])}"
    return found[:limit]


async def replay(transport: Transport, kind: str, queue: str, id: str | None, only_failed_group: bool) -> int:
    query = f"?kind={kind}&queue={escape(queue)}"
    body = {"onlyFailedGroup": only_failed_group} if kind == "lane" else {}
    if id is not None:
        path = f"/v1/dead-letters/messages/{escape(id)}/replay{query}"
        await transport.call("POST", path, body, is_idempotent=False)
        return 1
    path = f"/v1/dead-letters/tasks/replay{query}"
    task: wire.BulkTask = await transport.call("POST", path, body, is_idempotent=False)
    while task["status"] in ("running", "cancelling"):
        await asyncio.sleep(_TASK_POLL_SECONDS)
        task = await transport.call("GET", f"/v1/dead-letters/tasks/{task['id']}{query}")
    if task["status"] != "done":
        reason = task["failure"] or task["status"]
        raise LanewayError(
            f"the replay ended after {task['processed']} message(s): {reason}", "replay_failed"
        )
    return task["processed"]


def _failed(letter: wire.Letter) -> FailedMessage:
    return FailedMessage(
        id=letter["id"],
        lane=letter["orderingKey"],
        origin=letter["origin"],
        error=letter["error"],
        attempts=letter["attempts"],
        failed_at=letter["failedAt"],
        body=letter["preview"],
        is_truncated=len(letter["preview"].encode()) < letter["payloadBytes"],
        failures=tuple(map(from_wire, letter.get("failures", ()))),
    )
