"""Finds the node that leads a lane. This is only a hint, because every node forwards."""

from __future__ import annotations

import asyncio
import logging
from time import monotonic
from typing import TYPE_CHECKING

from xxhash import xxh3_64_intdigest

from .._errors import LanewayError
from . import Transport, escape
from .nodes import Node

if TYPE_CHECKING:
    from .. import _wire as wire

_log = logging.getLogger("laneway")

_REFRESH_SECONDS = 10.0
_REFRESH_SECONDS_AFTER_FAILURE = 0.5


class Router:
    def __init__(self, transport: Transport, kind: str | None, queue: str) -> None:
        self._transport = transport
        self._path = f"/v1/routing?kind={kind}&queue={escape(queue)}"
        self._table: wire.Routing | None = None
        self._nodes: dict[int | None, Node] = {}
        self._refreshes: dict[Node, asyncio.Task[None]] = {}
        self._refresh_at = 0.0
        self._is_routed = kind is not None

    def leader(self, lane: str | None) -> Node | None:
        if lane is None or not self._table or not (queue := self._table["queue"]):
            return None
        slots, slot = self._table["slots"], queue["slot"]
        try:
            if slot is None:
                slot = xxh3_64_intdigest(bytes.fromhex(queue["seed"]) + lane.encode()) % len(slots)
            return self._nodes.get(self._table["leaders"][slots[slot]])
        except IndexError:
            return None

    @property
    def is_due(self) -> bool:
        return self._is_routed and not self._transport.nodes.one_address and monotonic() >= self._refresh_at

    def refresh_if_due(self) -> None:
        """Asks every node in the background, which also tells which node is behind which URL."""
        if self.is_due:
            self._refresh_at = monotonic() + _REFRESH_SECONDS
            for node in self._transport.nodes.all:
                if node.is_up and (node not in self._refreshes or self._refreshes[node].done()):
                    self._refreshes[node] = asyncio.create_task(self._ask(node))

    def refresh_soon(self) -> None:
        self._refresh_at = min(self._refresh_at, monotonic() + _REFRESH_SECONDS_AFTER_FAILURE)

    async def close(self) -> None:
        for task in self._refreshes.values():
            task.cancel()
        await asyncio.gather(*self._refreshes.values(), return_exceptions=True)

    async def _ask(self, node: Node) -> None:
        try:
            table: wire.Routing = await self._transport.request(
                "GET", self._path, node=node, is_optional=True
            )
        except LanewayError as error:
            _log.debug("no routing from %s: %s", node.url, error)
            return
        self._nodes[table["node"]] = node
        self._table = table
        if not table["queue"]:
            # The first push is about to create it.
            self.refresh_soon()
