"""Which backups of a folder are the newest, which are deleted, and what an argument means."""

import os

import botocore.session  # noqa: F401  # its import opens a socket, which a unit test must not
import pytest

from taskq.backup import series
from taskq.backup.folder import Folder
from taskq.backup.location import locate
from taskq.backup.store import StoreError
from tests.unit.backup.made import head_of, put


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    return Folder(tmp_path)


def cut(store, name):
    os.truncate(store.path(name), os.path.getsize(store.path(name)) - 1)
    return name


def surplus(store, head, keep):
    put(store, head)
    return [one.name for one in series.surplus(store, head, keep)]


def test_a_name_has_the_time_and_the_cluster():
    assert series.name_for(head_of(1)) == "taskq-19700102T000000.007Z-aaaaaaaaaaaa.backup"


def test_the_newest_are_kept_also_among_those_of_earlier_versions(store):
    first = put(store, head_of(1), "taskq-19700102T000000Z.backup")
    second, _ = put(store, head_of(2)), put(store, head_of(3), "taskq-19700104T000000Z.backup")
    assert surplus(store, head_of(4), 2) == [second, first]


def test_a_new_cluster_displaces_nothing_of_another(store):
    put(store, head_of(1)), put(store, head_of(2), "taskq-19700103T000000Z.backup")
    own = put(store, head_of(3, "b"))
    assert surplus(store, head_of(4, "b"), 1) == [own]


def test_names_that_a_person_chose_are_never_deleted(store, tmp_path):
    name = series.name_for(head_of(1))
    for other in ("monday.backup", f"{name}.copy", f"old-{name}", "taskq-before-upgrade.backup"):
        put(store, head_of(1), other)
    (tmp_path / name).mkdir()
    (tmp_path / "taskq-19700102T000000Z.backup").write_text("not a backup, whatever its name")
    (tmp_path / "taskq-19709999T000000.000Z-aaaaaaaaaaaa.backup").touch()
    assert surplus(store, head_of(2), 1) == []


def test_an_incomplete_backup_does_not_count_as_kept(store):
    oldest, _ = put(store, head_of(1)), put(store, head_of(2))
    cut(store, put(store, head_of(3)))
    assert surplus(store, head_of(4), 2) == [oldest]


def test_a_later_backup_is_neither_deleted_nor_counted(store):
    put(store, head_of(1)), put(store, head_of(9))
    assert surplus(store, head_of(2), 2) == []


def test_the_newest_is_complete_and_may_have_any_name(store):
    put(store, head_of(1)), put(store, head_of(2), "a.backup")
    broken, skipped = cut(store, put(store, head_of(3))), []
    assert series.newest(store, "", skipped.append).name == "a.backup"
    assert [one.name for one in skipped] == [broken]


def test_of_several_clusters_none_is_guessed(store):
    names = put(store, head_of(2, "b")), put(store, head_of(1))
    with pytest.raises(StoreError, match=f"(?s)2 clusters.*{names[0]}.*{names[1]}"):
        series.newest(store, "", print)
    assert series.newest(store, "a" * 32, print).name == names[1]
    with pytest.raises(StoreError, match="no complete backup of cluster cc"):
        series.newest(store, "cc", print)


def test_only_abandoned_files_of_wanted_names_are_removed(store, tmp_path):
    name = series.name_for(head_of(1))
    abandoned = [f"{name}.1.part", "taskq-19700102T000000Z.backup.2.part"]
    others = [name, "film.3.part"]
    for one in abandoned + others:
        (tmp_path / one).touch()
        os.utime(tmp_path / one, (0, 0))
    (tmp_path / f"{name}.4.part").touch()
    store.remove_abandoned(series.is_generated)
    assert set(os.listdir(tmp_path)) == {*others, f"{name}.4.part"}


@pytest.mark.parametrize(
    ("text", "path", "name"),
    [
        ("s3://b", "s3://b/", ""),
        ("S3://b/p/", "s3://b/p/", ""),
        ("s3://b/p/a b?c#d%20", "s3://b/p/", "a b?c#d%20"),
        ("missing/", "missing", ""),
        (".", ".", ""),
        ("missing/a", "missing", "a"),
    ],
)
def test_what_an_argument_means(text, path, name):
    found = locate(text)
    assert (found.store.path(""), found.name) == (path, name)


@pytest.mark.parametrize("text", ["", "s3://", "s3:/b/p", "gs://b/p", "s3://id:hidden@b/p"])
def test_an_invalid_argument_is_refused_and_not_repeated(text):
    with pytest.raises(ValueError, match=r"s3://BUCKET|empty") as refused:
        locate(text)
    assert "hidden" not in str(refused.value)


@pytest.mark.parametrize("key", ["/p/", "p//", "p//a", "./p/", "p/../q/"])
def test_a_key_that_servers_normalize_is_refused(key):
    with pytest.raises(ValueError, match="must not contain"):
        locate(f"s3://b/{key}")
