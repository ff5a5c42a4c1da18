"""CONTRIBUTING's recipe for an option of a task, followed in a copy of the sources."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from taskq.levels import LEVEL_MAX, RELEASED_LEVELS
from taskq.messages.terms import Terms

ROOT = Path(__file__).parents[3]
TERMS, OPTIONS = "taskq/messages/terms.py", "taskq/client/submitting/options.py"
FIELD = '    labels: str = ""\n'
RULE = f'    "labels": TermRule(ListOf(NAME, 10), since={LEVEL_MAX}),\n'
OPTION = """\
    labels: Sequence[str] | None = option(
        "Words to find the task by.", default=None, wire="labels", convert=as_names)
"""

PROGRAM = f"""
import inspect
import taskq
from click.testing import CliRunner
from taskq.primitives.slices import finish
from cluster.gateway.rest.submits import read_task
from cluster.gateway.rest.fields import TERM_SCHEMAS, shown_terms
from docs.generate.api import render
from taskq.cli.flow.schedules import put_schedule
from taskq.cli.submit.submit import submit_command
from taskq.cli.tasks.task import status_command
from taskq.commands import RaiseLevel
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.schedules import PutSchedule
from taskq.messages.terms import Terms, stored_terms
from taskq.testing import Broker

with Broker() as broker:
    app, client = taskq.App(broker.url), broker.client()
    task = app.task(name="f", labels=["b", "a"])(lambda: None)
    def run(command, *arguments):
        flags = ["--labels=a", "--labels=b", "--url", broker.url]
        done = CliRunner().invoke(command, [*arguments, *flags])
        assert done.exit_code == 0, done.output
        return done.stdout.strip()
    run(put_schedule, "flags", "q", "--every=1h")
    handles = [
        task.submit(),
        app.by_name("g").options(labels=["a", "b"]).submit(),
        client.submit("q", labels=["a", "b"]),
        client.submit_spec(taskq.TaskSpec(queue="q", labels=["a", "b"])),
        client.schedules.put("code", task, every=3600).trigger(),
        client.schedules["flags"].trigger(),
        client.task(run(submit_command, "q")),
    ]
    assert [one.status().terms for one in handles] == [{{"labels": "a,b"}}] * 7
    shown = CliRunner().invoke(status_command, [str(handles[0].id), "--url", broker.url]).stdout
    assert "labels a, b" in " ".join(shown.split())
    app.close()

assert finish(read_task({{"labels": ["a", "b"]}}, "q", None)).terms == {{"labels": "a,b"}}
assert shown_terms({{"labels": "a,b"}}) == {{"labels": ["a", "b"]}} and "labels" in TERM_SCHEMAS
assert "| `labels` | Words to find the task by. |" in render("options")
assert "labels" in inspect.signature(taskq.App.task).parameters

# Tasks without it keep their bytes, and a cluster below its level refuses it.
assert len(stored_terms(Terms(lane="a"))) <= {len(Terms._fields)}
assert Terms(*stored_terms(Terms(labels="a"))).labels == "a"
machine, terms = Machine(MemoryView()), {{"labels": "a"}}
older = {LEVEL_MAX - 1}
machine.apply(encode_entry(0, 1, [RaiseLevel(older)], older))
commands = [
    Enqueue([NewTask(bytes(16), "q", terms=terms)], True),
    PutSchedule("s", "q", every_ms=1_000, terms=terms),
]
for result in machine.apply(encode_entry(0, 1, commands, older)).results:
    assert "labels: unknown term" in machine.reply(result).message
"""


@pytest.fixture(scope="module")
def copy(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("copy")
    for package in ("taskq", "cluster", "docs"):
        shutil.copytree(ROOT / package, folder / package, ignore=shutil.ignore_patterns("*.so"))
    return folder


def follow(copy: Path, program: str, field=FIELD, rule=RULE, option=OPTION) -> str:
    """Makes the edits of the recipe and runs a program. Returns the last line of its error."""
    terms, options = ((ROOT / path).read_text("utf-8") for path in (TERMS, OPTIONS))
    terms = terms.replace("\n\nclass TermRule", f"{field}\n\nclass TermRule")
    terms = terms.replace("}\nassert tuple(RULES)", f"{rule}}}\nassert tuple(RULES)")
    end = "\n\n@keywords\nclass SubmitOptions"
    (copy / TERMS).write_text(terms, "utf-8")
    (copy / OPTIONS).write_text(options.replace(end, option + end), "utf-8")
    done = subprocess.run(
        [sys.executable, "-B", "-c", program],
        cwd=copy,
        env={**os.environ, "TASKQ_BUILD": "pure"},
        capture_output=True,
        text=True,
    )
    print(done.stderr)  # noqa: T201
    return done.stderr.splitlines()[-1] if done.returncode else ""


@pytest.mark.slow
def test_two_files_bring_an_option_to_every_place(copy: Path) -> None:
    assert follow(copy, PROGRAM) == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mistake", "file"),
    [
        ({"field": ""}, TERMS),
        ({"rule": ""}, TERMS),
        ({"field": "", "rule": ""}, TERMS),
        ({"rule": RULE.replace(f"since={LEVEL_MAX}", "since=2")}, TERMS),
        ({"rule": RULE.replace(f"since={LEVEL_MAX}", "since=99")}, "taskq/levels.py"),
        ({"rule": f'    "labels": TermRule(bool, since={LEVEL_MAX}),\n'}, TERMS),
        ({"option": ""}, OPTIONS),
        ({"option": OPTION.replace(', wire="labels"', "")}, OPTIONS),
        ({"option": OPTION.replace(", convert=as_names", "")}, OPTIONS),
        ({"option": OPTION.replace("Sequence", "set")}, "taskq/cli/submit/option_flags.py"),
    ],
)
def test_a_forgotten_step_names_its_file(copy: Path, mistake: dict[str, str], file: str) -> None:
    assert f"Error: {file}: " in follow(copy, "import taskq.cli.submit.submit", **mistake)


@pytest.mark.slow
def test_too_low_a_level_is_answered_with_the_first_unreleased_one(copy: Path) -> None:
    rule = RULE.replace(f"since={LEVEL_MAX}", "since=2")
    error = follow(copy, "import taskq.messages.terms", rule=rule)
    assert error.endswith(f"not released: {max(RELEASED_LEVELS.values()) + 1}")
