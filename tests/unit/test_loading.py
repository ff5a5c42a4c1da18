"""Which modules a program loads. Each module adds to the start-up time of every process."""

import subprocess
import sys

import pytest

from taskq.cli.main import SECTIONS, cli, summaries

APP = """
import pickle, taskq, typing
app = taskq.App()

@app.task
def add(a: int, b: int) -> int:
    return a + b
"""
DEFERRED = {
    "taskq.app.child_submit",
    "taskq.app.graph",
    "taskq.app.publishing",
    "taskq.app.signals",
    "taskq.workflows.coroutines",
    "taskq.workflows.runs.run",
}
WORKER = {"taskq.client.leases", "taskq.worker"}


def modules_after(program: str) -> set[str]:
    """Runs a program in a new process, and returns the names of the modules that it loaded."""
    source = f"import sys\n{program}\nprint(*sys.modules)"
    output = subprocess.check_output([sys.executable, "-c", source], text=True)
    return set(output.splitlines()[-1].split())


def test_an_app_loads_the_client_but_no_worker_or_workflow_engine():
    loaded = modules_after(APP + "add.spec(1, 2); hasattr(taskq, '__wrapped__')")
    assert "taskq.client.network.connection" in loaded
    assert not loaded & {*DEFERRED, *WORKER, "taskq.machine", "cluster", "click", "rich"}


def test_the_help_page_loads_no_command_and_no_client():
    loaded = modules_after(
        "sys.argv = ['/bin/taskq', '--help']\n"
        "from taskq.cli.main import run\n"
        "assert run(sys.argv[1:]) == 0"
    )
    assert not loaded & {"taskq.cli.command", "taskq.client", "taskq.messages", "asyncio", "rich"}


def test_the_help_page_has_the_summary_of_each_command():
    for heading in SECTIONS:
        for name, summary in summaries(heading):
            assert summary == cli.get_command(None, name).get_short_help_str(limit=80)


@pytest.mark.lengthy
@pytest.mark.parametrize(
    "use",
    [
        "app.worker_functions()",
        "assert taskq.workflows.steps.step is taskq.step",
        r"assert pickle.loads(b'ctaskq\nGraph\n.') is taskq.Graph",
    ],
)
def test_the_first_use_loads_the_deferred_modules_but_no_worker(use):
    loaded = modules_after(APP + use)
    assert loaded >= DEFERRED
    assert not loaded & WORKER


@pytest.mark.lengthy
@pytest.mark.parametrize(
    "use",
    [
        "from taskq import *; assert Signal is taskq.Signal",
        "assert {'step', 'Worker'} <= set(dir(taskq))",
        "assert typing.get_type_hints(taskq.App.worker)['return'] is taskq.worker.Worker",
    ],
)
def test_using_the_worker_or_all_names_loads_everything(use):
    assert modules_after(APP + use) >= DEFERRED | WORKER
