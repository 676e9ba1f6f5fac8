"""First attempts at the requests that every task makes, on the caller's own thread.

Celery sends each task and stores each result in a blocking call. Handing that to the event loop takes twice
the CPU. Only a plain success counts here. The library's transport repeats the rest, and explains it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from time import monotonic
from typing import Any

from yarl import URL

from .._errors import UnavailableError
from .._transport import Node, Settings, Transport

_CONNECTIONS_MAX = 16
# After a timeout, the next attempt must go to another node.
_AVOID_SECONDS = 30


class ShortcutTransport(Transport):
    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._urls = {node: URL(node.url) for node in self.nodes}
        # A caller takes one of these places, each of which may have an idle connection.
        self._places: list[tuple[Node, HTTPConnection] | None] = [None] * _CONNECTIONS_MAX

    def post_here(self, path: str, body: bytes, headers: Mapping[str, str], wait: float = 0) -> Any:
        """Blocks. Returns `None` if it made no attempt, and raises `UnavailableError` if that failed."""
        try:
            idle = self._places.pop()
        except IndexError:
            return None
        node, kept = self.pick(), None
        if idle and idle[0] is not node:
            idle[1].close()
            idle = None
        connection = idle[1] if idle else self._connection_to(node)
        try:
            target = self._urls[node].raw_path.rstrip("/") + path
            connection.request("POST", target, body, {**self.settings.headers, **headers})
            connection.sock.settimeout(self.settings.attempt_timeout + wait)
            with connection.getresponse() as response:
                if response.status not in (200, 201):
                    raise HTTPException(response.status)
                parsed = json.loads(response.read())
            kept = node, connection
            return parsed
        except TimeoutError:
            node.avoid_until = monotonic() + _AVOID_SECONDS
            raise UnavailableError(f"{node.url} did not respond in time", "timeout", None, True) from None
        except (HTTPException, OSError, ValueError):
            raise UnavailableError(f"no valid response from {node.url}", "connection", None, True) from None
        finally:
            # Also after an exception of a signal handler, such as a soft time limit.
            if not kept:
                connection.close()
            self._places.append(kept)

    async def close(self) -> None:
        places, self._places = self._places, []
        await super().close()
        for _, connection in filter(None, places):
            connection.close()

    def _connection_to(self, node: Node) -> HTTPConnection:
        url, timeout = self._urls[node], self.settings.attempt_timeout
        if url.scheme == "https":
            return HTTPSConnection(
                url.raw_host or "", url.port, timeout=timeout, context=self.settings.tls or None
            )
        return HTTPConnection(url.raw_host or "", url.port, timeout=timeout)
