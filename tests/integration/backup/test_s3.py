"""Backups of a real node in a real S3 server, also when one of the three is killed half-way."""

import json
import os
import shutil
import signal
from contextlib import contextmanager

import botocore.session
import pytest

from taskq import Client
from taskq.backup import bucket
from taskq.backup.location import locate
from taskq.backup.store import StoreError
from taskq.cli.backup.files import opened
from taskq.cli.command import Failure
from taskq.limits import MIB
from tests.integration.backup.seaweed import BUCKET, Seaweed, environment, relay
from tests.integration.cli.conftest import Shell
from tests.nodes import serving_node
from tests.unit.cli.documented import check

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(180),
    pytest.mark.skipif(
        not shutil.which("weed"), reason="there is no weed (conda-forge: seaweedfs)"
    ),
]

# Two parts. The relay stops in the second, when the server has the first.
TASKS, SIZE = 24, MIB // 2
HALF_WAY = 9 * MIB


def fill(url, count):
    with Client(url, timeout=60) as client:
        for _ in range(count):
            client.submit("q", os.urandom(SIZE))


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = Seaweed(tmp_path_factory.mktemp("s3"))
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in environment(server.port).items():
            patch.setenv(name, value)
        try:
            server.start()
            yield server
        finally:
            server.kill()


@pytest.fixture(scope="module")
def s3(server):
    client = botocore.session.get_session().create_client("s3")
    client.create_bucket(Bucket=BUCKET)
    return client


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with serving_node(tmp_path_factory.mktemp("node")) as node:
        fill(node.url, TASKS)
        yield node


@pytest.fixture
def shell(s3, node, tmp_path):
    shell = Shell(tmp_path)
    shell.environment["TASKQ_URL"] = node.url
    yield shell
    assert not list(shell.scratch.iterdir()), "no temporary file"
    shell.close()


def keys(s3, prefix):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=prefix)
    return {one["Key"] for page in pages for one in page.get("Contents", ())}


def uploads(s3, prefix):
    return s3.list_multipart_uploads(Bucket=BUCKET, Prefix=prefix).get("Uploads", [])


@contextmanager
def half_way(shell, server, *words):
    """Yields a command whose transfer stands still half-way, and the relay that holds it."""
    with relay(server.port, HALF_WAY) as held:
        shell.environment |= environment(held.port)
        command = shell.start("backup", *words)
        shell.environment |= environment(server.port)
        assert held.reached.wait(60)
        yield command, held


def test_from_a_cluster_to_a_prefix_and_to_a_new_folder(shell, s3):
    prefix = "a b+c%20?#&/ü/"
    url = f"s3://{BUCKET}/{prefix}"
    first = check("backup create", shell.json("backup", "create", url, "--stale"))
    name = first["file"].removeprefix(url)
    others = {f"{prefix}notes.txt", f"{prefix}below/{name}", f"{prefix[:-1]}-2/{name}"}
    for key in others:
        s3.put_object(Bucket=BUCKET, Key=key, Body=b"of somebody else")

    second = shell.json("backup", "create", url, "--keep", "1")
    assert second["deleted"] == [first["file"]]
    assert keys(s3, "a b") == {*others, second["file"].removeprefix(f"s3://{BUCKET}/")}
    (listed,) = check("backup list", shell.json("backup", "list", url))["backups"]
    assert listed["complete"]
    assert all(listed[name] == second[name] for name in ("file", "taken", "size"))
    found = check("backup verify", shell.json("backup", "verify", url))
    assert (found["file"], found["sha256"]) == (second["file"], second["sha256"])
    assert shell.json("backup", "restore", url[:-1], "--data-dir", "new")["tasks"] == TASKS
    assert "already exists" in shell.run("backup", "create", second["file"], code=1).stderr


def test_an_empty_prefix_and_a_bucket_in_the_endpoint_are_named(s3, monkeypatch):
    s3.put_object(Bucket=BUCKET, Key="none", Body=b"")
    with pytest.raises(Failure, match="is empty, and there are no backups under"):
        opened(f"s3://{BUCKET}/none", "").__enter__()
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"{os.environ['AWS_ENDPOINT_URL']}/{BUCKET}")
    with pytest.raises(StoreError, match="must not contain the bucket"):
        locate(f"s3://{BUCKET}/p/").store.sizes("")


@pytest.mark.thorough
def test_a_broken_download_continues(shell, server):
    url = f"s3://{BUCKET}/broken/a"
    made = shell.json("backup", "create", url)
    with relay(server.port, HALF_WAY, breaks=True) as broken:
        shell.environment |= environment(broken.port)
        assert shell.json("backup", "verify", url)["sha256"] == made["sha256"]
    assert broken.reached.is_set()
    assert broken.get_count == 2, "the whole object, and its rest"
    assert broken.passed < made["size"] + MIB


