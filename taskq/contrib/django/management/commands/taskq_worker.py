"""Implements `manage.py taskq_worker`, which runs `taskq worker` for a Django project's tasks."""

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

from taskq.cli import last_words
from taskq.cli.local.workers.reloader import folders_of, run_reloading
from taskq.cli.main import run
from taskq.cli.workers.worker import worker_command
from taskq.contrib.django import worker
from taskq.functions.django_setup import pass_script_on
from taskq.functions.target import WorkerError

# The options of `taskq worker` that this command accepts and forwards unchanged.
_FORWARDED_OPTIONS = [
    option
    for option in worker_command.params
    if isinstance(option, click.Option) and option.name != "reload"
]


class Command(BaseCommand):
    """Runs a worker until a signal stops it."""

    help = "Run the project's tasks. Takes the options of `taskq worker`."

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Adds the options."""
        parser.add_argument(
            "--backend", default="default", help="The backend's alias in the setting TASKS."
        )
        parser.add_argument(
            "--reload",
            action=argparse.BooleanOptionalAction,
            help="Restart when a source file changes. Default: the setting DEBUG.",
        )
        parser.add_argument(
            "--no-outbox",
            action="store_true",
            help="Do not send the tasks in the backend's outbox tables to the cluster.",
        )
        for option in _FORWARDED_OPTIONS:
            if option.is_flag:
                action = "store_true"
            elif option.multiple:
                action = "append"
            else:
                action = "store"
            # argparse treats "%" in a help text as the start of a placeholder.
            text = (option.help or "").replace("%", "%%")
            parser.add_argument(*option.opts, dest=option.name, action=action, help=text)

    def handle(self, *_: str, backend: str, reload: bool | None, **options: Any) -> None:
        """Runs the worker, and exits with its code."""
        target = f"{worker.__name__}:backends.{backend}"
        # Default to a process pool, which can run any task. `taskq worker` would choose an executor
        # for the tasks that are known at startup, but Django tasks can also be discovered later.
        options["executor"] = options["executor"] or "process"
        try:
            databases = worker.backend_of(backend).configured.databases
            if not (options["outbox"] or options["no_outbox"]):
                options["outbox"] = [f"django:{alias}" for alias in databases]
            arguments = [target, *_to_arguments(options)]
            worker_command.make_context("worker", list(arguments))  # validates the arguments
        except WorkerError as error:
            raise CommandError(str(error)) from None
        except click.UsageError as error:
            raise CommandError(error.format_message(), returncode=error.exit_code) from None
        if _is_from_command_line():
            # Have the worker's child processes run `manage.py` too, to set up Django the same way.
            pass_script_on(worker.__name__)
        if reload is None:
            reload = settings.DEBUG
        if reload:
            code = run_reloading(target, arguments, as_json=options["as_json"], folders=_folders())
        else:
            # This is false after `call_command`, whose caller may continue.
            last_words.owns_process = self._called_from_command_line
            code = run(["worker", *arguments])
            last_words.exit_if_stuck(code)
        if code:
            sys.exit(code)


def _is_from_command_line() -> bool:
    """Returns whether the process was started as a management command, such as by `manage.py`.

    The result is also True if another management command calls this command. It is False for an
    ordinary script that uses `call_command`.
    """
    entry = BaseCommand.run_from_argv.__code__
    return any(frame.f_code is entry for frame, _ in traceback.walk_stack(None))


def _to_arguments(options: Mapping[str, Any]) -> Iterator[str]:
    """Converts parsed options back to command-line arguments for `taskq worker`."""
    for option in _FORWARDED_OPTIONS:
        parsed = options[str(option.name)]
        if parsed is True:
            yield option.opts[0]
        elif parsed is not None and parsed is not False:
            values = parsed if isinstance(parsed, list | tuple) else [parsed]
            yield from (f"{option.opts[0]}={value}" for value in values)


def _folders() -> list[Path]:
    """Returns the folders of the settings and the project's apps, for `--reload` to watch."""
    names = [app.name for app in apps.get_app_configs() if app.label != "taskq"]
    modules = filter(None, [settings.SETTINGS_MODULE, *names])
    return sorted({folder for name in modules for folder in folders_of(name)})
