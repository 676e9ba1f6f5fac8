"""Locks and semaphores with fencing tokens."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from time import monotonic
from typing import Any, Generic, TypeVar

from . import _durations
from ._errors import LanewayError, LockLostError, OutcomeUnknownError
from ._transport import Transport, backoff, new_id

_POLL_SECONDS_MAX = 1.0


class BasePermit:
    """What the blocking and the asyncio permit share."""

    def __init__(self, acquired: Any, ttl: int, started: float) -> None:
        self.name: str = acquired["name"]
        self.owner: str = acquired["owner"]
        self.token: int = acquired["token"]
        """The fencing token. It rises with every acquire and renewal of the lock."""
        self._slot, self._guard = acquired["slot"], acquired["guard"]
        self._ttl, self._deadline = ttl, started + ttl
        self._is_over = self._is_released = False
        # A release that has failed can be repeated, and may have been applied while the permit was held.
        self._has_release_failed = self._may_be_released = False
        self._renewal: asyncio.Task[None] | None = None

    @property
    def held(self) -> bool:
        """False once the permit is released or known to be lost, or its time has run out."""
        return not self._is_over and monotonic() < self._deadline

    async def _renew(self, transport: Transport) -> None:
        started = monotonic()
        if self._is_over or not await self._extend(transport):
            raise self._lose()
        self._deadline = started + self._ttl

    async def _keep_renewing(self, transport: Transport) -> None:
        while not self._is_over:
            await asyncio.sleep(self._ttl / 3)
            # `held` and the end of the block report a loss.
            with contextlib.suppress(LanewayError):
                await self._renew(transport)

    async def _release(self, transport: Transport) -> bool:
        if self._renewal:
            self._renewal.cancel()
        if self._is_over and not self._has_release_failed:
            return False
        self._is_over, self._has_release_failed = True, False
        try:
            self._is_released = await self._free(transport)
        except BaseException:
            self._has_release_failed = True
            raise
        return self._is_released

    async def _free(self, transport: Transport) -> bool:
        is_in_time = monotonic() < self._deadline
        is_repeated = False
        while True:
            release = self._operation("release")
            try:
                result = await transport.operate(
                    "/api/v1/locks", release, is_idempotent=is_repeated, may_abort=True
                )
            except OutcomeUnknownError:
                is_repeated = True
                self._may_be_released |= is_in_time
                continue
            # A renewal whose response never came has changed the token. Renewing again tells the new one.
            if result["released"] or not await self._extend(transport):
                return bool(result["released"]) or self._may_be_released

    async def _exit(self, transport: Transport, has_failed: bool) -> None:
        if not (self._is_released or await self._release(transport) or has_failed):
            raise self._lose()

    async def _extend(self, transport: Transport) -> bool:
        renew = self._operation("renew") | {"owner": self.owner, "ttlSeconds": self._ttl}
        result = await transport.operate("/api/v1/locks", renew, takes_turn=False)
        self.token = max(self.token, result.get("token", 0))
        return bool(result["renewed"])

    def _operation(self, op: str) -> dict[str, object]:
        return {"op": op, "name": self.name, "slot": self._slot, "token": self.token}

    def _lose(self) -> LockLostError:
        self._is_over = True
        return LockLostError(f"the lock {self.name!r} is no longer held", "lock_lost")


class AsyncPermit(BasePermit):
    """An `async with` block releases it, and raises `LockLostError` if it did not last until then."""

    def __init__(self, transport: Transport, acquired: Any, ttl: int, started: float) -> None:
        super().__init__(acquired, ttl, started)
        self._transport = transport

    async def renew(self) -> None:
        """Starts the permit's time again, and raises its token. Raises `LockLostError` if it is too late."""
        await self._renew(self._transport)

    async def release(self) -> bool:
        """False if the permit was no longer held. If it raises, it can be called again."""
        return await self._release(self._transport)

    async def __aenter__(self) -> AsyncPermit:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *error: object) -> None:
        await self._exit(self._transport, kind is not None)


P = TypeVar("P", bound=BasePermit)


class Holders(Generic[P]):
    """The permits of the open `with` blocks of a lock, which threads or tasks may share."""

    def __init__(self) -> None:
        self._permits: dict[object, list[P]] = {}

    def push(self, holder: object, permit: P) -> P:
        self._permits.setdefault(holder, []).append(permit)
        return permit

    def pop(self, holder: object) -> P:
        # A block can end in another thread or task, as in a generator that a framework drives.
        if holder not in self._permits and len(self._permits) == 1:
            [holder] = self._permits
        permit = self._permits[holder].pop()
        if not self._permits[holder]:
            del self._permits[holder]
        return permit


class AsyncLock:
    """A lock, or a semaphore of `limit` permits. `async with` waits for a permit, renews and releases it."""

    def __init__(
        self,
        transport: Transport,
        name: str,
        limit: int,
        ttl: int | timedelta,
        timeout: float | timedelta | None,
    ) -> None:
        self.name, self._limit, self._transport = name, limit, transport
        self._ttl = _durations.whole_seconds(ttl)
        self._timeout = math.inf if timeout is None else _durations.seconds(timeout)
        self._holders: Holders[AsyncPermit] = Holders()

    async def acquire(self, *, ttl: int | timedelta, owner: str | None = None) -> AsyncPermit | None:
        """A permit for `ttl` seconds, or `None` if all are taken. Calls with one `owner` share a permit."""
        return await self._acquire(partial(AsyncPermit, self._transport), ttl, owner)

    async def __aenter__(self) -> AsyncPermit:
        permit = await self._hold(partial(AsyncPermit, self._transport))
        return self._holders.push(asyncio.current_task(), permit)

    async def __aexit__(self, kind: type[BaseException] | None, *error: object) -> None:
        await self._holders.pop(asyncio.current_task()).__aexit__(kind)

    async def _acquire(
        self, make: Callable[[Any, int, float], P], ttl: int | timedelta, owner: str | None
    ) -> P | None:
        started, ttl = monotonic(), _durations.whole_seconds(ttl)
        # The owner lets a retry find the permit that its first attempt took.
        fields = {"name": self.name, "limit": self._limit, "ttlSeconds": ttl, "owner": owner or new_id()}
        acquired = await self._transport.operate("/api/v1/locks", {"op": "acquire", **fields})
        return make(acquired, ttl, started) if acquired["acquired"] else None

    async def _hold(self, make: Callable[[Any, int, float], P]) -> P:
        deadline, failures = monotonic() + self._timeout, 0
        while not (permit := await self._acquire(make, self._ttl, None)):
            if (left := deadline - monotonic()) <= 0:
                raise LanewayError(f"the lock {self.name!r} is still taken", "lock_timeout", retryable=True)
            failures += 1
            await asyncio.sleep(min(backoff(failures), _POLL_SECONDS_MAX, left))
        permit._renewal = self._transport.spawn(permit._keep_renewing(self._transport))
        return permit
