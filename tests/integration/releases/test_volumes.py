"""A folder of 0.5.0 has no pages or volumes. They begin when the present node opens it."""

import subprocess
import sys

import pytest

import taskq
from taskq.cli.main import run
from taskq.client.worker_session import completed
from taskq.machine.store.pages.rows import CLUSTER_READY_MIN
from tests.integration.releases.conftest import output_of
from tests.integration.storage.damage import content
from tests.integration.storage.volumes import volume_paths
from tests.nodes import clean_environment, serving_node

pytestmark = pytest.mark.slow

PAYLOADS = [bytes([number]) * 20_000 for number in range(2)]
# It reads the payloads from a file.
SUBMIT = """
import ast, pathlib, taskq

payloads = ast.literal_eval(pathlib.Path("payloads").read_text())
with taskq.Client() as client:
    client.submit_many([{"queue": "work", "payload": payload} for payload in payloads])
"""


@pytest.fixture
def old(variables_of):
    """The environment of a process that runs 0.5.0."""
    return variables_of("0.5.0")


def store_with(old, home, payloads):
    """Makes a data folder with waiting tasks, using the node and the client of a release."""
    with serving_node(home, environment=old) as node:
        (home / "payloads").write_text(repr(payloads))
        output_of(SUBMIT, old, node.url, home)
    assert not volume_paths(node.folder)


def submit_and_stop(node, payload):
    with taskq.Client(node.url) as client:
        client.submit("work", payload)
    node.terminate()


def claim_payloads(node):
    with taskq.Client(node.url) as client:
        session = client.worker()
        session.register()
        return [task.payload for task in session.claim(["work"], max_tasks=10)]


def test_volumes_begin_with_the_upgrade_and_backups_hold_their_payloads(tmp_path, old):
    home = tmp_path / "home"
    store_with(old, home, PAYLOADS[:1])
    with serving_node(home) as node:
        submit_and_stop(node, PAYLOADS[1])
    assert len(volume_paths(node.folder)) == 1

    backup = str(tmp_path / "backup")
    with serving_node(home) as node:
        assert run(["backup", "create", backup, "--url", node.url]) == 0
        assert claim_payloads(node) == PAYLOADS
    restored = tmp_path / "restored"
    place = ["--data-dir", str(restored / "data"), "--form", "single"]
    assert run(["backup", "restore", backup, *place]) == 0
    with serving_node(restored) as node:
        assert claim_payloads(node) == PAYLOADS


def test_a_backlog_in_heads_and_pages_is_restored_in_order(tmp_path, old):
    payloads = [b"%d" % number * 20 for number in range(CLUSTER_READY_MIN + 500)]
    tasks = [{"queue": "work", "payload": payload} for payload in payloads]
    home = tmp_path / "home"
    store_with(old, home, payloads[:CLUSTER_READY_MIN])

    backup = str(tmp_path / "backup")
    with serving_node(home) as node, taskq.Client(node.url) as client:
        client.submit_many(tasks[CLUSTER_READY_MIN:])
        assert run(["backup", "create", backup, "--url", node.url]) == 0
    restored = tmp_path / "restored"
    place = ["--data-dir", str(restored / "data"), "--form", "single"]
    assert run(["backup", "restore", backup, *place]) == 0

    claimed = []
    with serving_node(restored) as node, taskq.Client(node.url) as client:
        assert volume_paths(node.folder), "payloads this small reach a volume only in a page"
        session = client.worker()
        while batch := session.claim(["work"], max_tasks=10):
            claimed += [task.payload for task in batch]
            session.complete_many([completed(task) for task in batch])
    assert claimed == payloads


def test_the_old_version_refuses_a_folder_with_volumes_and_changes_nothing(tmp_path, old):
    with serving_node(tmp_path / "home") as node:
        submit_and_stop(node, PAYLOADS[0])
    folder = str(node.folder)
    before = content(node.folder / "state")
    commands = [
        ["cluster", f"--set=persistence.data_dir={folder}"],
        ["taskq.cli", "repair", folder, "--yes"],
    ]
    for command in commands:
        process = subprocess.run(
            [sys.executable, "-m", *command],
            env=clean_environment(old),
            capture_output=True,
            text=True,
            timeout=60,
        )
        assert process.returncode != 0
        assert "has storage format 3" in process.stdout + process.stderr
    assert content(node.folder / "state") == before
