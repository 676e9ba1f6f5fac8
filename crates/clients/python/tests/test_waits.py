"""Many concurrent calls of `result`."""

import asyncio
from contextlib import closing

import pytest

import laneway
from laneway._transport import Transport


class SkippingLoop(asyncio.SelectorEventLoop):
    """Its clock jumps to the next timer, so that the machine's speed does not count."""

    def __init__(self):
        super().__init__()
        self.now, self._selector.select = 0.0, self.skip

    def skip(self, seconds):
        self.now += seconds
        return []

    def time(self):
        return self.now


def test_800_waits_notice_their_ends_within_half_a_second(monkeypatch):
    loop, end = SkippingLoop(), 2

    async def request(_, method, path, *args, **options):
        if "waitTime" in path:
            await asyncio.sleep(20)
        return {"state": "succeeded" if loop.now >= end and ids[0] in path else "running", "result": 1}

    async def main():
        async with laneway.AsyncClient("127.0.0.1:1") as client:
            waits = [asyncio.create_task(client.job(id).result()) for id in reversed(ids)]
            assert await waits[-1] == 1
            assert loop.now < end + 0.5
            for wait in waits:
                wait.cancel()
            await asyncio.wait(waits)

    ids = [f"job{n:03}" for n in range(800)]
    monkeypatch.setattr(Transport, "request", request)
    with closing(loop):
        loop.run_until_complete(main())


@pytest.mark.parametrize("timeout", [None, 600])
def test_a_wait_that_is_cancelled_as_its_response_arrives_ends(monkeypatch, timeout):
    async def main():
        responses = [{"state": "succeeded", "result": 1}, {"state": "running"}]

        async def request(*args, **options):
            if len(responses) == 2:
                asyncio.get_running_loop().call_soon(wait.cancel)
            return responses.pop()

        monkeypatch.setattr(Transport, "request", request)
        async with laneway.AsyncClient("127.0.0.1:1") as client:
            wait = asyncio.create_task(client.job("id").result(timeout))
            with pytest.raises(asyncio.CancelledError):
                await wait

    asyncio.run(main())
