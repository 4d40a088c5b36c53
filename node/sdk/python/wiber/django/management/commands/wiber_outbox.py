import argparse
import dataclasses
import json
from datetime import datetime
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import DatabaseError, connections

from wiber import WiberError, outbox
from wiber.django.options import entries


def _since(text: str) -> datetime | None:
    try:
        return None if text == "none" else datetime.fromisoformat(text)
    except ValueError:
        raise argparse.ArgumentTypeError("write a time such as 2026-11-27T14:38:30Z, or none") from None


class Command(BaseCommand):
    help = "Shows the state of the outbox, resumes it after a restore of Wiber, or makes a copy of it independent."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("action", nargs="?", default="status", choices=["status", "resume", "renew-identity"])
        parser.add_argument("--backend", default="default", help="the alias in TASKS (default: default)")
        parser.add_argument(
            "--since",
            type=_since,
            default=argparse.SUPPRESS,
            metavar="TIME|none",
            help="for resume: relay the kept rows again that were relayed since this time, by default in TIME_ZONE",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        backend = next((of for of in entries() if of.alias == options["backend"]), None)
        if not backend or not backend.outbox:
            raise CommandError(f"TASKS[{options['backend']!r}] is no wiber.django.Backend with the option OUTBOX")
        if (options["action"] == "resume") != ("since" in options):
            raise CommandError("write resume --since with the restored moment, or resume --since none to repeat no job")
        connection = connections[backend.outbox]
        try:
            if options["action"] == "resume":
                count = outbox.resume(connection, options["since"], client=backend.client)
                self.stdout.write(f"The outbox belongs to this cluster. Rows that are relayed again: {count}")
            elif options["action"] == "renew-identity":
                outbox.renew_identity(connection)
                self.stdout.write("The outbox has a new identity.")
            else:
                self.stdout.write(json.dumps(dataclasses.asdict(outbox.status(connection))))
        except (WiberError, DatabaseError) as error:
            raise CommandError(str(error)) from error
