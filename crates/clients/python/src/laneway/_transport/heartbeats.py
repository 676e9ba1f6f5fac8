"""Reads a long poll in which the node sends a space each second, and then a line with the real status."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

import aiohttp

from .connections import AVOID_HEADER

WANT_HEARTBEATS = {"x-laneway-heartbeat": "1"}

_CHUNK_BYTES = 64 << 10
_STATUS_LINE = re.compile(rb" +(\d{3})(?: ([\w-]+))?\n")


async def read(
    response: aiohttp.ClientResponse, on_heartbeat: Callable[[], None]
) -> tuple[int, Mapping[str, str], bytes]:
    """The status, headers and body that the poll would have had without heartbeats."""
    # The stream of a response that VCR.py replays is new at each access, and has no working `iter_any`.
    stream, chunks = response.content, []
    while chunk := await stream.read(_CHUNK_BYTES):
        on_heartbeat()
        chunks.append(chunk)
    # A recorder or a tracing hook may have emptied the stream, and then the response has kept its body.
    content = b"".join(chunks) or await response.read()
    if not (line := _STATUS_LINE.match(content)):
        return response.status, response.headers, content
    headers = response.headers.copy()
    if line[2]:
        headers[AVOID_HEADER] = line[2].decode()
    return int(line[1]), headers, content[line.end() :]
