"""The variables of the group `worker`, such as TASKQ_WORKER__CONCURRENCY, as a node reads them."""

from __future__ import annotations

import difflib
import os
from typing import Any

import click

from taskq.cli.command import Command
from taskq.cli.terminal.output import note
from taskq.text.spelling import plain

PREFIX = "TASKQ_WORKER__"
# The key in `ctx.meta` of the arguments as they were typed.
ARGUMENTS = "taskq.worker.arguments"


class WorkerCommand(Command):
    """A command whose options can be set by these variables. Their names may be in lower case, and
    Docker may leave quotes around the values. It warns of a variable that no option has."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Reads the environment, then the command line."""
        ctx.meta[ARGUMENTS] = list(args)
        known: list[Any] = [param.envvar for param in self.params if param.envvar]
        for written, value in tuple(os.environ.items()):
            name = plain(written).upper().replace("-", "_")
            if not name.startswith(PREFIX):
                continue
            os.environ[name] = plain(value)
            if name not in known:
                near = difflib.get_close_matches(name, known, 1)
                hint = f"; did you mean {near[0]}?" if near else "."
                note(f"Warning: the variable {written} is not a worker setting{hint}")
        return super().parse_args(ctx, args)
