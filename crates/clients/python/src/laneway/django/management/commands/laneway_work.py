import sys
from argparse import ArgumentParser, Namespace
from typing import Any

from django.core.management.base import BaseCommand

from ...._command import main as command
from ...._command.discovery import DJANGO_MODULES


class Command(BaseCommand):
    help = "Runs the jobs and handlers in each application's jobs.py, until SIGTERM or Ctrl-C."
    # The checks import the views. A child process does not, and must find the same jobs.
    requires_system_checks = ()

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("modules", nargs="*", metavar="MODULE", help="further modules with jobs")
        command.add_flags(parser)

    def handle(self, *, modules: list[str], **options: Any) -> None:
        args = Namespace(modules=[DJANGO_MODULES, *modules], **options)
        # After `call_command`, the process may live on.
        if status := command.run(args, exits=self._called_from_command_line):
            sys.exit(status)
