"""An agent in real workers, on a real node."""

import os
import signal

import pytest

import taskq
from tests.integration.app.conftest import lab, node  # noqa: F401
from tests.integration.app.lab import Lab

pytestmark = pytest.mark.slow

ANSWER = "Order 17 has been shipped, and order 18 is packed."
SUPPORT = f"""
import asyncio
from pydantic_ai import Agent
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from taskq.contrib.pydantic_ai import TaskqDurability

app = taskq.App(queue=os.environ["Q"])

def note(line):
    with open("effects", "a") as file:
        file.write(line + "\\n")

async def respond(messages, info):
    note(f"request {{len(messages) // 2 + 1}}")
    if len(messages) == 1:
        yield {{at: DeltaToolCall("look", f'{{{{"order": {{17 + at}}}}}}') for at in range(2)}}
    elif "DOOMED" in os.environ:
        with open("pid", "w") as file:
            file.write(str(os.getpid()))
        yield "Order 17 "
        yield "is "
        await asyncio.sleep(60)
    else:
        for word in {ANSWER!r}.partition(","):
            yield word

agent = Agent(FunctionModel(stream_function=respond), name="a", capabilities=[TaskqDurability()])

@agent.tool_plain
def look(order: int) -> str:
    note(f"look {{order}}")
    return "found"

@app.workflow(name="async")
async def awaiting():
    return (await agent.run("Where are my orders?")).output

@app.workflow(name="plain")
def blocking():
    return agent.run_sync("Where are my orders?").output
"""


@pytest.mark.parametrize(("executor", "name"), [("thread", "async"), ("process", "plain")])
def test_a_worker_is_killed_in_mid_answer(lab: Lab, executor: str, name: str) -> None:  # noqa: F811
    lab.write(support=SUPPORT)
    command = ("support:app", "--executor", executor, "--concurrency", "1", "--lease", "1s")
    doomed = lab.work(*command, DOOMED="1")
    handle = lab.submit(name)
    pieces: list[taskq.Piece] = []
    agains = []
    for item in handle.stream(timeout=40):
        if isinstance(item, taskq.Again):
            agains.append(item.step)
            pieces = [piece for piece in pieces if piece.step != item.step]
            continue
        pieces.append(item)
        if "".join(pieces) == "Order 17 is ":
            running = int((lab.folder / "pid").read_text())
            for pid in dict.fromkeys((doomed.pid, running)):
                os.kill(pid, signal.SIGKILL)
            lab.work(*command)
    assert ("".join(pieces), handle.result(0), agains) == (ANSWER, ANSWER, ["a: model 2"])
    assert sorted((lab.folder / "effects").read_text().splitlines()) == [
        *("look 17", "look 18", "request 1", "request 2", "request 2")
    ]
