"""A node says which build it runs: in its log, in `taskq cluster status` and in its metrics."""

import json
import subprocess
import sys
from pathlib import Path

import httpx
import msgpack
import pytest
from structlog.testing import capture_logs

from cluster import node as machine_notes
from cluster.replication.links.note import Note, decode_note, encode_note
from taskq.compiled.choice import Build
from tests.nodes import whole_cluster

TASKQ = Path(sys.executable).with_name("taskq")


@pytest.mark.parametrize(
    ("variable", "build", "level", "words"),
    [
        ("", Build(False, "not compiled"), "warning", "run `taskq compile`"),
        ("pure", Build(False, "TASKQ_BUILD=pure"), "info", "pure Python"),
    ],
)
def test_the_line_at_the_start(monkeypatch, variable, build, level, words) -> None:
    monkeypatch.setenv("TASKQ_BUILD", variable)
    monkeypatch.setattr(machine_notes, "BUILD", build)
    with capture_logs() as lines:
        machine_notes.note_build()
    assert [(line["log_level"], words in line["event"]) for line in lines] == [(level, True)]


def test_a_compiled_node_has_nothing_to_warn_of(monkeypatch) -> None:
    monkeypatch.setattr(machine_notes, "BUILD", Build(True))
    with capture_logs() as lines:
        machine_notes.note_build()
    assert lines == []


def test_the_build_of_an_earlier_version_is_not_known() -> None:
    note = Note("h:1", "", 1, 2, 3, 4, 5, "0.2.0", 1, 2, 2, is_compiled=False)
    assert decode_note(encode_note(note)) == note
    assert decode_note(msgpack.packb(note[:12])).is_compiled is None


@pytest.mark.slow
def test_status_and_metrics_name_the_build(tmp_path: Path) -> None:
    with whole_cluster(tmp_path) as cluster:

        def said(*words: str) -> str:
            return subprocess.check_output([TASKQ, *words], text=True, env=variables)

        variables = {"TASKQ_URL": cluster.url, "COLUMNS": "200"}
        members = json.loads(said("cluster", "status", "--json"))["members"]
        (build,) = {member["build"] for member in members}
        assert build in ("compiled", "pure")
        assert ("run `taskq compile` there" in said("cluster", "status")) == (build == "pure")
        for node in cluster.nodes.values():
            page = httpx.get(
                f"http://{node.addresses()['monitoring']}/metrics", trust_env=False
            ).text
            assert f'tq_build_info{{build="{build}",version=' in page
            started = [one["message"] for one in node.log_lines() if "node runs" in one["message"]]
            assert len(started) == (build == "pure")
