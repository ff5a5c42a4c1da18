"""Every command that a message or an alert tells people to run is accepted by the command line."""

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
import yaml

from taskq.cli.main import cli
from taskq.membership.quorum import REMEDY

ROOT = Path(__file__).parents[3]
RULES = ROOT / "deploy/k8s/components/monitoring/rules.yaml"
QUOTED = re.compile(r"`taskq ([^`]+)`")
# Stands for a value that is filled in when the message is printed.
VALUE = "1"
# A released text. `taskq cluster status` prints the whole command after it.
EXEMPT = {REMEDY}
# These name a command without telling anybody to run it, or its name is itself a value.
MENTIONS = {
    ("actions.py", f"dead {VALUE}"),
    ("groups.py", "keys create"),
    ("options.py", "status"),
    ("outbox.py", "outbox list"),
    ("process.py", VALUE),
    ("reference.py", "submit"),
    ("database.py", "outbox schema"),
    ("reference.py", "submit --wait --timeout"),
    ("relay.py", "outbox list"),
    ("schedules.py", "schedules put"),
    ("schedules.py", "submit"),
    ("taskq_outbox.py", "outbox"),
    ("taskq_worker.py", "worker"),
    ("tls.py", "certs init"),
}


def texts(node: ast.AST) -> Iterator[str]:
    """The strings of a module, without docstrings."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(
            str(one.value) if isinstance(one, ast.Constant) else VALUE for one in node.values
        )
    elif isinstance(node, ast.Constant):
        yield str(node.value)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


def mistake(line: str) -> str:
    """Why the command line refuses these arguments, whatever their values; empty if it does not."""
    command: click.Command = cli
    words = shlex.split(line)
    try:
        while isinstance(command, click.Group):
            if not words and "list" not in command.commands:
                return "Missing command."
            name, *words = words or ["list"]
            command = command.resolve_command(click.Context(command), [name])[1] or command
        context = click.Context(command)
        given, extra, _ = command.make_parser(context).parse_args(words)
    except click.UsageError as error:
        return error.format_message()
    has_value = {name for name, one in given.items() if isinstance(one, str | list | tuple) and one}
    missing = [one.name for one in command.params if one.required and one.name not in has_value]
    return f"missing {missing}, unexpected {extra}" if missing or extra else ""


@pytest.mark.parametrize(
    "line", ["repair", "cluster", "cluster grow", "cluster add a", "stats --all-of-it", "version 1"]
)
def test_mistakes_are_found(line: str) -> None:
    assert mistake(line)


@pytest.mark.lengthy
def test_commands_in_messages() -> None:
    found = set()
    for path in (*ROOT.glob("taskq/**/*.py"), *ROOT.glob("cluster/**/*.py")):
        source = path.read_text("utf-8")
        if QUOTED.search(re.sub(r'(?s)""".*?"""', "", source)):
            for text in {*texts(ast.parse(source))} - EXEMPT:
                found |= {(path.name, line) for line in QUOTED.findall(text)}
    assert ("advice.py", "cluster add 1 1") in found
    assert not {one: why for one in found - MENTIONS if (why := mistake(one[1]))}


def test_commands_in_alerts() -> None:
    groups = yaml.safe_load(RULES.read_text("utf-8"))["spec"]["groups"]
    said = " ".join(rule["annotations"]["description"] for one in groups for rule in one["rules"])
    said = re.sub(r"{{.*?}}", VALUE, said)
    lines = re.findall(r"`(?:kubectl [^`]* -- )?taskq ([^`]+)`", said)
    assert len(lines) > 5
    assert not {line: why for line in lines if (why := mistake(line))}
    commands = "|".join(cli.list_commands(click.Context(cli)))
    assert not re.findall(rf"kubectl .{{20}}|taskq (?:{commands})\b", re.sub("`.*?`", "", said))
    assert not re.findall(r"`kubectl (?!-n )[^`]*`", said)