def test_a_killed_command_leaves_no_backup_and_its_parts_are_removed_later(
    shell, server, s3, monkeypatch
):
    url = f"s3://{BUCKET}/killed/"
    with half_way(shell, server, "create", url, "--stale") as (command, _):
        command.kill()
        command.wait()
    assert keys(s3, "killed/") == set()
    assert "no complete backup" in shell.run("backup", "verify", url, code=1).stderr

    store = locate(url).store
    store.remove_abandoned(lambda name: True)
    assert len(uploads(s3, "killed/")) == 1, "it could belong to a running command"
    monkeypatch.setattr(bucket, "ABANDONED_SECS", -5)
    store.remove_abandoned(lambda name: True)
    assert uploads(s3, "killed/") == []


@pytest.mark.thorough
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stopped_command_leaves_nothing(shell, server, s3, number):
    with half_way(shell, server, "create", f"s3://{BUCKET}/stopped/", "--stale") as (command, _):
        command.send_signal(number)
        assert command.wait(30) == 128 + number
    assert (keys(s3, "stopped/"), uploads(s3, "stopped/")) == (set(), [])


@pytest.mark.parametrize(
    ("variables", "url", "advice"),
    [
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, f"s3://{BUCKET}/a", "AWS_SECRET_ACCESS_KEY"),
        ({"AWS_ACCESS_KEY_ID": "wrong"}, f"s3://{BUCKET}/a", "Check AWS_ACCESS_KEY_ID"),
        ({}, "s3://missing/a", "Create the bucket"),
        ({}, f"s3://{BUCKET}/missing", "No such object"),
    ],
)
def test_errors_say_what_to_do(s3, monkeypatch, variables, url, advice):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    store, name = locate(url)
    with pytest.raises(Exception, match=advice):
        store.open(name)


@pytest.mark.thorough
def test_a_misspelt_bucket_is_not_created(shell):
    assert "NoSuchBucket" in shell.run("backup", "create", "s3://missing/p/", code=1).stderr


@pytest.mark.thorough
def test_a_killed_node_leaves_nothing(shell, server, s3, tmp_path):
    with serving_node(tmp_path / "node") as node:
        fill(node.url, 3 * TASKS)  # more than is read ahead
        words = ("create", f"s3://{BUCKET}/node/", "--url", node.url)
        with half_way(shell, server, *words) as (command, held):
            node.kill_soon()
            held.release.set()
            assert "stopped sending its state" in command.communicate(timeout=90)[1]
    assert (command.returncode, keys(s3, "node/"), uploads(s3, "node/")) == (1, set(), [])


@pytest.mark.thorough
def test_a_bucket_that_stalls_for_longer_than_a_node_waits(shell, server, tmp_path):
    with serving_node(tmp_path / "node") as node:
        fill(node.url, 3 * TASKS)
        words = ("create", f"s3://{BUCKET}/slow/", "--url", node.url)
        with half_way(shell, server, *words) as (command, held):
            held.release.wait(40)
            held.release.set()
            assert command.wait(90) == 0
    assert shell.json("backup", "verify", f"s3://{BUCKET}/slow/")["tasks"] == 3 * TASKS


@pytest.mark.thorough
def test_a_run_beside_another_harms_neither(shell, server):
    url = f"s3://{BUCKET}/two/"
    with half_way(shell, server, "create", url, "--keep", "1", "--json") as (command, held):
        later = shell.json("backup", "create", url, "--keep", "1")
        held.release.set()
        earlier = json.loads(command.communicate(timeout=90)[0])
    listed = shell.json("backup", "list", url)["backups"]
    assert [one["file"] for one in listed] == [later["file"], earlier["file"]]


@pytest.mark.thorough
def test_more_old_backups_than_fit_one_page(shell, s3):
    url = f"s3://{BUCKET}/many/"
    cluster = shell.json("backup", "create", url)["cluster_id"][:12]
    for year in range(1000, 2010):
        key = f"many/taskq-{year}0101T000000.000Z-{cluster}.backup"
        s3.put_object(Bucket=BUCKET, Key=key, Body=b"old")
    made = shell.run("backup", "create", url, "--keep", "2", "--json", timeout=150)
    assert len(json.loads(made.stdout)["deleted"]) == 1010
    assert len(keys(s3, "many/")) == 2


@pytest.mark.thorough
def test_a_killed_restore_begins_again(shell, server):
    url = f"s3://{BUCKET}/again/"
    shell.run("backup", "create", url)
    with half_way(shell, server, "bootstrap", url) as (command, _):
        command.kill()
        command.wait()
    assert (shell.folder / "data/unfinished").exists()
    assert shell.json("backup", "bootstrap", url)["restored"]["tasks"] == TASKS


@pytest.mark.thorough
def test_a_killed_server_leaves_the_older_backup(shell, server):
    url = f"s3://{BUCKET}/server/"
    older = shell.json("backup", "create", url)
    shell.environment["AWS_MAX_ATTEMPTS"] = "2"
    with half_way(shell, server, "create", url, "--keep", "1") as (command, held):
        server.kill()
        held.release.set()
        told = command.communicate(timeout=90)[1]
    del shell.environment["AWS_MAX_ATTEMPTS"]
    server.start()
    assert (command.returncode, f"Cannot write {url}" in told) == (1, True)
    assert shell.json("backup", "verify", url)["file"] == older["file"]
