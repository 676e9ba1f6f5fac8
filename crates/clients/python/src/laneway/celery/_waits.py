"""Reads of many results, and waits for them."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import threading
import time
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from time import monotonic
from typing import TYPE_CHECKING

import msgspec
from celery import exceptions, states

from .._errors import LanewayError, UnavailableError
from .._kv import WAIT_PATH, read_changes, wait_request
from ._results import Record, is_ready, is_small, remember
from ._session import Session

if TYPE_CHECKING:
    from .. import _wire as wire

_KEYS_MAX = 1024
_READ_AHEAD = 100
_REMEMBERED_MAX = 10_000
# Reads of many keys are this far apart for each key that was not ready, so that results come in batches.
_PAUSE_PER_KEY = 0.0002
# However short the timeout, a result that is ready gets this long to be read.
_READ_SECONDS_MIN = 2.0
# The pause doubles between reads that end early and empty, as at a node that is shutting down.
_POLL_SECONDS_MIN = 0.005
_POLL_SECONDS_MAX = 0.5


class Waits:
    """Its methods block. Results tend to be read in the order of sending, so a wait also reads ahead."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._lock = threading.Lock()
        # The tasks that this process has sent, in order, and the successes among them that were read ahead.
        self._unread: OrderedDict[str, None] = OrderedDict()
        self._succeeded: OrderedDict[str, Record] = OrderedDict()
        self._next_batch_at = 0.0

    def expect(self, key: str) -> None:
        with self._lock:
            self._succeeded.pop(key, None)
            remember(self._unread, key, None, _REMEMBERED_MAX)

    def forget(self, key: str) -> None:
        with self._lock:
            self._succeeded.pop(key, None)
            self._unread.pop(key, None)

    def read(self, keys: Sequence[str]) -> dict[str, Record]:
        """The records that exist."""
        found: dict[str, Record] = {}
        for start in range(0, len(keys), _KEYS_MAX):
            while unread := {key: 0 for key in keys[start : start + _KEYS_MAX] if key not in found}:
                changes = self._session.run(self._call(unread, 0))
                found |= {row["key"]: row["value"] for row in changes["rows"]}
                if not changes["truncated"]:
                    break
        return found

    def follow(
        self, pending: dict[str, int], deadline: float, interval: float
    ) -> Iterator[dict[str, Record]]:
        """Yields the records that have changed, about every `interval` or sooner, until the caller has
        emptied `pending`. It keeps each key's last version there."""
        yield self._take_succeeded(list(pending))
        if not pending:
            return
        with self._lock:
            ahead = list(itertools.islice(self._unread, _READ_AHEAD))
        pause = _POLL_SECONDS_MIN
        while pending:
            own = dict(itertools.islice(pending.items(), _KEYS_MAX - len(ahead)))
            until = min(monotonic() + interval, deadline)
            changes = self._read_batch(dict.fromkeys(ahead, 0) | own, until, deadline)
            ahead = []
            records = {}
            for row in changes["rows"]:
                if row["key"] in own:
                    pending[row["key"]] = row["version"]
                    records[row["key"]] = row["value"]
                else:
                    self._keep(row["key"], row["value"])
            for key in changes["missing"]:
                pending[key] = 0
                records[key] = {}
            yield records
            unready = [key for key in own if key in pending]
            if unready and not changes["truncated"] and monotonic() >= deadline:
                raise exceptions.TimeoutError("The operation timed out.")
            # If one request cannot name all keys, they take turns.
            for key in unready:
                pending[key] = pending.pop(key)
            if not changes["rows"]:
                _sleep_until(min(monotonic() + pause, until))
                pause = min(2 * pause, _POLL_SECONDS_MAX)

    def _take_succeeded(self, keys: list[str]) -> dict[str, Record]:
        with self._lock:
            for key in keys:
                # The results of earlier tasks are unlikely to be wanted.
                while key in self._unread:
                    self._unread.popitem(last=False)
            return {key: self._succeeded.pop(key) for key in keys if key in self._succeeded}

    def _keep(self, key: str, record: Record) -> None:
        with self._lock:
            if key in self._unread and is_ready(record):
                del self._unread[key]
                # Any other state may still be replaced.
                if record["state"] == states.SUCCESS and is_small(record):
                    remember(self._succeeded, key, record, _REMEMBERED_MAX)

    def _read_batch(self, versions: Mapping[str, int], until: float, deadline: float) -> wire.KvChanges:
        """Waits for a change until `until`. An outage counts as no change."""
        if len(versions) > 1:
            _sleep_until(min(self._next_batch_at, monotonic() + _PAUSE_PER_KEY * len(versions), until))
        started = monotonic()
        try:
            changes = self._post(versions, until, max(deadline, started) + _READ_SECONDS_MIN)
        except (UnavailableError, asyncio.TimeoutError) as error:
            if isinstance(error, TimeoutError) and monotonic() < deadline:
                # It is from the program's own alarm.
                raise
            return {"rows": [], "missing": [], "truncated": False}
        self._next_batch_at = started + _PAUSE_PER_KEY * (len(versions) - len(changes["rows"]))
        return changes

    def _post(self, versions: Mapping[str, int], until: float, give_up_at: float) -> wire.KvChanges:
        transport, now = self._session.transport, monotonic()
        wait = max(0.0, until - now)
        if now < give_up_at:
            body = msgspec.json.encode(wait_request(self._session.namespace, versions, wait))
            with contextlib.suppress(LanewayError):
                changes: wire.KvChanges | None = transport.request_here(
                    WAIT_PATH, body, {}, wait, give_up_at - now
                )
                if changes:
                    return changes
        call = self._call(versions, max(0.0, until - monotonic()))
        seconds = None if give_up_at == math.inf else give_up_at - monotonic()
        return self._session.run(asyncio.wait_for(call, seconds))

    async def _call(self, versions: Mapping[str, int], wait: float) -> wire.KvChanges:
        return await read_changes(self._session.transport, self._session.namespace, versions, wait)


def _sleep_until(moment: float) -> None:
    if (seconds := moment - monotonic()) > 0:
        time.sleep(seconds)
