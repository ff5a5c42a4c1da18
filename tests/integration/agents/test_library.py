"""The adapter keeps the contract of Pydantic AI: its suite for engines, its public names, types."""

import ast
import asyncio
import json
import os
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

import taskq
from taskq.testing import Broker

ROOT = Path(__file__).parents[3]
ADAPTER = ROOT / "taskq/contrib/pydantic_ai"
PROGRAM = """\
from dataclasses import dataclass
from datetime import timedelta
from typing import assert_type
from pydantic_ai import Agent
import taskq
from taskq.contrib.pydantic_ai import *

@dataclass
class Deps: ...
def tell(call: PendingCall) -> None: ...
app = taskq.App()
agent = Agent("test", name="a", deps_type=Deps, output_type=int,
              capabilities=[TaskqDurability(), Approvals(timeout=timedelta(1), notify=tell)])
plain = Agent("test", name="b", capabilities=[TaskqDurability(stream=False), Approvals(timeout=5)])
@app.workflow
async def ask() -> int:
    assert_type((await plain.run("")).output, str)
    assert_type(await pending_calls_async(await ask.submit_async()), list[PendingCall])
    return (await agent.run("", deps=Deps())).output
for call in pending_calls(ask.submit()):
    call.signal.send(call.task_id, Decision(False, "no"))
"""
WRONG = ["TaskqDurability(stream='yes')", "Approvals(notify=len)", "pending_calls('id')"]


def test_nothing_private_is_imported() -> None:
    names = []
    for path in ADAPTER.glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            if isinstance(node, ast.ImportFrom) and str(node.module).startswith("pydantic"):
                names += [f"{node.module}.{one.name}" for one in node.names]
    assert names
    assert [name for name in names if "._" in name] == []


class Engine:
    """Each run dies after its agent, so that it can be redriven."""

    name = "taskq"

    def __init__(self, ai, broker: Broker, app: taskq.App, streams: bool) -> None:
        self._ai, self._broker, self._app, self._streams = ai, broker, app, streams
        self._workflow = app.workflow(name="run", max_retries=0)(self._run)

    def durability(self):
        return self._ai.TaskqDurability(stream=self._streams)

    async def _run(self, prompt: str) -> None:
        try:
            self._output = (await self._agent.run(prompt)).output
        except Exception as error:  # noqa: BLE001 - the suite judges it
            self._output = error
        raise taskq.NoRetry

    async def run(self, agent, prompt):
        self._agent = agent
        return await self._work(str((await self._workflow.submit_async(prompt)).id))

    async def recover(self, run, *, after=None):
        if after is None:
            await asyncio.to_thread(self._app.client.redrive, [run.id])
        else:
            redrive = self._app.client.steps.redrive
            await asyncio.to_thread(redrive, run.id, from_step=run.units[after])
        return await self._work(run.id)

    async def _work(self, task_id: str):
        self._output = None
        await asyncio.to_thread(self._broker.run, self._app)
        steps = (await asyncio.to_thread(self._app.client.steps.read, task_id)).steps
        units = [one.name for one in steps if one.outcome == "ok"]
        failed = [one.name for one in steps if one.outcome == "failed"]
        return self._ai.EngineRun(task_id, self._output, units, failed=failed)


@pytest.mark.slow
@pytest.mark.parametrize("streams", [True, False])
async def test_the_suite_for_engines(ai, broker, app, tmp_path: Path, streams: bool) -> None:
    suite, engine = ai.DurableEngineSuite(), Engine(ai, broker, app, streams)
    for name in suite.cases:
        if name != "MCP" or find_spec("fastmcp"):
            await suite.test_case(name, engine, True, dict, tmp_path)
    for name in suite.scenarios:
        await suite.test_scenario(name, engine, True, dict, tmp_path)


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.skipif(shutil.which("node") is None, reason="pyright needs Node.js")
def test_types(tmp_path: Path) -> None:
    """mypy does not read the library, which takes long. So the adapter is checked here, too."""
    lines = [*PROGRAM.splitlines(), *WRONG]
    (tmp_path / "program.py").write_text("\n".join(lines))
    (tmp_path / "pyrightconfig.json").write_text(json.dumps({"extraPaths": [str(ROOT)]}))
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pyright",
            "--outputjson",
            "--pythonpath",
            sys.executable,
            ".",
            ADAPTER,
        ],
        cwd=tmp_path,
        env={**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"},
        capture_output=True,
        text=True,
    )
    found = json.loads(done.stdout)["generalDiagnostics"]
    errors = [one for one in found if one["severity"] == "error"]
    assert [one for one in errors if not one["file"].endswith("program.py")] == []
    assert {lines[one["range"]["start"]["line"]] for one in errors} == set(WRONG)
