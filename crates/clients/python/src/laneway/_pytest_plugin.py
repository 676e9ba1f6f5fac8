"""pytest loads this through the package's entry point."""

from collections.abc import Iterator

import pytest

from .testing import dev_broker


@pytest.fixture
def laneway_url() -> Iterator[str]:
    """The URL of an empty Laneway broker that runs for this test alone."""
    with dev_broker() as url:
        yield url
