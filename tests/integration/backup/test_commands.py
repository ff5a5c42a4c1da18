"""`taskq backup` in this process, with a state in the place of a node, and folders as stores."""

import json
import os
import shutil
import sys
import threading
from dataclasses import replace

import pytest
from click.testing import CliRunner

from cluster.storage.folder.unfinished import put_mark
from taskq.backup.fetching import BackupInterrupted
from taskq.backup.folder import Folder, NewFile
from taskq.backup.store import StoreError
from taskq.cli.backup import create
from taskq.cli.backup import create as feed
from taskq.cli.main import cli
from taskq.primitives.pairs import pack_pair
from tests.unit.backup.made import head_of
from tests.unit.cli.documented import check
from tests.unit.server.rig import Rig, submit


class Source:
    """A `BackupSource` of a state with one task. An exception among `items` is raised."""

    size = 0

    def __init__(self):
        rig = Rig()
        rig.peer().ask(submit(1))
        pairs = rig.replica.machine._state.view.values
        self.items = [pack_pair(*pair) for pair in sorted(dict(pairs).items())]
        self.head = head_of(0)
        self.read = threading.Semaphore(0)

    async def open(self, *_, **__):
        self.head = replace(self.head, wall_ms=self.head.wall_ms + 1)
        return self

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        pass

    async def chunks(self):
        for item in self.items:
            if isinstance(item, Exception):
                raise item
            self.read.release()
            yield item


@pytest.fixture
def source(monkeypatch, tmp_path):
    source = Source()
    monkeypatch.setattr(create, "open_backup", source.open)
    monkeypatch.chdir(tmp_path)
    os.mkdir("kept")
    return source


def backup(*words, code=0, **variables):
    done = CliRunner().invoke(cli, ["backup", *words, "--json"], env=variables)
    assert done.exit_code == code, done.output
    document = json.loads(done.stdout)
    return document["error"]["message"] if code else document


def kept():
    return [one["file"] for one in check("backup list", backup("list", "kept"))["backups"]]


def test_a_folder_keeps_its_newest_backups(source):
    made = [backup("create", "kept", "--keep", "2") for _ in range(3)]
    assert [one["deleted"] for one in made] == [[], [], [made[0]["file"]]]
    assert kept() == [made[2]["file"], made[1]["file"]]
    assert backup("verify", "kept/")["file"] == made[2]["file"]
    assert "not of bb" in backup("verify", made[2]["file"], "--cluster", "bb", code=1)


@pytest.mark.parametrize("fault", ["node", "state", "disk"])
def test_a_failed_backup_leaves_nothing_and_deletes_nothing(source, monkeypatch, fault):
    good = backup("create", "kept")["file"]
    if fault == "node":
        source.items[1] = BackupInterrupted("n1 stopped")
    elif fault == "state":
        del source.items[1:]
    else:
        write = NewFile.write
        monkeypatch.setattr(NewFile, "write", lambda self, data: write(self, data.upper()))
    backup("create", "kept", "--keep", "1", code=1)
    assert [f"kept/{name}" for name in os.listdir("kept")] == [good]


def test_a_store_that_refuses_the_clean_up_still_gets_the_backup(source, monkeypatch):
    def refuse(*_):
        raise StoreError("not allowed", "AccessDenied")

    monkeypatch.setattr(Folder, "remove_abandoned", refuse)
    monkeypatch.setattr(Folder, "delete", refuse)
    backup("create", "kept")
    assert "is valid, but not all old ones" in backup("create", "kept", "--keep", "1", code=1)
    assert len(kept()) == 2


@pytest.mark.parametrize("words", [("a.backup", "--keep=1"), ("-", "--keep=1"), (".", "--keep=0")])
def test_keep_needs_a_folder_and_a_count(source, words):
    assert CliRunner().invoke(cli, ["backup", "create", *words]).exit_code == 2


def test_without_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "botocore.session", None)
    variables = {"AWS_ENDPOINT_URL": "http://127.0.0.1:9", "AWS_EC2_METADATA_DISABLED": "true"}
    assert "[s3]" in backup("list", "s3://b/", code=1, **variables)


def test_a_node_is_still_read_while_a_write_stalls_but_not_without_bound(source, monkeypatch):
    monkeypatch.setattr(feed, "AHEAD_SIZE", 2)
    monkeypatch.setattr(feed, "AHEAD_SIZE_MAX", 5)
    monkeypatch.setattr(feed, "TRICKLE_SECS", 0)
    source.items = [bytes([number]) for number in range(20)]
    with feed.Feed(source.open) as reading:
        assert all(source.read.acquire(timeout=20) for _ in range(5))
        assert not source.read.acquire(timeout=0.05)
        assert list(reading.chunks()) == source.items


def test_bootstrap_restores_once_and_begins_again_after_a_kill(source, tmp_path):
    assert "no complete backup" in backup("bootstrap", "kept", code=1)
    assert not os.path.exists("data")
    backup("create", "kept")
    assert backup("bootstrap", "kept")["restored"]["tasks"] == 1
    assert "in use" in check("backup bootstrap", backup("bootstrap", "missing/"))["reason"]

    put_mark(tmp_path / "data", "the restore", "")
    assert backup("bootstrap", "kept")["restored"]["tasks"] == 1
    put_mark(tmp_path / "data", "the recovery", "")
    assert "in use" in backup("bootstrap", "kept")["reason"]

    shutil.rmtree("data")
    os.mkdir("data")
    (tmp_path / "data/unfinished.new").touch()
    (tmp_path / "data/lost+found").mkdir()
    assert backup("bootstrap", "kept")["restored"]["tasks"] == 1

    shutil.rmtree("data")
    (tmp_path / "data.gone").touch()
    assert "in use" in backup("bootstrap", "kept")["reason"]
