"""Locks and semaphores with fencing tokens."""

from __future__ import annotations

from time import monotonic
from typing import Any

from ._errors import LockLostError, OutcomeUnknownError
from ._transport import Transport, new_id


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

    @property
    def held(self) -> bool:
        """False once the permit is released or known to be lost, or its time has run out."""
        return not self._is_over and monotonic() < self._deadline

    async def _renew(self, transport: Transport) -> None:
        started = monotonic()
        if self._is_over or not await self._extend(transport):
            raise self._lose()
        self._deadline = started + self._ttl

    async def _release(self, transport: Transport) -> bool:
        if self._is_over:
            return False
        was_held, self._is_over, may_have_released = self.held, True, False
        while True:
            release = self._operation("release")
            try:
                result = await transport.operate("/api/v1/locks", release, is_idempotent=may_have_released)
            except OutcomeUnknownError:
                may_have_released = True
                continue
            # A renewal whose response never came has changed the token. Renewing again tells the new one.
            if result["released"] or not await self._extend(transport):
                self._is_released = result["released"] or (may_have_released and was_held)
                return self._is_released

    async def _exit(self, transport: Transport, has_failed: bool) -> None:
        if not (self._is_released or await self._release(transport) or has_failed):
            raise self._lose()

    async def _extend(self, transport: Transport) -> bool:
        renew = self._operation("renew") | {"owner": self.owner, "ttlSeconds": self._ttl}
        result = await transport.operate("/api/v1/locks", renew)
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
        """False if the permit was no longer held."""
        return await self._release(self._transport)

    async def __aenter__(self) -> AsyncPermit:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *error: object) -> None:
        await self._exit(self._transport, kind is not None)


class AsyncLock:
    """A lock, or a semaphore of `limit` permits."""

    def __init__(self, transport: Transport, name: str, limit: int) -> None:
        self.name, self._limit, self._transport = name, limit, transport

    async def acquire(self, *, ttl: int, owner: str | None = None) -> AsyncPermit | None:
        """A permit for `ttl` seconds, or `None` if all are taken. Calls with one `owner` share a permit."""
        started, acquired = monotonic(), await self._acquire(ttl, owner)
        return AsyncPermit(self._transport, acquired, ttl, started) if acquired["acquired"] else None

    async def _acquire(self, ttl: int, owner: str | None) -> Any:
        # The owner lets a retry find the permit that its first attempt took.
        fields = {"name": self.name, "limit": self._limit, "ttlSeconds": ttl, "owner": owner or new_id()}
        return await self._transport.operate("/api/v1/locks", {"op": "acquire", **fields})
