"""Runs the commands in docs/benchmarks.md on one binary, and replaces the tables below them.

A table that is already from this binary and command is skipped, so a stopped run can continue.
"""

import argparse
import hashlib
import os
import re
import subprocess
import sys
from itertools import groupby
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/benchmarks.md"
BLOCK = re.compile(
    r"```sh\n(?P<command>[^`]+)```\n\n(?P<figures><!-- figures (?P<stamp>\w*) ?-->\n.*?<!-- end -->)",
    re.DOTALL,
)


def tables(output: str) -> str:
    groups = groupby(output.splitlines(), key=lambda line: line.startswith("|"))
    return "".join("\n".join(lines) + "\n\n" for is_table, lines in groups if is_table)


def write(command: str, figures: str) -> None:
    # The page may have been edited while the command ran.
    page = PAGE.read_text(encoding="utf-8")
    start, end = next(it for it in BLOCK.finditer(page) if it["command"] == command).span("figures")
    PAGE.write_text(page[:start] + figures + page[end:], encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the path that `cargo xtask dist --binary-only` prints")
    parser.add_argument("--only", metavar="TEXT", help="run the commands with this text, even if they have run")
    options = parser.parse_args()
    if not options.binary.is_file():
        parser.error(f"there is no file {options.binary}")
    blocks = BLOCK.finditer(PAGE.read_text(encoding="utf-8"))
    chosen = [block for block in blocks if (options.only or "") in block["command"]]
    if not chosen:
        parser.error(f"no command in {PAGE} matches")
    binary = options.binary.read_bytes()
    environment = os.environ | {"BINARY": str(options.binary.resolve())}
    failed = []
    for block in chosen:
        command = block["command"]
        stamp = hashlib.sha256(binary + command.encode()).hexdigest()[:12]
        if block["stamp"] == stamp and not options.only:
            continue
        print(f"=== {command}", end="", flush=True)
        run = subprocess.run(["sh", "-ec", command], cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)
        print(run.stdout, flush=True)
        if run.returncode == 0:
            write(command, f"<!-- figures {stamp} -->\n\n{tables(run.stdout)}<!-- end -->")
        else:
            failed.append(command)
    if failed:
        sys.exit("These commands failed, so their tables are unchanged:\n" + "".join(failed))


if __name__ == "__main__":
    main()
