"""Reads a job's server-sent events, through failovers."""

from __future__ import annotations

import asyncio
import dataclasses
import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from time import monotonic
from typing import Any, Literal

import aiohttp
from yarl import URL

from . import _json
from ._errors import LanewayError, UnavailableError
from ._pickles import with_default_fields
from ._transport import Response, Retries, Transport, error_of
from ._transport.nodes import Node

# The broker sends a comment every five seconds.
_SILENCE_SECONDS_MAX = 15
_KINDS = ("start", "resume", "output", "progress", "log", "wait", "end")


@with_default_fields
@dataclasses.dataclass(frozen=True, slots=True)
class JobEvent:
    """What `follow` yields. A field that its `kind` lacks is `None`, and all values are JSON."""

    id: str
    """What `follow` takes as `after`."""
    kind: Literal["start", "resume", "output", "progress", "log", "wait", "end"]
    """At a `start`, discard the earlier output. Keep it at a `resume`, which follows a wait or a sleep."""
    value: Any = None
    """The output, or the progress."""
    repeated: bool = False
    """It is a stored memo's output, which an earlier run has emitted."""
    text: str | None = None
    """A line of the log."""
    attempt: int | None = None
    at: str | None = None
    """The time of a start, a resume or a line, or the latest end of a wait, in RFC 3339."""
    state: str | None = None
    """How the job has ended. `result`, `error` and `reason` are as in its `status`."""
    result: Any = None
    error: str | None = None
    reason: str | None = None
    waits: list[dict[str, Any]] | None = None
    """What the job waits for, each with its `key`, `kind` and `timeoutAt`."""


_FIELDS = [each.name for each in dataclasses.fields(JobEvent)]
Batch = list[Mapping[str, Any]]


async def follow(transport: Transport, path: str, after: str | None) -> AsyncGenerator[list[JobEvent]]:
    """Yields the events that have arrived together, so that a blocking caller changes threads less often."""
    if after and not (isinstance(after, str) and re.fullmatch("[!-~]+", after)):
        raise ValueError("after must be the id of an event")
    transport.check_usable()
    stand_in = transport.stand_in
    async with aclosing(
        stand_in.events(path, after) if stand_in else events(transport, path, after)
    ) as batches:
        async for batch in batches:
            known = (each for each in batch if each["kind"] in _KINDS)
            yield [JobEvent(**{name: each[name] for name in _FIELDS if name in each}) for each in known]


async def events(transport: Transport, path: str, after: str | None) -> AsyncGenerator[Batch]:
    """Connects again after a failure, until no node has responded for the delivery timeout."""
    retries = None
    while True:
        transport.check_usable()
        node = transport.nodes.pick()
        try:
            async with aclosing(_stream(transport, node, path, after)) as batches:
                async for batch in batches:
                    retries = None
                    if batch:
                        after = batch[-1]["id"]
                        yield batch
            return
        except LanewayError as error:
            retries = retries or Retries(transport.nodes, monotonic() + transport.settings.delivery_timeout)
            if not retries.allow(error):
                raise
        transport.nodes.demote(node)
        await retries.pause()


async def _stream(transport: Transport, node: Node, path: str, after: str | None) -> AsyncGenerator[Batch]:
    """One connection. It raises unless it reaches the job's end."""
    pools = transport._pools
    pool, error = pools.acquire(node.endpoint), None
    try:
        async with pool.session.get(
            URL(f"{node.url}{path}/events", encoded=True),
            headers={"Accept": "text/event-stream", **({"Last-Event-ID": after} if after else {})},
            timeout=aiohttp.ClientTimeout(
                connect=transport.settings.attempt_timeout, sock_read=_SILENCE_SECONDS_MAX
            ),
            allow_redirects=False,
        ) as response:
            if response.status == 204:
                return
            if response.status != 200:
                raise error_of(
                    node, Response(response.status, response.headers, await response.read()), False
                )
            if response.content_type != "text/event-stream":
                raise ValueError("a proxy has responded")
            node.endpoint.on_broker_response(response.headers)
            transport.check_usable()
            pools.streams.add(response)
            unfinished = b""
            async for chunk in response.content.iter_any():
                *lines, unfinished = (unfinished + chunk).split(b"\n")
                yield (batch := [_json.decode(line[5:]) for line in lines if line.startswith(b"data:")])
                if batch and batch[-1]["kind"] == "end":
                    return
    except (aiohttp.ClientError, asyncio.TimeoutError, OSError, ValueError) as cause:
        error = transport._connect_error(node, pool, cause)
        # The idle connections and the cached name may lead to the same node.
        node.endpoint.renew()
    finally:
        pools.release(pool)
    # Raised here so that it has no context: aiohttp's exceptions can hold the request's token.
    raise error or UnavailableError(f"the events from {node.url} have stopped", "connection", None, True)
