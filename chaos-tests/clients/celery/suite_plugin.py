"""A pytest plugin with the exceptions to Celery's integration tests, and the reason for each."""

import pytest

NOT_RUN = {
    "test_scheduled": "it expects a worker to hold a task until its ETA, which Laneway does instead",
    "test_error_propagates_from_chord": "Celery's own bug 6437, which it expects only with Redis",
    "test_run_worker": "it uses no broker of the test run, but connects to a fixed address",
}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.name in NOT_RUN:
            item.add_marker(pytest.mark.skip(reason=NOT_RUN[item.name]))
    # It makes a worker in the tests' own process, where `get()` is refused from then on.
    items.sort(key=lambda item: item.name == "test_django_fixup_direct_worker")
