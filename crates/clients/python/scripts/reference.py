"""Writes the reference into the given folder with pdoc, and fails if it has a broken link."""

import importlib
import inspect
import re
import sys
import types
import warnings
from pathlib import Path

import laneway
from laneway import api

MODULES = ["laneway", "laneway.testing", "laneway.api"]


def export_options() -> None:
    """Lists the types behind `**options`, which the package does not export."""
    for name, value in vars(importlib.import_module("laneway._async")).items():
        if inspect.isclass(value) and issubclass(value, dict) and name.endswith(("Options", "Settings")):
            setattr(laneway, name, value)
            laneway.__all__.append(name)


def render() -> dict[str, str]:
    # Only `cargo xtask docs` installs it, so mypy must not look for it.
    pdoc = importlib.import_module("pdoc")
    # This module exists only for type checkers, and mirrors `api`.
    views = sys.modules["laneway._views"] = types.ModuleType("laneway._views")
    vars(views).update({name: value for name, value in vars(api).items() if name[0].isupper()}, List=list)
    export_options()
    # pdoc shows such members and annotations all the same.
    warnings.filterwarnings("ignore", "Cannot determine where|Error parsing type annotation")
    pdoc.render.configure(docformat="markdown", show_source=False, search=False)
    modules = {name: pdoc.doc.Module.from_name(name) for name in MODULES}
    for each in modules["laneway"].classes:
        # pdoc would leave out the methods of private base classes.
        each.own_members = [one for one in each.members.values() if one.taken_from[0].startswith("laneway")]
    pages = {
        name.replace(".", "/") + ".html": pdoc.render.html_module(module, modules)
        for name, module in modules.items()
    }
    return {**pages, "index.html": pdoc.render.html_index(modules)}


def broken_links(pages: dict[Path, str]) -> set[str]:
    anchors = {path: {"", *re.findall(r'id="([^"]+)"', html)} for path, html in pages.items()}
    broken: set[str] = set()
    for path, html in pages.items():
        # pdoc leaves a name that it cannot find as plain code.
        broken.update(re.findall(r"<code>(laneway\.[\w.]+)", html))
        for link in set(re.findall(r'<a [^>]*href="([^":]+)"', html)):
            file, _, anchor = link.partition("#")
            if anchor not in anchors.get((path.parent / file).resolve() if file else path, ()):
                broken.add(f"{link} in {path.name}")
    return broken


def main() -> None:
    pages = {Path(sys.argv[1], name).resolve(): html for name, html in render().items()}
    for path, html in pages.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(html, encoding="utf-8")
    if broken := broken_links(pages):
        sys.exit("broken links: " + ", ".join(sorted(broken)))


if __name__ == "__main__":
    main()
