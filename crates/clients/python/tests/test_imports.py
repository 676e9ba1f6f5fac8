import subprocess
import sys
from pathlib import Path


def test_the_import_contracts_hold():
    # The linter would configure this process's logging.
    code = "from importlinter.cli import lint_imports; raise SystemExit(lint_imports(no_cache=True))"
    subprocess.run([sys.executable, "-c", code], cwd=Path(__file__).parents[1], check=True)
