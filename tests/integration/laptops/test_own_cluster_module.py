"""A user's module called `cluster` does not hide the node's package, and stays the app's own."""

import json

import pytest

import taskq
from deploy.release import dev_trial
from tests.waiting import until

pytestmark = pytest.mark.slow

SHOP = """
import cluster, taskq

app = taskq.App(queue="shop")

@app.task
def whose():
    return cluster.OWNER
"""


def write_module(folder, file_name: str) -> None:
    path = folder / file_name
    path.parent.mkdir(exist_ok=True)
    path.write_text("OWNER = 'the user'\n")


@pytest.mark.parametrize(
    ("command", "place", "file_name"),
    [
        ("taskq up", "library", "cluster.py"),
        ("taskq dev", "library", "cluster/__init__.py"),
        ("python -m taskq.cli up", "folder", "cluster/__init__.py"),
        ("python -m taskq.cli dev", "folder", "cluster.py"),
    ],
)
def test_the_node_and_the_app_each_import_their_own(laptop, command, place, file_name) -> None:
    linux = laptop("linux")
    write_module(getattr(linux, place), file_name)
    (linux.folder / "shop.py").write_text(SHOP)
    _, ready = linux.serve(f"{command} shop:app")
    with taskq.Client(ready["url"]) as client:
        assert dev_trial.result_of(client, "shop.whose") == "the user"
    page = ready.get("page") or ready["nodes"][0]["rest"]
    assert dev_trial.status_of_page(page) == 200


@pytest.mark.parametrize("command", ["tq-broker", "taskq broker"])
def test_a_node_and_its_gateway_start(laptop, command: str) -> None:
    linux = laptop("linux")
    write_module(linux.library, "cluster.py")
    ready_file = linux.folder / "ready.json"
    node = linux.start(f"{command} --set=broker.host=127.0.0.1 --ready-file={ready_file}")
    node.printed("the gateway serves")
    until(ready_file.exists, "the ready file")
    rest = json.loads(ready_file.read_text())["rest"]
    assert dev_trial.status_of_page(f"http://{rest}") == 200
    node.stop()


@pytest.mark.parametrize("command", ["taskq --version", "taskq config"])
def test_other_commands_find_the_node(laptop, command: str) -> None:
    linux = laptop("linux")
    expected = linux.run(command).stdout
    write_module(linux.library, "cluster.py")
    done = linux.run(command)
    assert done.returncode == 0, done.stderr
    assert done.stdout == expected


def test_tq_broker_handles_signals_before_it_loads_the_library(laptop) -> None:
    linux = laptop("linux")
    (linux.library / "msgpack.py").write_text("import signal; signal.raise_signal(signal.SIGTERM)")
    assert linux.run("tq-broker").returncode == 0
