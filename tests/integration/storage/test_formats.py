"""Folders of every version that was released: opened, read back, and what today's version writes.

They are made by `python -m tests.formats.make`. A test that fails here because a format changed
wants a new version, feature level or format number, and what the old one wrote stays readable.
"""

import hashlib
import json
from pathlib import Path
from typing import Any

import pytest
from packaging.version import Version

from chaos.live.released import RELEASES
from cluster.replication.links.build import OWN_BUILD
from cluster.replication.members import voters
from cluster.replication.raft.raft import NO_OP, REGULAR
from cluster.replication.state.applier import Applier
from cluster.storage.folder.identity import IDENTITY_NAME, decode_identity, encode_identity
from cluster.storage.log.log_records import Entry
from taskq import Client, NotFound
from taskq.commands import CancelTask, GetCluster, QueryStatus
from taskq.errors import ErrorCode, refuse
from taskq.levels import LEVEL_FLOOR, LEVEL_MAX, RELEASED_LEVELS
from taskq.machine.machine import HANDLERS, Machine
from taskq.machine.records import keys
from taskq.machine.records.entry import decode_entry, encode_entry
from taskq.machine.records.view import MemoryView
from taskq.results import Done, TaskView
from tests.formats.archives import unpack_archive
from tests.formats.content import Content, content
from tests.formats.make import make
from tests.formats.that_day import node_of_that_day
from tests.formats.wire import wire
from tests.formats.work import QUESTIONS, STATES, counts, told
from tests.nodes import bring_up
from tests.unit.replication.disk import Disk, MemoryState

KEPT = Path(__file__).parents[2] / "formats"
VERSIONS = sorted(path.parent for path in KEPT.glob("*/expected.json"))
FOLDERS = [(version, name) for version in VERSIONS for name in ("one", "n1", "n2", "n3")]
NEWEST = VERSIONS[-1]
IN_DEVELOPMENT = Version(OWN_BUILD.version).is_devrelease
# Checksums of the files as they were released.
SUMS = {
    "0.1.0": "0cd92e90150bc716",
    "0.2.0": "1ed98b0f3955f014",
    "0.3.0": "a413754f43cca5ff",
    "0.4.0": "5a350285e62cab02",
    "0.5.0": "7a9dce046fe09d2c",
    "0.6.0": "3fa8c8939a78136e",
}
CHANGED = (
    "the format is not that of the newest version that is kept: a new one needs a number of its own"
)


def expected(version: Path) -> dict[str, Any]:
    found: dict[str, Any] = json.loads((version / "expected.json").read_text("utf-8"))
    return found


def unpacked(version: Path, name: str, target: Path) -> Path:
    archive = version / ("one.tar.gz" if name == "one" else "members.tar.gz")
    unpack_archive(archive, target)
    return target / name


def found_in(version: Path, name: str, target: Path) -> Content:
    return content(unpacked(version, name, target), name, member=name != "one")


def _id(value: Any) -> str:
    return value.name if isinstance(value, Path) else str(value)


def test_each_release_has_a_folder_and_this_version_a_number_of_its_own() -> None:
    wanted = {*RELEASES} if IN_DEVELOPMENT else {*RELEASES, OWN_BUILD.version}
    assert {version.name for version in VERSIONS} == wanted
    assert list(RELEASED_LEVELS) == list(RELEASES)
    for release in RELEASES.values():
        assert release.level == LEVEL_MAX or Version(release.version) < Version(OWN_BUILD.version)


@pytest.mark.parametrize("version", RELEASES)
def test_the_folder_of_a_release_is_never_made_again(version: str, tmp_path: Path) -> None:
    # Messages are not stored data: only the newest release keeps its samples of them.
    stored = sorted(path for path in (KEPT / version).iterdir() if path.name != "wire.json")
    files = b"".join(path.read_bytes() for path in stored)
    assert hashlib.sha256(files).hexdigest()[:16] == SUMS[version]
    with pytest.raises(ValueError, match="is released"):
        make(tmp_path / version, again=True)


@pytest.mark.parametrize(("version", "name"), FOLDERS, ids=_id)
def test_every_task_of_every_version_is_read_back(version: Path, name: str, tmp_path: Path) -> None:
    found = found_in(version, name, tmp_path)
    wanted = expected(version)
    assert found.sums() == wanted[name]
    tasks = wanted["one tasks" if name == "one" else "members tasks"]
    assert found.tasks() == tasks
    assert len(tasks) == len(QUESTIONS)


