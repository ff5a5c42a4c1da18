"""`manage.py taskq_outbox`: `taskq outbox` for a database of the project."""

from __future__ import annotations

import argparse
import sys
from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError

from taskq.cli.main import run
from taskq.contrib.django.options import read_options

_ACTIONS = ("relay", "list", "retry", "drop")


class Command(BaseCommand):
    """Passes its arguments on."""

    help = "Relay, list, retry or drop the rows of the outbox. Takes the options of `taskq outbox`."

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Adds the options."""
        parser.add_argument("--backend", default="default", help="The alias in the setting TASKS.")
        parser.add_argument("action", choices=_ACTIONS)
        parser.add_argument(
            "words",
            nargs=argparse.REMAINDER,
            help="The action's options. --database takes an alias in the setting DATABASES.",
        )

    def handle(self, *_: str, backend: str, action: str, words: list[str], **__: Any) -> None:
        """Runs the action, and exits with its code."""
        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        parser.add_argument("--database", action="append")
        given, rest = parser.parse_known_args(words)
        tasks = getattr(settings, "TASKS", {})
        if backend not in tasks and backend != "default":
            raise CommandError(f"TASKS has no backend {backend!r}.")
        params = tasks.get(backend, {})
        is_ours = params.get("BACKEND", "").startswith("taskq.")
        configured = read_options(backend, params if is_ours else {})
        aliases = given.database or configured.databases or ["default"]
        if action != "relay" and len(aliases) > 1:
            raise CommandError(f"Pass --database with one of {', '.join(aliases)}.")
        arguments = [f"--database=django:{alias}" for alias in aliases]
        if action == "relay" and configured.url:
            arguments.append(f"--url={configured.url}")
        if code := run(["outbox", action, *arguments, *rest]):
            sys.exit(code)
