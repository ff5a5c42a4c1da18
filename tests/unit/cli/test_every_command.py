"""What every command has: `--json`, `TASKQ_URL` where it talks to a cluster, a help page; and that
shells can complete all of it."""

import json
from collections.abc import Iterator
from typing import Any

import click
import pytest
from click.shell_completion import ShellComplete

from taskq.cli import completion
from taskq.cli.completion import PROGRAM, SHELLS, VARIABLE
from taskq.cli.main import cli
from taskq.errors import ConnectionFailed

# All options are those of tq-broker; its log is JSON by `monitoring.json_logging`.
WITHOUT_JSON = {"broker"}
# They need no cluster: they start one, or look at files.
WITHOUT_CLUSTER = {
    *("outbox list", "outbox retry", "outbox drop", "outbox schema"),
    "backup bootstrap",
    "backup list",
    "backup restore",
    "backup verify",
    "cluster examine",
    "cluster recover",
    "broker",
    "reload",
    "certs init",
    "certs renew",
    "certs secret",
    "certs show",
    "compile",
    "completion",
    "config",
    "demo",
    "dev",
    "encryption create-key",
    "keys create",
    "keys hash",
    "repair",
    "up",
}


def commands(group: click.Group, path: str = "") -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from commands(command, f"{path}{name} ")
        else:
            yield f"{path}{name}", command


ALL = dict(commands(cli))


def test_the_commands_are_known() -> None:
    assert {"dead show", "queues purge", "result", "top", "workers list", "cluster status"} <= set(
        ALL
    )


def test_json() -> None:
    with_it = {
        name for name, one in ALL.items() if any("--json" in each.opts for each in one.params)
    }
    assert set(ALL) - with_it == WITHOUT_JSON


def test_url() -> None:
    variables = {
        name: [each.envvar for each in one.params if each.name == "url"]
        for name, one in ALL.items()
        if name not in WITHOUT_CLUSTER
    }
    assert all(names == ["TASKQ_URL"] for names in variables.values()), variables


def test_help(taskq: Any) -> None:
    for name in sorted(set(ALL) - {"broker"}):
        outcome = taskq(*name.split(), "--help")
        assert outcome.exit_code == 0, outcome.output
        assert outcome.stdout.startswith(f"Usage: taskq {name}")
        assert ALL[name].help, name


def test_help_names_the_variables_that_set_options() -> None:
    unnamed = [
        (name, option.envvar)
        for name, command in ALL.items()
        for option in command.params
        if isinstance(option, click.Option) and option.envvar and not option.show_envvar
    ]
    assert unnamed == []


# --- completion -----------------------------------------------------------------------------------


def completed(*words: str) -> list[str]:
    """What a shell proposes for the last of the words."""
    *before, incomplete = words
    shell = ShellComplete(cli, {}, PROGRAM, VARIABLE)
    return [item.value for item in shell.get_completions(before, incomplete)]


def test_commands_and_options_are_completed() -> None:
    assert completed("que") == ["queues"]
    assert completed("queues", "p") == ["pause", "purge"]
    assert "--wait" in completed("result", "--")
    assert completed("tasks", "--state", "re") == ["ready", "retrying"]


@pytest.mark.parametrize(
    "words",
    [
        ["submit"],
        ["queues", "pause"],
        ["queues", "resume"],
        ["queues", "purge"],
        ["queues", "delete"],
        ["tasks", "--queue"],
        ["dead", "list", "--queue"],
        ["dead", "redrive", "--queue"],
        ["dead", "delete", "--queue"],
    ],
)
def test_names_of_queues_are_completed(words: list[str], client: Any, monkeypatch: Any) -> None:
    for name in ("audit", "billing", "mails", "mails.slow", "media"):
        client.create_queue(name)
    monkeypatch.setattr(completion, "QUEUE_COUNT_MAX", 3)  # its one request must skip the first two
    assert completed(*words, "mai") == ["mails", "mails.slow"]


def test_nothing_is_proposed_where_no_node_answers(fake: Any) -> None:
    fake.answers["call"] = ConnectionFailed("nobody there")
    assert completed("submit", "m") == []
    assert fake.made[0][1] <= 1, "a key was pressed: nobody waits for seconds"


@pytest.mark.parametrize("shell", SHELLS)
def test_scripts_call_the_program_when_a_key_is_pressed(shell: str, taskq: Any) -> None:
    script = taskq("completion", shell).stdout
    assert f"{VARIABLE}={shell}_complete" in script
    assert json.loads(taskq("completion", shell, "--json").stdout)["script"] == script.strip()


def test_an_unknown_shell_names_the_known_ones(taskq: Any) -> None:
    outcome = taskq("completion", "tcsh")
    assert outcome.exit_code == 2
    assert "'bash', 'zsh', 'fish'" in outcome.stderr
