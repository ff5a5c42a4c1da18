"""The modules that each process of `taskq up` loads. They are most of its memory when it is idle.

`python -m bench.speed --only idle` measures that memory.
"""

import json
import os

import pytest

import taskq
from chaos.ports import free_port
from tests.integration.cli.conftest import read_until

pytestmark = pytest.mark.slow

APP = """
import taskq
app = taskq.App(queue="shop")

@app.workflow
def welcome():
    return taskq.step("greet", str, "Welcome")
"""
# Python runs this at the start of each process. It records each module that is looked for.
SITECUSTOMIZE = """
import os, sys

class Recorder:
    def find_spec(self, name, path=None, target=None):
        with open(os.path.join(os.environ["IMPORTS_FOLDER"], str(os.getpid())), "a") as file:
            print(name, file=file)

sys.meta_path.insert(0, Recorder())
"""
ENGINE = "taskq.workflows.runs.run"
# For each process: a module that only it loads, and large modules that it does not need.
PROCESSES = {
    "supervisor": (
        "taskq.cli.local.up",
        {ENGINE, "taskq.worker.worker", "urllib.request", "structlog.stdlib", "rich.console"},
    ),
    "node": (
        "cluster.node",
        {ENGINE, "taskq.app.application", "taskq.client.asynchronous", "cryptography", "rich"},
    ),
    "gateway": (
        "cluster.gateway.http.port",
        {ENGINE, "taskq.app.application", "cluster.config.model", "cryptography.x509", "rich"},
    ),
    "worker": ("taskq.worker.worker", {"cluster", "pydantic", "rich", "urllib.request"}),
    "pool process": (
        "taskq.worker.executors.child",
        {"taskq.worker.worker", "click", "concurrent.futures.interpreter", "tempfile"},
    ),
}


@pytest.fixture(scope="module")
def imported(new_shell) -> list[set[str]]:
    """Runs a workflow in `taskq up`, and returns the names that each process has imported."""
    shell = new_shell()
    (shell.folder / "shop.py").write_text(APP)
    site = shell.folder / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text(SITECUSTOMIZE)
    records = shell.folder / "imports"
    records.mkdir()
    paths = filter(None, [str(site), shell.environment.get("PYTHONPATH")])
    shell.environment["PYTHONPATH"] = os.pathsep.join(paths)
    shell.environment["IMPORTS_FOLDER"] = str(records)
    shell.environment["TASKQ_API__ENABLE_REST"] = "true"
    shell.environment["TASKQ_API__ENABLE_GRPC"] = "true"
    for setting in ("API__REST_PORT", "API__GRPC_PORT", "MONITORING__PROMETHEUS_PORT"):
        shell.environment[f"TASKQ_{setting}"] = str(free_port())
    up = shell.start("up", "shop:app", "--port=0", "--concurrency=1", "--json")
    url = json.loads(read_until(up.stdout, '"ready"').splitlines()[-1])["url"]
    read_until(up.stderr, "the gateway serves")
    with taskq.Client(url) as client:
        assert client.submit("shop", b"{}", name="shop.welcome").result(60) == b'"Welcome"'
    up.terminate()
    up.communicate(timeout=60)
    return [set(record.read_text().split()) for record in records.iterdir()]


@pytest.mark.parametrize("process", PROCESSES)
def test_a_process_loads_no_large_module_that_it_does_not_use(imported, process):
    marker, unneeded = PROCESSES[process]
    [names] = [names for names in imported if marker in names]
    assert names & unneeded == set()
