"""A pytest plugin with the exceptions to Celery's integration tests, and the reason for each."""

import inspect
from pathlib import Path
from typing import Any

import pytest
from celery.app.utils import Settings

FILES_NOT_RUN = {
    "test_backend.py": "it tests only Azure's backend, and cannot be imported without that SDK",
    "test_request_backend_down.py": "it uses no broker of the test run, but connects to a fixed address",
    "test_native_delayed_delivery_binding.py": "it calls RabbitMQ's management API at a fixed address",
    "test_quorum_queue_*.py": "it tests RabbitMQ's quorum queues",
    "test_rabbitmq_*.py": "they test RabbitMQ, at fixed addresses or in Docker",
}
CHILD_LOG = "it looks for the log of a prefork child in the parent process, and fails with Redis too"
NOT_RUN = {
    "test_redis_subscribed_channels_leak": "it counts the channels of Redis's backend",
    "test_chord_on_error": "it reads the chord's parts from Redis",
    "test_trace_log_arguments::test_task_success": CHILD_LOG,
    "test_trace_log_arguments::test_task_failed": CHILD_LOG,
    "test_scheduled": "it expects a worker to hold a task until its ETA, which Laneway does instead",
    "test_error_propagates_from_chord": "Celery's own bug 6437, which it expects only with Redis",
    "test_run_worker": "it uses no broker of the test run, but connects to a fixed address",
}
# Celery 5.6 expects these to time out, but they must pass here.
MUST_PASS = {"test_group_results_in_chain", "test_nested_chain_group_lone"}
# Their tests of chains and chords skip themselves without Redis. `-m redis_guard` selects those.
GUARDED_FILES = {"test_canvas.py", "test_group_chains.py", "test_tasks.py"}


class UrlLikeRedis(str):
    def startswith(self, prefix: Any, *bounds: Any) -> bool:
        return prefix in ("redis", ("redis", "rpc")) or super().startswith(prefix, *bounds)


def has_redis_guard(item: Any) -> bool:
    if item.path.name not in GUARDED_FILES:
        return False
    return hasattr(item.cls, "require_redis") or "Requires redis" in inspect.getsource(item.function)


@pytest.fixture(autouse=True)  # type: ignore[misc]  # pytest is not installed where mypy runs.
def lift_redis_guard(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.node.get_closest_marker("redis_guard"):
        read = Settings.result_backend.fget
        monkeypatch.setattr(Settings, "result_backend", property(lambda conf: UrlLikeRedis(read(conf))))


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "redis_guard: Celery runs it only with Redis")


def pytest_itemcollected(item: pytest.Item) -> None:
    if has_redis_guard(item):
        item.add_marker("redis_guard")


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    return any(map(collection_path.match, FILES_NOT_RUN)) or None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        for name, reason in NOT_RUN.items():
            if item.nodeid.endswith(f"::{name}"):
                item.add_marker(pytest.mark.skip(reason=reason))
        if item.name in MUST_PASS:
            item.own_markers = [marker for marker in item.own_markers if marker.name != "xfail"]
        if item.name == "test_nested_group_chord_body_chain" and item.get_closest_marker("xfail"):
            item.add_marker(pytest.mark.skip(reason="in 5.6 it demands the timeout of Celery's bug 6734"))
        # It resets its flag after it has sent the task, and so fails if the worker is quicker.
        if item.name == "test_replaced_task_nesting_level_0":
            item.add_marker(pytest.mark.flaky(reruns=5))
    # These make workers in the tests' own process, where `get()` is refused from then on.
    items.sort(key=lambda item: item.name.startswith("test_django_fixup"))
