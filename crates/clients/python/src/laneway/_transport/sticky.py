"""Sticky sends.

Each response gives a prefix for the next idempotency key, which names a slot that the node leads. A retry has
the same key, so it reaches the same slot through any node.
"""

from __future__ import annotations

from time import monotonic

from . import new_id
from .nodes import Node, Nodes

_PREFIX_SECONDS = 10.0
# A prefix in use ends this soon unless a response renews it, so that new sends leave a silent partition.
_USED_PREFIX_SECONDS = 0.1
# The sends move on to the next node after so many messages, so that one producer loads all nodes.
_MESSAGES_PER_NODE = 1000


def send_headers(key: str) -> dict[str, str]:
    return {"Idempotency-Key": key, "x-laneway-want-hints": "1"}


class Sticky:
    """For one queue. Any thread may call it, because a race costs at most a forwarded send."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes.all
        # The node for messages without an order. `None` stands for the client's current node.
        self.node: Node | None = None
        # Each node's prefix, and when it expires.
        self._prefixes: dict[Node, tuple[str, float]] = {}
        self._messages = 0

    def new_key(self, node: Node) -> str:
        prefix, expires_at = self._prefixes.get(node, ("", 0.0))
        now = monotonic()
        if now >= expires_at:
            return new_id()
        self._prefixes[node] = prefix, min(expires_at, now + _USED_PREFIX_SECONDS)
        return prefix + new_id()

    def on_response(self, node: Node, prefix: str | None, messages: int) -> None:
        if not prefix:
            return
        self._prefixes[node] = prefix, monotonic() + _PREFIX_SECONDS
        self._messages += messages
        if self._messages >= _MESSAGES_PER_NODE:
            self._messages = 0
            self.node = self._nodes[(self._nodes.index(self.node or node) + 1) % len(self._nodes)]

    def on_failure(self) -> None:
        self.node = None
        self._prefixes.clear()
