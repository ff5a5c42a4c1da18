"""Workflows whose children's dead letters fill the children's queue."""

from cluster.server.access.scope import Scope
from taskq import commands

PAYLOAD = bytes(10_000)


def dead_parent(cluster):
    """Returns a workflow that has died of its child "pack", and makes that child fill its queue."""
    child = cluster.child("pack", payload=PAYLOAD)
    parent_id = cluster.parent_of(child)
    cluster.bury(cluster.run("children"))
    run = cluster.run()
    cluster.put(run, drops=["pack"])
    cluster.bury(run)
    cluster.configure(queue_bytes_threshold=len(PAYLOAD))
    return parent_id, child.task.id


def test_a_redriven_parent_needs_no_room_to_redrive_its_child(cluster):
    parent_id, child_id = dead_parent(cluster)
    cluster.act("redrive", parent_id)
    cluster.suspend(cluster.run(), 1, children=[cluster.child("pack", payload=PAYLOAD)])
    assert cluster.state(child_id) == "ready"


def test_a_waiting_parent_names_the_dead_letters(cluster):
    dead_parent(cluster)
    text = cluster.why(cluster.parent_of(cluster.child("pack")))
    assert "queue children" in text
    assert "dead letters" in text


def test_a_key_without_the_queue_of_the_children_learns_nothing_about_it(cluster):
    dead_parent(cluster)
    parent_id = cluster.parent_of(cluster.child("pack"))
    (cause,) = cluster.machine.ask(commands.ExplainTasks([parent_id]), Scope("q")).causes
    assert cause.held_by == ""
    assert cause.error == ""
