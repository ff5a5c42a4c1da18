"""`manage.py taskq_worker`: `taskq worker` for the tasks of a Django project."""

from __future__ import annotations

import argparse
import sys
import traceback
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import click
from django.apps import apps
from django.conf import settings
from django.core.management.base import BaseCommand, CommandError

from taskq.cli.local.reloader import folders_of, run_reloading
from taskq.cli.main import run
from taskq.cli.workers.worker import worker_command
from taskq.contrib.django import worker
from taskq.functions.django_setup import pass_script_on
from taskq.functions.target import WorkerError

# The options of `taskq worker` that are passed on as they are given.
_PASSED = [
    one for one in worker_command.params if isinstance(one, click.Option) and one.name != "reload"
]


class Command(BaseCommand):
    """Runs a worker until a signal stops it."""

    help = "Run the project's tasks. Takes the options of `taskq worker`."

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Adds the options."""
        parser.add_argument("--backend", default="default", help="The alias in the setting TASKS.")
        parser.add_argument(
            "--reload",
            action=argparse.BooleanOptionalAction,
            help="Restart when a source file changes. Default: the setting DEBUG.",
        )
        parser.add_argument(
            "--no-outbox", action="store_true", help="Do not relay the outboxes of the backend."
        )
        for option in _PASSED:
            action = "store_true" if option.is_flag else "append" if option.multiple else "store"
            text = (option.help or "").replace("%", "%%")
            parser.add_argument(*option.opts, dest=option.name, action=action, help=text)

    def handle(self, *_: str, backend: str, reload: bool | None, **options: Any) -> None:
        """Runs the worker, and exits with its code."""
        target = f"{worker.__name__}:backends.{backend}"
        # Not `auto`: a task that is found later may be a plain function.
        options["executor"] = options["executor"] or "process"
        try:
            databases = worker.backend_of(backend).configured.databases
            if not (options["outbox"] or options["no_outbox"]):
                options["outbox"] = [f"django:{alias}" for alias in databases]
            arguments = [target, *_words(options)]
            worker_command.make_context("worker", list(arguments))
        except WorkerError as error:
            raise CommandError(str(error)) from None
        except click.UsageError as error:
            raise CommandError(error.format_message(), returncode=error.exit_code) from None
        if _is_from_command_line():
            pass_script_on(worker.__name__)
        if settings.DEBUG if reload is None else reload:
            code = run_reloading(target, arguments, as_json=options["as_json"], folders=_folders())
        else:
            code = run(["worker", *arguments])
        if code:
            sys.exit(code)


def _is_from_command_line() -> bool:
    """Whether `manage.py` or the like runs, with this command or with one that calls it. Any other
    program that uses `call_command` must not be run again."""
    entry = BaseCommand.run_from_argv.__code__
    return any(frame.f_code is entry for frame, _ in traceback.walk_stack(None))


def _words(options: Mapping[str, Any]) -> Iterator[str]:
    for option in _PASSED:
        given = options[str(option.name)]
        if given is True:
            yield option.opts[0]
        elif given is not None and given is not False:
            values = given if isinstance(given, list | tuple) else [given]
            yield from (f"{option.opts[0]}={value}" for value in values)


def _folders() -> list[Path]:
    """The folders of the settings and of the project's own apps."""
    names = [app.name for app in apps.get_app_configs() if app.label != "taskq"]
    modules = filter(None, [settings.SETTINGS_MODULE, *names])
    return sorted({one for name in modules for one in folders_of(name)})
