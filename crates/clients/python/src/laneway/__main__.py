"""`python -m laneway work shop.jobs` runs the jobs and handlers that modules declare."""

import argparse
import sys

from ._command import main as command


def main() -> int:
    parser = argparse.ArgumentParser("python -m laneway")
    commands = parser.add_subparsers(dest="command", required=True)
    work = commands.add_parser("work", help=command.ABOUT, description=command.ABOUT)
    work.add_argument("modules", nargs="+", metavar="MODULE", help="such as shop.jobs")
    command.add_flags(work)
    return command.run(parser.parse_args())


if __name__ == "__main__":
    sys.exit(main())
