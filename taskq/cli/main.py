"""The entry point of the `taskq` command.

`SECTIONS` lists all subcommands. A subcommand's module is imported only when that subcommand runs,
which keeps start-up fast.
"""

import gc
import importlib
import io
import os
import sys
from collections.abc import Sequence
from typing import NamedTuple

import click

from taskq.cli import exits, last_words
from taskq.cli.terminal.output import note, print_json_line

# The heading of the most used commands. docs/reference/command-line.md begins with the same
# section.
COMMON = "Common commands"


class Listing(NamedTuple):
    """A command's entry in `taskq --help`, which is available without importing the command."""

    module: str  # The module that defines the command, relative to `taskq.cli`.
    summary: str  # The first sentence of the command's help. A test checks that the two match.


# The headings of `taskq --help`, and the commands below each.
SECTIONS: dict[str, dict[str, Listing]] = {
    COMMON: {
        "dev": Listing(
            "local.dev",
            "Run a broker, its web UI and a worker that restarts when your code changes.",
        ),
        "up": Listing(
            "local.up", "Start a broker or a cluster on this machine, and a worker for an app."
        ),
        "worker": Listing(
            "workers.worker", "Run the tasks of an app, or one function for each task of a queue."
        ),
        "submit": Listing("submit.submit", "Put a task into a queue and print its id."),
        "status": Listing("tasks.task", "Show the state and history of a task, and why it waits."),
        "tasks": Listing("tasks.tasks", "List or count tasks."),
        "cancel": Listing("tasks.actions", "Cancel tasks."),
        "dead": Listing("tasks.dead", "List, show, redrive and delete dead tasks."),
        "schedules": Listing("flow.schedules", "List, create, pause and trigger schedules."),
        "top": Listing("top.top", "Watch a cluster: members, rates, queues, workers."),
    },
    "Tasks": {
        "result": Listing("tasks.task", "Write the result of a task to standard output."),
        "search": Listing("tasks.tasks", "Find tasks by a tag or a text, newest first."),
        "signal": Listing("submit.signal", "Send a signal to a workflow."),
        "redrive": Listing("tasks.actions", "Make dead tasks ready again."),
        "run-now": Listing("tasks.actions", "Make scheduled and retrying tasks ready at once."),
        "delete": Listing("tasks.actions", "Delete tasks permanently, with their results."),
    },
    "Queues": {
        "stats": Listing("queues.stats", "Show counts by state, queues and workers."),
        "queues": Listing("queues.queues", "List, create, pause, resume, purge and delete queues."),
        "names": Listing("queues.stats", "Show counts, failures and run times by task name."),
        "workers": Listing("workers.workers", "List and stop workers."),
    },
    "Flow control": {
        "limits": Listing("flow.limits", "Manage rate and concurrency limits across all workers."),
        "lanes": Listing(
            "flow.lanes", "List and weight lanes, the tenants that share a queue's workers."
        ),
        "block": Listing("flow.blocks", "Block tasks by name or lane, without a deploy."),
        "unblock": Listing("flow.blocks", "Remove a block."),
        "blocks": Listing("flow.blocks", "List the active blocks."),
    },
    "Cluster": {
        "cluster": Listing(
            "members.cluster", "Show, add and remove members, change the leader, finish an upgrade."
        ),
        "backup": Listing(
            "backup.backup", "Take a backup of a running cluster, check it, restore it."
        ),
    },
    "Processes": {
        "check": Listing(
            "workers.check", "Check waiting workflows against your code before a deploy."
        ),
        "reload": Listing(
            "local.reload.reload",
            "Make `taskq up` load new code, and wait until its new worker serves.",
        ),
        "outbox": Listing(
            "workers.outbox", "Relay the submits that an application commits to its database."
        ),
        "broker": Listing(
            "node.broker", "Run a node from a configuration file (the same as tq-broker)."
        ),
        "compile": Listing(
            "node.compile", "Compile this installation, so that its nodes run faster."
        ),
        "config": Listing(
            "node.config", "Show the configuration of a node: every value and where it was set."
        ),
        "keys": Listing("node.keys", "Create API keys for auth.api_keys."),
        "encryption": Listing(
            "tasks.encryption", "Create keys for encrypted apps, and see which are in use."
        ),
        "certs": Listing("node.certs", "Create, renew and inspect TLS certificates."),
        "repair": Listing("node.repair", "Repair the data folder of a stopped node."),
    },
    "Other": {
        "demo": Listing(
            "local.demo.demo",
            "Run everything once: a cluster of three nodes, a worker and real work.",
        ),
        "maps": Listing("queues.maps", "List maps; read, set and delete their keys."),
        "completion": Listing("completion", "Print a shell completion script."),
    },
}

_MODULES = {
    name: listing.module for section in SECTIONS.values() for name, listing in section.items()
}


def summaries(heading: str) -> list[tuple[str, str]]:
    """Returns the name and the summary of each command in a section."""
    return [(name, listing.summary) for name, listing in SECTIONS[heading].items()]


