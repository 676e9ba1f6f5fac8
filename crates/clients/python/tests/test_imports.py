import ast
import subprocess
import sys
from pathlib import Path

PACKAGE = Path(__file__).parents[1] / "src/laneway"


def test_the_import_contracts_hold():
    # The linter would configure this process's logging.
    code = "from importlinter.cli import lint_imports; raise SystemExit(lint_imports(no_cache=True))"
    subprocess.run([sys.executable, "-c", code], cwd=Path(__file__).parents[1], check=True)


def test_the_library_imports_neither_django_nor_the_worker_command():
    code = "import sys, laneway; assert not sys.modules.keys() & {'django', 'laneway._command'}"
    subprocess.run([sys.executable, "-c", code], check=True)


def file_of(path):
    return next((each for each in (path.with_suffix(".py"), path / "__init__.py") if each.exists()), None)


def imported_by(file):
    """Includes the imports for types and those inside functions. The package's own are all relative."""
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.ImportFrom) and node.level:
            source = file.parents[node.level - 1].joinpath(*(node.module or "").split("."))
            # `_views` is only a stub, which imports no module of a cycle.
            names = (each.name for each in node.names if each.name != "_views")
            yield from (file_of(source / name) or file_of(source) for name in names)


def cycles(package):
    """The largest sets of files that all reach each other through imports."""
    reached = {file: set(imported_by(file)) for file in package.rglob("*.py")}
    for via, onward in reached.items():
        for files in reached.values():
            if via in files:
                files |= onward
    return {frozenset(each for each in files if file in reached[each]) for file, files in reached.items()}


def test_no_cycle_of_imports_has_more_than_five_files():
    largest = max(cycles(PACKAGE), key=len)
    assert len(largest) <= 5, sorted(str(each.relative_to(PACKAGE)) for each in largest)
