"""Directed logs for the signals of workflows."""

from taskq import commands
from taskq.messages import mailbox, steps
from taskq.messages.signal_keys import key_from
from taskq.messages.steps import StepResult
from tests.formats.directed_logs.script import reaches


def start_with_a_signal(log, **fields):
    """Returns the run of a task whose first step is the signal "go"."""
    run = log.start(**fields)
    log.apply(steps.Signal(run.task_id, "go", key="1"))
    return run


@reaches("HELD_WORKFLOWS", level=3)
def signal_arrives_before_the_first_step(log):
    start_with_a_signal(log)


@reaches("SIGNAL_BACKLOG", level=3)
def restart_leaves_a_signal_unread(log):
    run = log.start_workflow()
    log.apply(steps.Signal(run.task_id, "go", key="1"))
    log.apply(steps.Restart(*run))
    log.advance()


@reaches("UNREAD_SIGNALS", level=3)
def signal_is_read_and_repeated_after_a_restart(log):
    run = start_with_a_signal(log)
    log.store(run, StepResult(steps.read_name("go", 1), "wait", b'{"signal": "go"}'))
    log.apply(steps.Restart(*run, read=[1]))
    log.advance()
    log.apply(steps.Signal(run.task_id, "go", key="1"))


@reaches("UNREAD_SIGNALS", level=3)
def workflow_ends_with_an_unread_signal(log):
    log.apply(commands.Ack(*start_with_a_signal(log)))


@reaches("MAILBOX", level=3)
def signal_is_answered_closed_and_sent_again(log):
    run = start_with_a_signal(log)
    log.store(run, StepResult(steps.answer_name("go", 1), "answer", b"42"))
    log.store(run, StepResult(steps.close_name("go"), "(close)", b"2/go"))
    log.apply(steps.Signal(run.task_id, "go", key="2"))
    log.apply(steps.Restart(*run))
    log.advance()


@reaches("MAILBOX", level=3)
def workflow_with_a_unique_key_dies(log):
    log.kill(log.start_workflow(terms={"unique": "key"}))


@reaches("MAILBOX", level=3)
def child_restarts(log):
    log.store(log.start(), children=[log.new_child("pack")])
    log.apply(steps.Restart(*log.claim("children")))


@reaches("GENERATED_KEYS_EXPIRE", level=4)
def signal_has_a_generated_key(log):
    log.apply(steps.Signal(log.submit(), "go", key_from(bytes(16))))


@reaches("BACKLOG_STAYS", level=4)
def workflow_completes_with_signals_that_may_start_the_next(log):
    for key in "123":
        log.apply(mailbox.Deliver("go", key, start=log.new_task(terms={"unique": "key"})))
    log.apply(commands.Ack(*log.claim()))
    log.advance()


@reaches("SENDS_WAIT", level=4)
def workflow_sends_to_a_dead_one(log):
    receiver = log.start_workflow()
    log.kill(receiver)
    log.apply(steps.SendSignal(*log.start(), receiver.task_id, "go", "1"))


@reaches("SENDS_WAIT", level=4)
def workflow_that_keeps_a_slot_starts_another_in_a_full_queue(log):
    run = log.start(terms={"lane": "a", "lane_concurrency": "1", "until_end": "1"})
    log.apply(commands.PutQueue("full", max_waiting=1))
    log.submit("full")
    receiver = log.new_task("full", terms={"unique": "key", "past_caps": "1"})
    log.apply(mailbox.DeliverFromRun(*run, "go", "1", start=receiver))


@reaches("SENDS_WAIT", level=4)
def note_of_an_uncaught_refusal(log):
    log.store(log.start(), StepResult("send" + steps.UNCAUGHT_SUFFIX, "note"))


@reaches("WORKFLOW_DEADLOCKS", level=4)
def workflow_asks_another(log):
    receiver = log.start_workflow()
    timeout = steps.Timer("ask", delay_ms=1_000)
    log.apply(
        mailbox.DeliverFromRun(*log.start(), "go", "1", task_id=receiver.task_id, ask=timeout)
    )
