"""The recipes for the OpenAI Agents SDK and LangGraph, with the real libraries and real workers."""

import hashlib
import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Reader
from tests.integration.docs.recipes.model import Json, serving_model
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(180)]

NO_TRACING = {"OPENAI_AGENTS_DISABLE_TRACING": "1", "LANGSMITH_TRACING_V2": "false"}
TOOL_RETURNS = '    return f"Order {order} arrives'
# Added to the page's app. The tool notes each call. Order 4 hangs once.
FURTHER = """
import asyncio, os, pathlib, time

def note(order):
    hangs = order == 4 and not list(pathlib.Path().glob("4.*.call"))
    pathlib.Path(f"{order}.{time.time_ns()}.{os.getpid()}.call").touch()
    time.sleep(3600 * hangs)

@app.workflow
async def both():
    return await asyncio.gather(ask("first", "1 and 2"), ask("second", "3 and 4"))
"""
ASK = {
    "openai-agents": """
async def ask(name, question):
    return (await run(name, agent, question)).final_output
""",
    "langgraph": """
async def ask(name, question):
    state = await graph.ainvoke({"messages": [question]}, {"metadata": {"run": name}})
    return state["messages"][-1].text
""",
}
# A deploy that moves every node of the graph, and every tool call, to another position.
GRAPH_CHANGES = {
    '.add_edge(START, "think")': (
        '.add_node("new", lambda state: {}).add_edge(START, "new").add_edge("new", "think")'
    ),
    ".tool_calls]": ".tool_calls[::-1]]",
}


@pytest.fixture(scope="module")
def libraries() -> Path:
    """A folder with the libraries, which is kept for later runs. In the environment itself, pytest,
    uvicorn and Sentry would find and load them in other tests."""
    wanted = Path(__file__).with_name("requirements.txt")
    folder = Path(sys.prefix, f"recipes-{hashlib.sha256(wanted.read_bytes()).hexdigest()[:8]}")
    if not folder.exists():
        with tempfile.TemporaryDirectory(dir=sys.prefix) as new:
            install = [sys.executable, "-m", "pip", "install", "-qq", "--no-deps", "--no-compile"]
            subprocess.run([*install, "--target", f"{new}/all", "-r", wanted], check=True)
            if not folder.exists():
                Path(new, "all").rename(folder)
    return folder


def change_graph(module: Path) -> None:
    source = module.read_text("utf-8")
    for old, new in GRAPH_CHANGES.items():
        assert old in source
        source = source.replace(old, new)
    module.write_text(source, "utf-8")


@pytest.mark.parametrize("name", ASK)
def test_only_the_call_under_way_is_repeated_after_a_crash(
    reader: Callable[..., Reader], libraries: Path, tmp_path: Path, name: str
) -> None:
    page = (DOCS / f"guides/{name}.md").read_text("utf-8")
    page = page.replace(TOOL_RETURNS, f"    note(order)\n{TOOL_RETURNS}")
    page = page.replace("@app.workflow", f"{FURTHER}{ASK[name]}\n@app.workflow")
    requests: list[Json] = []
    answering = threading.Lock()
    with (
        Broker() as broker,
        serving_model(requests, answering) as model,
        taskq.App(broker.url, queue="support") as app,
    ):
        variables = {"PATH": beside(), "PYTHONPATH": str(libraries), "TASKQ_URL": broker.url}
        variables |= {"OPENAI_BASE_URL": model, "OPENAI_API_KEY": "none", **NO_TRACING}
        variables |= {"OPENAI_API_BASE": model, "no_proxy": "127.0.0.1"}
        reader(**variables).follow(page)
        assert len(requests) == 2

        # Two runs side by side, with two tool calls each. Three requests and three calls finish.
        handle = app.submit("support.both")
        until(lambda: len(app.client.steps.read(handle.id).steps) == 6, seen=handle.status)
        (hanging,) = until(lambda: list(tmp_path.glob("4.*.call")))
        if name == "langgraph":
            change_graph(tmp_path / "support.py")
        os.kill(int(hanging.name.split(".")[2]), signal.SIGKILL)
        broker.advance(31)  # the lease ends
        reader(**variables).terminal.type("taskq worker support:app")
        first, second = handle.result(timeout=60)
        assert first == "Order 1 arrives tomorrow. Order 2 arrives tomorrow."
        orders = (4, 3) if name == "langgraph" else (3, 4)
        assert second == " ".join(f"Order {order} arrives tomorrow." for order in orders)
        assert len(requests) == 2 + 4
        calls = Counter(int(path.name.split(".")[0]) for path in tmp_path.glob("*.call"))
        assert calls == {17: 1, 18: 1, 1: 1, 2: 1, 3: 1, 4: 2}
        # A stored response goes back to the model without fields that it did not have.
        assert all(None not in item.values() for item in requests[-1]["input"])

        # A cancel during a request is raised in the place of the tool's step.
        with answering:
            handle = app.submit("support.answer", "5")
            until(lambda: len(requests) == 7)
            handle.cancel()
        with pytest.raises(taskq.TaskCancelled):
            handle.result(timeout=30)
        assert not list(tmp_path.glob("5.*.call"))
