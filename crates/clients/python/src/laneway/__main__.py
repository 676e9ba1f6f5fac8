"""`python -m laneway work shop.jobs` runs the jobs and handlers that modules declare."""

import argparse
import sys

from . import _command


def main() -> int:
    parser = argparse.ArgumentParser("python -m laneway")
    commands = parser.add_subparsers(dest="command", required=True)
    work = commands.add_parser("work", help=_command.ABOUT, description=_command.ABOUT)
    work.add_argument("modules", nargs="+", metavar="MODULE", help="such as shop.jobs")
    _command.add_flags(work)
    return _command.run(parser.parse_args())


if __name__ == "__main__":
    sys.exit(main())
