"""Calls from a program's threads to the blocking client's event loop."""

import asyncio
import signal
import threading
from concurrent.futures import CancelledError
from contextlib import closing

import pytest
from conftest import WAIT

from laneway import Message
from laneway._threads import HandlerPool, LoopThread


def test_interrupted_call_is_cancelled() -> None:
    cancelled = threading.Event()
    caller = threading.get_ident()

    async def interrupt() -> None:
        await asyncio.sleep(0.5)
        signal.pthread_kill(caller, signal.SIGUSR1)
        try:
            await asyncio.sleep(30)
        except asyncio.CancelledError:
            cancelled.set()
            raise

    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with closing(LoopThread()) as thread, pytest.raises(KeyboardInterrupt):
            thread.run(interrupt())
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert cancelled.is_set()


def test_cancelled_call_raises_an_ordinary_exception() -> None:
    async def cancel() -> None:
        raise asyncio.CancelledError

    with closing(LoopThread()) as thread, pytest.raises(CancelledError):
        thread.run(cancel())


def test_nothing_waits_behind_a_slow_handler_in_a_burst(monkeypatch) -> None:
    monkeypatch.setattr("laneway._threads._QUICK_SECONDS", WAIT)
    done = threading.Event()

    async def main(pool: HandlerPool) -> None:
        await pool.start(Message(False))
        before, slow, after = (pool.start(Message(each)) for each in (False, True, False))
        await asyncio.gather(before, after)
        assert not slow.done()
        done.set()
        await slow

    with closing(HandlerPool(lambda message: message.data and done.wait(WAIT))) as pool:
        asyncio.run(main(pool))
