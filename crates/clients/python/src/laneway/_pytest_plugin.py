"""pytest loads this through the package's entry point."""

from collections.abc import Iterator

import pytest

from .testing import SentMessage, dev_broker, inline, redirect


@pytest.fixture
def laneway_url() -> Iterator[str]:
    """The URL of an empty Laneway broker that runs for this test alone."""
    with dev_broker() as url:
        yield url


@pytest.fixture
def laneway_broker(laneway_url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Like `laneway_url`, and points the application's own clients and its child processes at that broker."""
    monkeypatch.setenv("LANEWAY_URL", laneway_url)
    for name in ("LANEWAY_TOKEN", "LANEWAY_CA_FILE"):
        monkeypatch.delenv(name, raising=False)
    with redirect(laneway_url):
        yield laneway_url


@pytest.fixture
def laneway_inline(request: pytest.FixtureRequest) -> Iterator[list[SentMessage]]:
    """Runs jobs in their sender, without a broker. It is the list of all that was sent."""
    if "laneway_broker" in request.fixturenames:
        # Its broker gets the requests that are not about jobs, so it comes first.
        request.getfixturevalue("laneway_broker")
    with inline() as sent:
        yield sent
