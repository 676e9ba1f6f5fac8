"""Laneway as a Django application: add `"laneway.django"` to `INSTALLED_APPS`.

`client` is the `Client` of the setting `LANEWAY`, `queue` its default queue, and `job` is `queue.job`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

__all__ = ["client", "job", "queue"]

if TYPE_CHECKING:
    from . import _client

    client = _client.client()
    queue = client.message_queue("")
    job = queue.job
else:

    def __getattr__(name: str) -> object:
        # `import laneway` loads this package, also without Django or from a settings module.
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from . import _client, _settings

        client = _client.client()
        queue = client.message_queue(_settings.read()["QUEUE"])
        return {"client": client, "queue": queue, "job": queue.job}[name]
