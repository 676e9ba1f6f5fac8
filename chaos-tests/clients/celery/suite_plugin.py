"""A pytest plugin with the exceptions to Celery's integration tests, and the reason for each."""

import pytest

CHILD_LOG = "it looks for the log of a prefork child in the parent process, and fails with Redis too"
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
        # It resets its flag after it has sent the task, and so fails if the worker is quicker.
        if item.name == "test_replaced_task_nesting_level_0":
            item.add_marker(pytest.mark.flaky(reruns=5))
    # These make workers in the tests' own process, where `get()` is refused from then on.
    items.sort(key=lambda item: item.name.startswith("test_django_fixup"))
