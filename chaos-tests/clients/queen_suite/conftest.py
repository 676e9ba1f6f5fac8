"""The fixture that the live tests of the Python package `queen-mq` need, and that its source package lacks."""

import os
from collections.abc import AsyncIterator

import pytest_asyncio
from queen import Queen


@pytest_asyncio.fixture  # type: ignore[misc]
async def client() -> AsyncIterator[Queen]:
    queen = Queen(os.environ["QUEEN_SERVER_URL"])
    yield queen
    await queen.close()
