"""The pages for operators say what the product says: messages, codes, commands, units."""

import ast
import functools
import re
from pathlib import Path

import click
import pytest

from taskq.cli.main import cli
from taskq.errors import ErrorCode
from taskq.results import WaitCode

ROOT = Path(__file__).parents[3]
TROUBLESHOOTING = (ROOT / "docs/operations/troubleshooting.md").read_text("utf-8")
PRODUCTION = (ROOT / "docs/operations/production.md").read_text("utf-8")
FAQ = "".join(path.read_text("utf-8") for path in (ROOT / "docs/faq").glob("*.md"))
SPANS = re.findall(r"`([^`]+)`", TROUBLESHOOTING)
# A literal that goes on in the next line.
CONTINUED = re.compile(r'"\n\s*f?"')


@functools.cache
def sources() -> dict[Path, str]:
    paths = [path for top in ("taskq", "cluster") for path in (ROOT / top).rglob("*.py")]
    return {path: CONTINUED.sub("", path.read_text("utf-8")) for path in paths}


@functools.cache
def literals(path: Path) -> list[str]:
    """The strings of a module, without its docstrings."""
    nodes = list(ast.walk(ast.parse(path.read_text("utf-8"))))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    constants = [node for node in nodes if isinstance(node, ast.Constant)]
    return [one.value for one in constants if isinstance(one.value, str) and one not in docstrings]


def is_printed(message: str) -> bool:
    """Whether one module has all the pieces of a message, in which `...` stands for a value."""
    pieces = [piece.strip() for piece in message.split("...")]
    longest = max(pieces, key=len)
    return any(
        all(any(piece in literal for literal in literals(path)) for piece in pieces)
        for path, text in sources().items()
        if longest in text
    )


@pytest.mark.lengthy
def test_quoted_messages_are_those_of_the_product() -> None:
    tables = re.findall(r"^\| message \|.*\n((?:\|.*\n)+)", TROUBLESHOOTING, re.MULTILINE)
    cells = [row.split("|")[1] for table in tables for row in table.splitlines()]
    messages = {span for cell in cells for span in re.findall(r"`([^`]+)`", cell)}
    messages |= {span for span in SPANS if " " in span and not re.match("taskq |--|ulimit", span)}
    assert messages
    assert sorted(message for message in messages if not is_printed(message)) == []


def test_a_reworded_message_or_a_docstring_is_not_found() -> None:
    assert is_printed("No worker serves queue ...")
    assert not is_printed("No worker serves queue ... any more")
    assert not is_printed("Why a task waits, as an English sentence")


def test_every_reason_to_wait_is_explained() -> None:
    assert [code for code in WaitCode if code and code not in SPANS] == []


def test_every_alert_is_explained() -> None:
    alerts = re.findall(r"- alert: (\w+)", (ROOT / "docs/operations/metrics.md").read_text("utf-8"))
    assert set(alerts) == {span for span in SPANS if re.fullmatch(r"Taskq[A-Z]\w+", span)}


def test_error_codes_exist() -> None:
    codes = {span for span in SPANS if re.fullmatch(r"(?!TASKQ)[A-Z]+(_[A-Z]+)+", span)}
    assert codes
    assert codes <= set(ErrorCode)


def unknown_words(line: str) -> list[str]:
    """The subcommands and options of a command line that `taskq` does not have."""
    command: click.Command | None = cli
    words = line.split()[1:]
    while isinstance(command, click.Group) and words and words[0][0].isalpha():
        command = command.get_command(click.Context(command), words.pop(0))
    if command is None:
        return [line]
    known = {name for parameter in command.params for name in parameter.opts}
    return [word for word in words if word.startswith("--") and word not in known]


def test_commands_and_their_options_exist() -> None:
    lines = re.findall(r"`(taskq [^`]+)`", TROUBLESHOOTING + PRODUCTION + FAQ)
    assert lines
    assert [word for line in lines for word in unknown_words(line)] == []
    assert unknown_words("taskq dead redrive ID --to STEP") == ["--to"]
    assert unknown_words("taskq queues empty NAME")


@pytest.mark.parametrize("name", ["taskq.service", "taskq-worker@.service"])
def test_the_units_of_the_checklist_are_excerpts_of_the_full_ones(name: str) -> None:
    shown = re.search(rf"/{name}`:\n\n```ini\n(.*?)```", PRODUCTION, re.DOTALL)
    assert shown is not None
    full = (ROOT / "deploy/systemd" / name).read_text("utf-8").splitlines()
    assert [line for line in shown[1].splitlines() if line not in full] == []
