"""The fitness that a member's note reports (rule A7)."""

from typing import Any

import msgpack
import pytest

from cluster.replication.links.note import Note, decode_note, encode_note
from cluster.replication.raft.fitness import Fitness, reported_fitness
from taskq.membership.condition import Condition

NOTE = Note("host:1", "", 1, 1, 1, 0, 0, "0.6.0", 1, 6, 6)


@pytest.mark.parametrize(
    ("fields", "fitness"),
    [
        ({}, Fitness.HEALTHY),
        ({"is_damaged": True}, Fitness.DAMAGED),
        ({"is_damaged": True, "is_full": True}, Fitness.FULL),
        ({"is_full": True, "condition": "differs"}, Fitness.FULL),
        ({"is_full": True, "behind_ms": 6_000}, Fitness.BEHIND),
        ({"behind_ms": 1_000}, Fitness.HEALTHY),
        ({"condition": "stopping"}, Fitness.OUT_OF_SERVICE),
        ({"condition": "disk_stuck"}, Fitness.OUT_OF_SERVICE),
    ],
)
def test_the_worst_problem_decides(fields: dict[str, Any], fitness: Fitness) -> None:
    note = decode_note(encode_note(NOTE._replace(**fields)))
    assert reported_fitness(note) is fitness


def test_a_full_member_of_the_previous_release_ranks_as_full() -> None:
    fields = NOTE._replace(condition=Condition.DISK_FULL.value)[: Note._fields.index("is_full")]
    assert reported_fitness(decode_note(msgpack.packb(fields))) is Fitness.FULL
