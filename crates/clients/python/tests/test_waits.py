"""Many concurrent calls of `result`."""

import asyncio
import os

import pytest
from conftest import WAIT

import laneway
from laneway._transport import Transport


def test_800_waits_get_a_long_poll_each_if_the_process_has_files_to_spare(monkeypatch):
    async def main():
        paths, all_wait = [], asyncio.Event()

        async def request(_, method, path, *args, **options):
            paths.append(path)
            if len(paths) == 800:
                all_wait.set()
            await all_wait.wait()
            return {"state": "succeeded", "result": 1}

        monkeypatch.setattr(Transport, "request", request)
        async with laneway.AsyncClient("127.0.0.1:1") as client:
            assert await asyncio.gather(*(client.job(str(n)).result(WAIT) for n in range(800))) == [1] * 800
        assert all("waitTime" in path for path in paths)

    monkeypatch.setattr(os, "sysconf", lambda _: 4096)
    asyncio.run(main())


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
