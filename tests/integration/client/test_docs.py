"""Every snippet of docs/guides/client.md and its reference runs as it stands."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from taskq import commands as c
from taskq.results import TaskState
from taskq.testing import Broker
from tests.integration.client.scripted_node import ScriptedNode
from tests.integration.client.test_blocking import ThreadedNode

DOCS = Path(__file__).parents[3] / "docs"
PAGES = "".join(
    (DOCS / name).read_text("utf-8") for name in ("guides/client.md", "reference/client.md")
)
SNIPPETS = re.findall(r"^```python\n(.*?)^```$", PAGES, re.DOTALL | re.MULTILINE)
# The scripted node cannot search.
SEARCHING = next(place for place, one in enumerate(SNIPPETS) if "client.search" in one)


def completing(node: ScriptedNode):
    """A script under which every task that is waited for has been completed."""

    def script(command):
        if isinstance(command, c.QueryStatus) and command.wait_ms:
            node.ended[command.task_id] = TaskState.COMPLETED
            node.results[command.task_id] = b"done"

    return script


def test_the_snippet_that_searches(monkeypatch, capsys):
    with Broker() as broker:
        monkeypatch.setenv("TASKQ_URL", broker.url)
        exec(SNIPPETS[SEARCHING], {})
    assert capsys.readouterr().out.endswith("SCHEDULED ('order_id:4711',) ...\n1 1 {}\n")


@pytest.mark.lengthy
@pytest.mark.parametrize("number", sorted({*range(len(SNIPPETS))} - {SEARCHING}))
def test_a_snippet_runs(number):
    threaded = ThreadedNode()
    threaded.node.script = completing(threaded.node)
    source = SNIPPETS[number].replace("taskq://127.0.0.1:6379", threaded.node.url)
    try:
        ended = subprocess.run(
            [sys.executable, "-W", "error", "-c", source],
            env={**os.environ, "TASKQ_URL": threaded.node.url},
            capture_output=True,
            text=True,
            timeout=30,
        )
    finally:
        threaded.stop()
    assert (ended.returncode, ended.stderr) == (0, "")
    assert threaded.node.tasks or "purge" in source
