import functools
from typing import Any

from django.core.management.base import BaseCommand, CommandParser

from wiber import command
from wiber.django.work import load


class Command(BaseCommand):
    help = "Runs the tasks of the installed applications, and the relay of the outbox, until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: CommandParser) -> None:
        command.add_options(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        command.work(options, functools.partial(load, options["queues"]))
