"""Completion in shells: `taskq completion`, and the values that only the cluster knows."""

from __future__ import annotations

from typing import Any

import click
from click.shell_completion import CompletionItem, get_completion_class

from taskq.cli.command import Command, connected, json_option
from taskq.cli.terminal.output import print_answer
from taskq.commands import ListQueues
from taskq.errors import TaskqError

PROGRAM = "taskq"
# Click looks for this variable; its name follows from that of the program.
VARIABLE = "_TASKQ_COMPLETE"
SHELLS = ("bash", "zsh", "fish")
# How long a shell waits for names after a key was pressed. Without an answer it proposes none.
COMPLETION_TIMEOUT_SECS = 0.5
QUEUE_COUNT_MAX = 500


@click.command("completion", cls=Command)
@click.argument("shell", type=click.Choice(SHELLS))
@json_option
def completion_command(shell: str, as_json: bool) -> None:
    """Print a shell completion script.

    It completes options, states and names of queues, too.

    \b
    bash   echo 'eval "$(taskq completion bash)"' >> ~/.bashrc
    zsh    echo 'eval "$(taskq completion zsh)"' >> ~/.zshrc    (after compinit)
    fish   taskq completion fish > ~/.config/fish/completions/taskq.fish
    """
    kind = get_completion_class(shell)
    assert kind is not None, shell
    # The script calls `taskq` when a key is pressed, so that it never gets out of date.
    made = kind(click.get_current_context().find_root().command, {}, PROGRAM, VARIABLE)
    # Not `source()`: for bash that runs the bash on PATH, which may not be the one in use.
    script = str(made.source_template % made.source_vars()).strip()
    print_answer({"shell": shell, "script": script}, script, as_json)


def queue_names(
    context: click.Context, _: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    """Names of queues that begin with `incomplete`; none if no node answers in time."""
    url: Any = context.params.get("url")
    try:
        with connected(url, COMPLETION_TIMEOUT_SECS) as client:
            # Starts before the first name that can match, so that one request is enough.
            before = incomplete.encode()[:-1] or None
            page = client.call(ListQueues(after=before, limit=QUEUE_COUNT_MAX))
    except (TaskqError, click.UsageError):
        return []
    return [CompletionItem(one.name) for one in page.queues if one.name.startswith(incomplete)]
