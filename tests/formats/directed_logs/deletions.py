"""Directed logs for what users delete."""

from taskq import commands
from taskq.messages import steps
from tests.formats.directed_logs.script import QUEUE, reaches


@reaches("ERASURE", level=6)
def workflow_with_a_dead_child_is_deleted(log):
    run = log.start()
    log.store(run, children=[log.new_child("pack")])
    log.kill(log.claim("children"))
    log.kill(run)
    log.apply(commands.DeleteDead([run.task_id]))
    log.advance()


@reaches("ERASURE", level=6)
def workflow_with_a_child_restarts(log):
    run = log.start()
    log.store(run, children=[log.new_child("pack")])
    log.apply(steps.Restart(*run, b""))


@reaches("ERASURE", level=6)
def queue_is_purged(log):
    log.submit()
    log.apply(commands.PurgeQueue(QUEUE))
