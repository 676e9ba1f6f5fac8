"""pytest loads this through the package's entry point."""

from collections.abc import Generator, Iterator
from typing import Any

import pytest

from .testing import DevBroker, SentMessage, dev_broker, inline, redirect


def pytest_configure(config: pytest.Config) -> None:
    mark = "laneway(faults, seed, nodes, require_faults): options of the test's Laneway broker"
    config.addinivalue_line("markers", mark)


def _options(item: pytest.Item) -> dict[str, Any]:
    mark = item.get_closest_marker("laneway")
    if mark and mark.args:
        raise TypeError('the mark takes only keywords, as in laneway(faults="all", seed=7)')
    return dict(mark.kwargs) if mark else {}


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Follows a test that has passed. In the fixture's teardown, the test would still count as passed."""
    broker = getattr(item, "funcargs", {}).get("laneway_url")
    if isinstance(broker, DevBroker) and _options(item).get("require_faults", True):
        broker.check_faults()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    report = (yield).get_result()
    broker = getattr(item, "funcargs", {}).get("laneway_url")
    if report.failed and report.when == "call" and isinstance(broker, DevBroker) and broker.has_had_faults:
        report.sections.append(("Laneway faults", broker.report()))


@pytest.fixture
def laneway_url(request: pytest.FixtureRequest) -> Iterator[DevBroker]:
    """The URL of an empty Laneway broker that runs for this test alone. The mark `laneway` adds faults."""
    options: dict[str, Any] = {**_options(request.node), "require_faults": False}
    with dev_broker(**options) as url:
        yield url


@pytest.fixture
def laneway_broker(laneway_url: DevBroker, monkeypatch: pytest.MonkeyPatch) -> Iterator[DevBroker]:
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
