"""Implements `taskq completion`, and completes queue names by querying the cluster."""

import click
from click.shell_completion import CompletionItem, get_completion_class

from taskq.cli.command import Command, connected, json_option
from taskq.cli.terminal.output import print_answer
from taskq.commands import ListQueues
from taskq.errors import TaskqError

PROGRAM = "taskq"
# The environment variable that makes click print completions. Click derives it from `PROGRAM`.
VARIABLE = "_TASKQ_COMPLETE"
SHELLS = ("bash", "zsh", "fish")
# How long the shell waits for the cluster after Tab is pressed.
COMPLETION_TIMEOUT_SECS = 0.5
QUEUE_COUNT_MAX = 500


@click.command("completion", cls=Command)
@click.argument("shell", type=click.Choice(SHELLS))
@json_option
def completion_command(shell: str, as_json: bool) -> None:
    """Print a shell completion script.

    The script completes commands, options, task states and queue names.

    \b
    bash   echo 'eval "$(taskq completion bash)"' >> ~/.bashrc
    zsh    echo 'eval "$(taskq completion zsh)"' >> ~/.zshrc    (after compinit)
    fish   taskq completion fish > ~/.config/fish/completions/taskq.fish
    """
    completion_class = get_completion_class(shell)
    assert completion_class is not None, shell
    # The script asks `taskq` for completions whenever Tab is pressed, so it is never out of date.
    root_command = click.get_current_context().find_root().command
    completion = completion_class(root_command, {}, PROGRAM, VARIABLE)
    # Fill in the template directly. Click's `source()` would also check the version of the bash on
    # PATH, which may not be the user's shell.
    script = str(completion.source_template % completion.source_vars()).strip()
    print_answer({"shell": shell, "script": script}, script, as_json)


def queue_names(
    context: click.Context, _: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    """Returns the queue names that begin with `incomplete`, or an empty list after an error."""
    url: str | None = context.params.get("url")
    try:
        with connected(url, COMPLETION_TIMEOUT_SECS) as client:
            # `ListQueues` returns the names that sort strictly after a cursor. To include a queue
            # named exactly `incomplete`, drop the last byte: for "mail", list names after "mai".
            cursor = incomplete.encode()[:-1] or None
            page = client.call(ListQueues(after=cursor, limit=QUEUE_COUNT_MAX))
    except TaskqError, click.UsageError:
        return []
    return [
        CompletionItem(queue.name) for queue in page.queues if queue.name.startswith(incomplete)
    ]