def replayed(entries: list[Entry]) -> tuple[dict[bytes, bytes], int]:
    """The state that today's version makes of a log from its beginning, and its digest."""
    view = MemoryView()
    applier = Applier(MemoryState(Disk()))
    machine = Machine(view)
    for index, term, command in entries[1:]:  # entry 1 is the same no-op in every log
        kind = command[:1]
        result = None
        if kind == REGULAR:
            machine.apply(command[1:])
            result = applier.apply(command[1:])
        elif kind == voters.MEMBERS:
            members = voters.Voters(index, voters.decode_entry(command))
            view.put(keys.MEMBERS, voters.encode_record(members))
            applier.set_voters(members)
        else:
            assert kind == NO_OP, f"entry {index} of kind {kind!r}"
        applier.applied(index, term, result)
    return view.values, applier.digests.digest


@pytest.mark.parametrize(("version", "name"), FOLDERS, ids=_id)
def test_the_same_entries_still_do_the_same(version: Path, name: str, tmp_path: Path) -> None:
    """A14: what an entry does at a feature level never changes, on no version, by not one byte."""
    found = found_in(version, name, tmp_path)
    assert found.entries[0][0] == 1, "the whole log is there"
    pairs, digest = replayed(found.entries[: found.index])
    changed = {key for key in {*pairs, *found.pairs} if pairs.get(key) != found.pairs.get(key)}
    assert changed == set(), CHANGED
    assert digest == found.digest


def test_a_change_of_what_an_entry_does_would_be_seen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = found_in(NEWEST, "one", tmp_path)
    monkeypatch.setitem(HANDLERS, CancelTask, lambda state, command: Done())
    pairs, digest = replayed(found.entries[: found.index])
    assert pairs != found.pairs
    assert digest != found.digest


def test_what_is_written_today_is_what_is_kept(tmp_path: Path) -> None:
    for name in ("one", "n1"):
        folder = unpacked(NEWEST, name, tmp_path)
        path = folder / IDENTITY_NAME
        assert encode_identity(decode_identity(path, path.read_bytes())) == path.read_bytes(), (
            CHANGED
        )
        for index, _, command in found_in(NEWEST, name, tmp_path / name).entries:
            if command[:1] == REGULAR:
                again = encode_entry(*decode_entry(command[1:]), command[1])
                assert again == command[1:], f"entry {index}: {CHANGED}"
    kept = json.loads((NEWEST / "wire.json").read_text("utf-8"))
    today = wire()
    assert {name for name in kept if kept[name] != today.get(name)} == set(), CHANGED
    assert IN_DEVELOPMENT or set(today) == set(kept), (
        "what is new on the wire is kept, too: make it again"
    )


def asked(client: Client, question: QueryStatus) -> list[Any]:
    try:
        return told(client.call(question))
    except NotFound as error:
        return told(refuse(ErrorCode.NOT_FOUND, error.message))


def without_due_dates(tasks: dict[str, list[Any]]) -> dict[str, list[Any]]:
    """The date of a delay moves by the time for which no node runs, once an entry is written."""
    due = TaskView._fields.index("due_wall_ms")
    return {task: fields[:due] + fields[due + 1 :] for task, fields in tasks.items()}


@pytest.mark.lengthy
@pytest.mark.parametrize("version", VERSIONS, ids=_id)
def test_a_node_serves_every_task_of_every_version(version: Path, tmp_path: Path) -> None:
    """Through the public door: the folder under a real node."""
    home = tmp_path / "home"
    unpacked(version, "one", home)
    (home / "one").rename(home / "data")
    with node_of_that_day(home) as node:
        bring_up(node)
        with Client(node.url) as client:
            tasks = {question.task_id.hex(): asked(client, question) for question in QUESTIONS}
            assert client.call(GetCluster()).level >= LEVEL_FLOOR
            assert set(counts(client)) == STATES
    wanted = expected(version)["one tasks"]
    assert without_due_dates(json.loads(json.dumps(tasks))) == without_due_dates(wanted)


@pytest.mark.lengthy
def test_older_tasks_are_listed_after_the_level_was_raised(tmp_path: Path) -> None:
    """By queue, state and name, before the index has them and when it has them."""
    home = tmp_path / "home"
    unpacked(VERSIONS[0], "one", home)
    (home / "one").rename(home / "data")
    with node_of_that_day(home) as node:
        bring_up(node)
        with Client(node.url) as client:
            before = list(client.tasks())
            client.submit("work", name="dead", delay=3600)
            for _ in range(20):
                every = list(client.tasks())
                assert len(every) == len(before) + 1
                for queue, state, name in ((None, "dead", None), ("work", None, "dead")):
                    wanted = [
                        task.id
                        for task in every
                        if queue in (None, task.queue)
                        and state in (None, task.state.name.lower())
                        and name in (None, task.name)
                    ]
                    assert wanted
                    found = client.tasks(queue=queue, state=state, name=name)
                    assert [task.id for task in found] == wanted
