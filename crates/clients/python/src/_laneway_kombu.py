"""Adds Laneway's URL schemes to kombu, which has no entry point for transports.

`laneway-kombu.pth` or `_laneway_start` calls this when kombu is imported. It is outside the package
`laneway`, so that a program with another broker does not load that.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from typing import Any, cast

# Python holds its import lock while it calls a finder.
_is_searching = False


class _Loader:
    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        self._loader.exec_module(module)
        aliases = getattr(module, "TRANSPORT_ALIASES", {})
        for scheme in ("laneway", "laneways"):
            aliases.setdefault(scheme, "laneway.celery:Transport")
        if "airflow" in sys.modules:
            # Airflow forks to send, and allows that a second. An import of aiohttp would take much of it.
            importlib.import_module("laneway")


def find_spec(name: str, path: Sequence[str] | None) -> ModuleSpec | None:
    """Returns what the other finders find, with a loader that also adds the schemes."""
    global _is_searching
    if _is_searching:
        return None
    _is_searching = True
    try:
        for finder in sys.meta_path:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, None)):
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = cast(Any, _Loader(spec.loader))
                return spec
        return None
    finally:
        _is_searching = False