def _import_command(name: str) -> click.Command:
    module = importlib.import_module(f"taskq.cli.{_MODULES[name]}")
    function_name = name.replace("-", "_") + "_command"
    command: click.Command = getattr(module, function_name)
    return command


class TaskqGroup(click.Group):
    """The top-level group, which imports commands on demand and lists them by section."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Returns the names of all commands, in the order of the help page."""
        return list(_MODULES)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Imports and returns a command, or returns None if the name is unknown."""
        return _import_command(cmd_name) if cmd_name in _MODULES else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Finds the command to run. The error for an unknown name suggests a similar command."""
        import difflib

        try:
            return super().resolve_command(ctx, args)
        except click.UsageError as error:
            similar = difflib.get_close_matches(args[0], _MODULES, n=1)
            if not similar or "Did you mean" in error.message:
                raise
            raise click.UsageError(f"{error.message} Did you mean {similar[0]!r}?", ctx) from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Writes the commands under their headings."""
        for heading in SECTIONS:
            with formatter.section(heading):
                formatter.write_dl(summaries(heading), col_max=12)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Writes the exit codes and the environment variables."""
        with formatter.section("Exit codes"):
            formatter.write_dl([(str(code), about) for code, about in exits.ABOUT])
        with formatter.section("Environment"):
            formatter.write_dl(
                [
                    (
                        "TASKQ_URL",
                        "cluster URL; unlike --url, it keeps the key out of the process list",
                    ),
                    ("TASKQ_API_KEY", "API key, if the URL has none; @FILE reads it from FILE"),
                    ("TASKQ_CA_FILE", "CA certificate that verifies the nodes, for taskqs://"),
                    (
                        "TASKQ_CERT_FILE, TASKQ_KEY_FILE",
                        "client certificate and key, if the nodes require one",
                    ),
                    ("TASKQ_BUILD", "pure or compiled; default: compiled if available"),
                    ("TASKQ_DEBUG", "1 shows tracebacks of errors"),
                    ("NO_COLOR", "1 disables colours"),
                ]
            )


def _show_version(ctx: click.Context, _: click.Parameter, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
        from taskq.cli.version import version_text

        click.echo(version_text())
        ctx.exit()


@click.group(
    cls=TaskqGroup,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the versions of package, protocol and storage format.",
)
def cli() -> None:
    """A task queue that needs no database.

    Start with `taskq dev shop:app`, where shop.py defines `app = taskq.App()`. If you have no app
    yet, `taskq demo` runs everything once.
    """


def run(arguments: Sequence[str]) -> int:
    """Runs the command line and returns the exit code."""
    try:
        outcome: object = cli.main(args=list(arguments), prog_name="taskq", standalone_mode=False)
    except click.exceptions.Exit as end:
        return end.exit_code
    except click.Abort:
        note("")
        return exits.INTERRUPTED
    except click.ClickException as raised:
        error = _with_advice(raised)
        text = io.StringIO()
        error.show(text)
        note(text.getvalue().removesuffix("\n"))
        if "--json" in arguments:
            document = {"kind": "UsageError", "message": error.format_message()}
            print_json_line({"error": document | {"exit": error.exit_code}})
        return error.exit_code
    except KeyboardInterrupt:
        note("")
        return exits.INTERRUPTED
    except Exception as error:  # noqa: BLE001 - outermost: reported in one sentence
        from taskq.cli.command import report  # Imported late, because it loads the client.

        return report(error, as_json=False)
    # With `standalone_mode=False`, click returns the code that a command passed to `ctx.exit`.
    return outcome if isinstance(outcome, int) else exits.OK


def _with_advice(error: click.ClickException) -> click.ClickException:
    """Adds advice on how to name the app, if `error` is about Celery's option `-A` or `--app`."""
    if not (isinstance(error, click.NoSuchOption) and error.option_name in ("-A", "--app")):
        return error
    if error.ctx is None or error.ctx.parent is None:
        # The option came before any subcommand, as in `taskq -A shop worker`.
        usage = "taskq worker"
    else:
        app_params = [
            param for param in error.ctx.command.params if "MODULE:APP" in (param.metavar or "")
        ]
        if not app_params:
            return error
        # Some commands take the app as `--app`, and others as a positional argument.
        usage = "--app" if isinstance(app_params[0], click.Option) else error.ctx.command_path
    advice = f"Write {usage} MODULE:APP, such as shop:app."
    return click.UsageError(f"{error.message.rstrip('.')}. {advice}", error.ctx)


def main() -> None:
    """Runs the `taskq` command, and exits the process."""
    # Exclude the objects created so far from garbage collection. Scanning them at exit would take a
    # tenth of a short command's time.
    gc.freeze()
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:  # The parent process closed this stream.
            setattr(sys, name, open(os.devnull, "w", encoding="utf-8"))  # noqa: SIM115 - stays open
    last_words.owns_process = True
    code = run(sys.argv[1:])
    last_words.drop_unwritten()
    last_words.exit_if_stuck(code)
    sys.exit(code)
