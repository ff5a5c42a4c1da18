"""pyright, which editors run, knows the keywords and types of the options in every place."""

import shutil
from pathlib import Path

import pytest

from tests.integration.pyright import diagnostics

HEAD = """\
from typing import assert_type
import json, uuid, taskq
app, client, core = taskq.App(), taskq.Client(), taskq.AsyncClient()
@app.task(run_timeout=5, unique=True)
def add(a: int) -> str: ...
@app.workflow(unique=True)
async def count(a: int) -> int: ...
def text(a: int) -> str: ...
async def size(a: str) -> int: ...
go = taskq.Signal("go", str)
async def steps() -> None:
    assert_type(taskq.step("a", text, 1), str)
    assert_type(taskq.step("a", uuid.uuid4, returns=uuid.UUID), uuid.UUID)
    assert_type(taskq.step("a", lambda: json.loads(""), returns=list[int]), list[int])
    taskq.step("a", lambda: None, returns=int | None)
    assert_type(await taskq.step_async("a", size, ""), int)
    assert_type(await taskq.step_async("a", text, 1), str)
    assert_type(taskq.uuid("a"), uuid.UUID)
    assert_type(add.spec(1), taskq.TaskSpec[str])
    assert_type(taskq.gather("a", [add.spec(1)]), list[str])
    assert_type(await taskq.gather_async("a", [count.spec(1)]), list[int])
    assert_type(taskq.gather("a", [add.spec(1)], errors="return"), list[str | taskq.TaskError])
    one, other = add.options(step="one").submit(1), await count.submit_async(1)
    assert_type(taskq.first("a", one, one, timeout=5).result(), str)
    assert_type(await (await taskq.first_async("a", other)), int)
    taskq.first("a", one, count.submit(1))
    assert_type(go.wait(timeout=5, name="a"), str)
    assert_type(await go.wait_async(), str)
    assert_type(go.wait(one), str | taskq.Handle[str])
    assert_type(await count(1), int)
    go.send(one, "Ann", key="k")
    go.send(count.spec(1), "Ann")
    taskq.Signal("any").send(other)
async def main(spec: taskq.TaskSpec) -> None:
    assert_type(add.options(delay=1, lane=str).submit(1).result(), str)
    assert_type(client.submit("q", b"", name="n", timeout=1, lane=1), taskq.TaskHandle)
    assert_type(await core.submit(queue="q", retry_full=True), taskq.AsyncTaskHandle)
    assert_type(spec.lane_concurrency, int | None)
""".splitlines()
PLACES = [
    "app.task({})",
    "app.task(batch=5, {})",
    "app.workflow({})",
    "add.options({})",
    'app.by_name("shop.add").options({})',
    'taskq.TaskSpec(queue="q", {})',
    'client.submit("q", {})',
    'await core.submit("q", {})',
    'client.schedules.put("s", add.options({}).s(1), every=60)',
]
RIGHT = [place.format("debounce_max=5, max_retries=1, run_timeout=None") for place in PLACES]
WRONG = [
    *(place.format(one) for place in PLACES for one in ("debounce_mx=5", 'debounce_max="5"')),
    "app.task(delay=5)",
    "add.options(batch=5)",
    'add.options(delay=5).submit("1")',
    'client.submit("q", unique=True)',
    'client.submit("q", b"", "name")',
    "taskq.TaskSpec()",
    "app.workflow(batch=5)",
    'count.submit("1")',
    'taskq.step("a", text, "1")',
    'taskq.step("a", text)',
    'await taskq.step_async("a", size, 1)',
    'taskq.gather("a", [add.submit(1)])',
    "go.send(add.submit(1), 5)",
    'taskq.sleep("a", "5")',
    "spec.debounce_mx",
    'spec.debounce_max = "5"',
]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("node") is None, reason="pyright needs Node.js")
def test_a_wrong_keyword_and_a_wrong_type_are_errors(tmp_path: Path) -> None:
    lines = [*HEAD, *(f"    {call}" for call in RIGHT + WRONG)]
    found = diagnostics(tmp_path, lines)
    assert {line for line, one in found if one["severity"] == "error"} == set(WRONG)
