"""Writes `_wire.py`, `_views.pyi` and `api.py` from a broker's OpenAPI: `generate.py URL [--check]`."""

import ast
import json
import keyword
import re
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parent.parent
PACKAGE = ROOT / "src/laneway"
COMMAND = "cargo xtask libraries --generate"
HEADER = f"# Generated from the broker's OpenAPI document by `{COMMAND}`. Do not edit.\n"
CODEGEN = """datamodel_code_generator --input-file-type openapi --output-model-type typing.TypedDict
    --target-python-version 3.10 --enum-field-as-literal all --no-use-closed-typed-dict
    --use-typed-nullable-map-values --no-formatters --disable-warnings --ignore-pyproject"""
API = '''"""A request for each route, to pass to a client's `call`, and the types of the JSON bodies."""

from __future__ import annotations

from typing import Any

from ._request import Request as Request
from ._wire import *
'''
VIEWS = '''# mypy: disable-error-code="misc, overload-overlap, override"
"""The types of the plain dicts that methods such as `info` return.

Programs use them both as `dict[str, Any]` and as the types of `laneway.api`, which only a subclass of `Any`
allows. As in typeshed, `X | Any` is a value that may be `None`, and that needs no check for it.
Each name is such a union too, so that a list of it passes for a list of either type.
"""

from typing import Any, Literal, TypeAlias, TypeVar, overload

from . import _wire as wire

_T = TypeVar("_T")

class List(list[_T], Any): ...
class Dict(dict[str, _T], Any): ...
'''
RETURNED = "FoundMessage Job Queue QueueDetailWithLaneCount Schedule Topic TopicSubscription Workflow"
SCALARS = {"string": "str", "integer": "int", "number": "float", "boolean": "bool"}


def run(command: str, text: str) -> str:
    args = [sys.executable, "-m", *command.split()]
    return subprocess.run(
        args, input=text, stdout=subprocess.PIPE, encoding="utf-8", check=True, cwd=ROOT
    ).stdout


def types(document: Any) -> str:
    text = run(CODEGEN, json.dumps(document))
    # The library does not depend on typing_extensions.
    return text[text.index("from __future__") :].replace("from typing_extensions ", "from ._request ")


def views(wire: str) -> str:
    """A class for each `TypedDict` that is in `RETURNED`, or is part of one."""
    nodes = ast.parse(wire).body
    classes = {node.name: node for node in nodes if isinstance(node, ast.ClassDef)}
    names, text = RETURNED.split(), VIEWS

    def rename(found: re.Match[str]) -> str:
        name = found[0]
        if name in classes and name not in names:
            names.append(name)
        if name in classes or name in ("Any", "Literal") or name.startswith("'"):
            return name
        return {"None": "Any", "list[": "List[", "dict[str, ": "Dict["}.get(name, f"wire.{name}")

    # `rename` appends to the list.
    for name in names:
        keys: dict[str, list[str]] = {}
        for field in classes[name].body:
            if isinstance(field, ast.AnnAssign):
                kind = re.sub(r"^NotRequired\[(.*)]$", r"\1", ast.unparse(field.annotation))
                kind = re.sub(r"'.*?'|\b[A-Z]\w*|list\[|dict\[str, ", rename, kind)
                keys.setdefault(kind, []).append(ast.unparse(field.target))
        text += f"{name}: TypeAlias = _{name} | Any\nclass _{name}(Dict[Any]):\n"
        for key, kind in [*((f"Literal{each}", kind) for kind, each in keys.items()), ("str", "Any")]:
            text += f"    @overload\n    def __getitem__(self, key: {key}, /) -> {kind}: ...\n"
    return text


def hint(schema: Any) -> str:
    if schema == {}:
        return "Any"
    if "$ref" in schema:
        return str(schema["$ref"].rsplit("/", 1)[1])
    if schema["type"] == "array":
        return f"list[{hint(schema['items'])}]"
    if schema["type"] == "object":
        return f"dict[str, {hint(schema['additionalProperties'])}]"
    return SCALARS[schema["type"]]


def snake_case(name: str) -> str:
    name = "_".join(re.findall("[A-Z]?[a-z0-9]+", name)).lower()
    return f"{name}_" if keyword.iskeyword(name) else name


def function(method: str, path: str, operation: Any) -> str:
    responses = [each for status, each in operation["responses"].items() if status.startswith("2")]
    contents = [each.get("content", {}) for each in responses]
    if any("application/octet-stream" in content or "text/event-stream" in content for content in contents):
        # A backup and a job's events are streams, which may not fit into memory.
        return ""
    results = [hint(each["schema"]) for content in contents for each in content.values()]
    result = " | ".join(dict.fromkeys(results + ["None"] * ({} in contents)))
    parameters = operation.get("parameters", [])
    names = [snake_case(name) for name in re.findall("{(.+?)}", path)]
    query = {each["name"]: hint(each["schema"]) for each in parameters if each["in"] == "query"}
    signature = [f"{name}: str" for name in names]
    options = [f"{snake_case(name)}: {kind} | None = None" for name, kind in query.items()]
    args = [repr(method.upper()), repr(path), f"[{', '.join(names)}]"]
    args.append("{" + ", ".join(f"{name!r}: {snake_case(name)}" for name in query) + "}")
    if body := operation.get("requestBody"):
        kind = hint(body["content"]["application/json"]["schema"])
        # Lists are invariant, so the wider type alone would reject the one that release 0.7 had.
        options.insert(0, f"body: {kind}" + (" | ReceiptsRequest" if kind == "ReleaseRequest" else ""))
        args.append("body")
    if any("text/plain" in content for content in contents):
        args.append("is_text=True")
    signature += ["*", *options] if options else []
    return (
        f"def {snake_case(f'{method} {path}')}({', '.join(signature)}) -> Request[{result}]:\n"
        f'    """{operation["summary"]}"""\n'
        f"    return Request({', '.join(args)})\n"
    )


def main() -> None:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"{sys.argv[1]}/openapi.json", timeout=60
    ) as response:
        document = json.load(response)
    functions = [
        function(method, path, operation)
        for path, operations in document["paths"].items()
        for method, operation in operations.items()
    ]
    wire = types(document)
    sources = {"_wire.py": wire, "_views.pyi": views(wire), "api.py": API + "".join(functions)}
    for name, source in sources.items():
        options = f"--quiet --no-cache --stdin-filename src/laneway/{name}"
        text = run(f"ruff format {options}", run(f"ruff check --select I --fix {options}", HEADER + source))
        if "--check" not in sys.argv:
            (PACKAGE / name).write_text(text, encoding="utf-8")
        elif (PACKAGE / name).read_text(encoding="utf-8") != text:
            sys.exit(f"{name} is stale: run `{COMMAND}`")


if __name__ == "__main__":
    main()
