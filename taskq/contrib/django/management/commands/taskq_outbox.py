"""Implements `manage.py taskq_outbox`, which runs `taskq outbox` on the project's databases.

The action `relay` sends the rows of the outbox table to the cluster. The other actions inspect and
repair the table.
"""

import argparse
import sys

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError

from taskq.cli.main import run
from taskq.contrib.django.options import read_options

_ACTIONS = ("relay", "list", "retry", "drop")


class Command(BaseCommand):
    """Calls `taskq outbox` with the databases and the cluster URL from Django's settings."""

    help = "Relay, list, retry or drop the rows of the outbox. Takes the options of `taskq outbox`."

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Adds the options."""
        parser.add_argument(
            "--backend", default="default", help="The backend's alias in the setting TASKS."
        )
        parser.add_argument("action", choices=_ACTIONS)
        parser.add_argument(
            "words",
            nargs=argparse.REMAINDER,
            help="The action's options. --database takes an alias in the setting DATABASES.",
        )

    def handle(self, *_: str, backend: str, action: str, words: list[str], **__: object) -> None:
        """Runs the action, and exits with its code."""
        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        parser.add_argument("--database", action="append")
        parsed, other_arguments = parser.parse_known_args(words)
        backends = getattr(settings, "TASKS", {})
        # The outbox also works without a taskq backend in `TASKS`. It then uses default options.
        if backend not in backends and backend != "default":
            raise CommandError(f"TASKS has no backend {backend!r}.")
        params = backends.get(backend, {})
        is_taskq_backend = params.get("BACKEND", "").startswith("taskq.")
        configured = read_options(backend, params if is_taskq_backend else {})
        aliases = parsed.database or configured.databases or ["default"]
        if action != "relay" and len(aliases) > 1:
            raise CommandError(f"Pass --database with one of {', '.join(aliases)}.")
        arguments = [f"--database=django:{alias}" for alias in aliases]
        if action == "relay" and configured.url:
            arguments.append(f"--url={configured.url}")
        exit_code = run(["outbox", action, *arguments, *other_arguments])
        if exit_code:
            sys.exit(exit_code)
