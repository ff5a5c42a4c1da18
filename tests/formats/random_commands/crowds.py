"""Generates final log entries that make more work due than one entry may process."""

import itertools

from taskq import commands
from taskq.messages import flow, maps
from tests.formats.random_commands.tasks import UNLIMITED


def crowd_maps(scene):
    """Stores values that need the space of more keys than one entry evicts."""
    scene.apply(commands.Configure({"retention_size_max": 400_000, "payload_size_max": 1 << 20}))
    keys = map(str, range(4_000))
    scene.apply(*(maps.SetKey("crowd", key, b"", ttl_ms=60_000, evictable=True) for key in keys))
    for size in (150_000, 390_000, 390_000):
        scene.apply(maps.SetKey("crowd", "large", bytes(size)))


def crowd_ready_tasks(scene):
    """Builds a backlog in a queue that no worker serves, and a short one in the other queues."""
    bounds = ("queue_depth_threshold", "queue_bytes_threshold")
    scene.apply(commands.Configure(dict.fromkeys(bounds, UNLIMITED)))
    for queue in ["crowd"] * 83 + ["q", "r", "s"]:
        tasks = [commands.SubmitTask(scene.new_id(), queue) for _ in range(100)]
        scene.apply(commands.SubmitTasks(tasks))


def crowd_steps(scene):
    """Gives a workflow more signals, children and expired children than one entry acts on."""
    from taskq.messages import actions, steps  # Version 0.2.0 lacks them.

    bounds = ("queue_depth_threshold", "queue_bytes_threshold", "steps_size_max", "suspended_max")
    scene.apply(commands.Configure(dict.fromkeys(bounds, UNLIMITED)))
    task_id = scene.new_id()
    worker_id = scene.new_id()
    claims = (
        commands.ClaimTask(worker_id, number, number, ["crowd"]) for number in itertools.count(1)
    )

    scene.apply(commands.SubmitTask(task_id, "crowd"))
    scene.apply(*(steps.Signal(task_id, "go", str(key)) for key in range(1_100)))
    for read in ([1], [2, 3], [1_050]):
        scene.apply(next(claims))
        scene.apply(steps.Restart(*scene.runs[-1], b"", read))
        scene.apply(commands.Advance())

    scene.apply(next(claims))
    for _ in range(2):
        tasks = [flow.NewTask(scene.new_id(), "crowd", ttl_ms=1) for _ in range(700)]
        children = [steps.Child(task.id.hex(), task) for task in tasks]
        scene.apply(steps.PutSteps(*scene.runs[-1], children=children))
    scene.elapsed_ms += 2
    scene.apply(*itertools.islice(claims, 12))

    scene.apply(commands.CancelTask(task_id, force=True), actions.ActOnIds("delete", [task_id]))
    for _ in range(6):
        scene.apply(commands.Advance())
