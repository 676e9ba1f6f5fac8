"""A pytest plugin with the exceptions to Celery's integration tests, and the reason for each."""

import pytest

CHILD_LOG = "it looks for the log of a prefork child in the parent process"
NOT_RUN = {
    "test_trace_log_arguments::test_task_success": CHILD_LOG,
    "test_trace_log_arguments::test_task_failed": CHILD_LOG,
    "test_scheduled": "it expects a worker to hold a task until its ETA, which Laneway does instead",
    "test_error_propagates_from_chord": "Celery's own bug 6437, which it expects only with Redis",
    "test_run_worker": "it uses no broker of the test run, but connects to a fixed address",
}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        for name, reason in NOT_RUN.items():
            if item.nodeid.endswith(f"::{name}"):
                item.add_marker(pytest.mark.skip(reason=reason))
    # It makes a worker in the tests' own process, where `get()` is refused from then on.
    items.sort(key=lambda item: item.name == "test_django_fixup_direct_worker")
