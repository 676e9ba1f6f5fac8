"""Imports the module of a task that this process has not seen yet."""

from __future__ import annotations

import ast
import importlib.util
import pkgutil
from importlib.machinery import ModuleSpec


def import_module_of(path: str) -> None:
    """A sender chooses the path, so a module is imported only if its source defines such a task."""
    module, _, name = path.rpartition(".")
    if not module or not all(part.isidentifier() and part != "__main__" for part in path.split(".")):
        return
    try:
        spec = _find_spec(module)
        get_source = getattr(spec and spec.loader, "get_source", None)
        source = get_source and get_source(module)
    except (ImportError, ValueError):
        return
    if source and _defines_task(source, name):
        importlib.import_module(module)


def _find_spec(module: str) -> ModuleSpec | None:
    """Unlike `importlib.util.find_spec`, it does not import the parent packages."""
    first, *rest = module.split(".")
    spec = importlib.util.find_spec(first)
    for part in rest:
        if not spec:
            return None
        name, finders = (
            f"{spec.name}.{part}",
            map(pkgutil.get_importer, spec.submodule_search_locations or []),
        )
        spec = next((found for each in finders if each and (found := each.find_spec(name))), None)
    return spec


def _defines_task(source: str, name: str) -> bool:
    return any(
        # A project may wrap Django's decorator in one of its own.
        "django.tasks" in source or any("task" in ast.unparse(each) for each in node.decorator_list)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)) and node.name == name
    )
