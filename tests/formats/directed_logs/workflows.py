"""Directed logs for the steps, children, redrives and undos of workflows."""

from taskq import commands
from taskq.limits import MIB
from taskq.messages import steps
from taskq.messages.child_marks import HANDLED, ROLLED_BACK
from taskq.messages.steps import StepResult
from taskq.messages.undos import UNDO_HEADER, UndoEntry, UndoState, entry_name
from taskq.text.error_text import ENDED_BY_RESTORE, PARENT_TIMED_OUT
from tests.formats.directed_logs.script import QUEUE, reaches
from tests.formats.random_commands.scene import ENCRYPTED_VALUE

FAILED_STEP = StepResult("charge", error_type="ValueError", error="no")
PENDING_UNDO = StepResult(
    entry_name(1), UndoState.PENDING.value, UndoEntry(["refund"], "first", b"[]", b"task").encode()
)


def exceed_the_depth_limit(log):
    log.submit()
    log.submit()
    log.configure(queue_depth_threshold=1)


def redrive_after_the_death_of_a_child(log):
    """Returns the new run of a workflow that has died of the error of its child "pack"."""
    run = log.start()
    log.store(run, children=[log.new_child("pack")])
    log.kill(log.claim("children"))
    log.advance()
    log.store(run, drops=["pack"])
    log.kill(run)
    log.apply(commands.RedriveDead([run.task_id]))
    log.advance()
    return log.claim()


@reaches("HELD_WORKFLOWS", level=3)
def workflow_is_submitted_while_the_storage_of_steps_is_full(log):
    log.configure(steps_size_max=1)
    log.start_workflow()
    log.submit()


@reaches("WORKFLOW_ANNOUNCED", level=3)
def run_announces_a_workflow(log):
    log.store(log.start(), StepResult("(workflow)", "(workflow)"))


@reaches("UNDO_FIRST_RUN", level=3)
def workflow_is_cancelled_after_its_first_run_has_failed(log):
    log.start_workflow()  # The cluster learns that tasks of this name are workflows.
    run = log.start()
    log.fail(run)
    log.apply(commands.CancelTask(run.task_id))


@reaches("NOTES_ARE_NO_PROGRESS", level=3)
def note_follows_a_failure(log):
    log.fail(log.start_workflow())
    log.advance(10_000)
    log.store(log.claim(), StepResult("first/(note)", "note"))


@reaches("RESULTS_END_WAITED", level=3)
def step_follows_a_wait(log):
    log.suspend(log.start(), timers=[steps.Timer("sleep", delay_ms=100)])
    log.advance(100)
    log.store(log.claim(), StepResult("first"))


@reaches("PARENTS_WAIT_FOR_ROOM", level=3)
def wait_has_children_that_do_not_fit(log):
    run = log.start()
    exceed_the_depth_limit(log)
    log.suspend(run, children=[log.new_child("pack")])


@reaches("PARENTS_WAIT_FOR_ROOM", level=3)
def cancelled_workflow_has_children_that_do_not_fit(log):
    run = log.start_workflow()
    exceed_the_depth_limit(log)
    log.apply(commands.CancelTask(run.task_id))
    log.store(run, children=[log.new_child("pack")])


@reaches("SHIELDED_CHILDREN", level=3)
def workflow_with_a_shielded_child_is_cancelled(log):
    run = log.start()
    log.suspend(run, children=[log.new_child("pack", headers={steps.SHIELDED_HEADER: "1"})])
    log.apply(commands.CancelTask(run.task_id))
    log.advance()


@reaches("STEP_BACKOFF", level=3)
def wait_for_the_retry_of_a_step(log):
    backoff = StepResult("charge", "backoff", error="ValueError: no")
    timer = steps.Timer("charge/1", delay_ms=1_000)
    log.suspend(log.start(), results=[backoff], timers=[timer], until=timer.name)


@reaches("PASSED_STEPS", level=3)
def wait_says_how_far_its_run_came(log):
    passed = StepResult("(passed)", "(passed)", (1).to_bytes(8))
    log.suspend(log.start_workflow(), results=[passed])


@reaches("WAIT_INDEX", level=3)
def workflow_is_suspended(log):
    log.suspend(log.start(), note='the signal "go"')


@reaches("WAIT_INDEX", level=3)
def level_is_raised_while_a_workflow_is_suspended(log):
    log.suspend(log.start(), note='the signal "go"')
    log.raise_level(4)
    log.apply(commands.Retain())


@reaches("RESTART_LEVEL", level=3)
def restart_with_an_encrypted_payload(log):
    log.apply(steps.Restart(*log.start(), ENCRYPTED_VALUE))


@reaches("REPLACED_CHILDREN", level=3)
def redriven_workflow_replaces_its_dead_child(log):
    run = redrive_after_the_death_of_a_child(log)
    log.store(run, children=[log.new_child("pack", payload=b"other")])


@reaches("REPLACED_CHILDREN", level=3)
def error_of_a_child_ends_like_the_mark_of_a_replaced_one(log):
    run = log.start()
    log.store(run, children=[log.new_child("pack")])
    child = log.claim("children")
    log.kill(child, error="no (replaced in a redrive of its workflow)")
    log.apply(commands.Ack(*run))
    log.apply(commands.RedriveDead([child.task_id]))


@reaches("CANCEL_OF_DEAD", level=3)
def dead_workflow_is_cancelled_and_redriven(log):
    run = log.start_workflow()
    log.kill(run)
    log.apply(commands.CancelTask(run.task_id))
    log.apply(commands.RedriveDead([run.task_id]))


@reaches("FREE_TURN_NOTES", level=4)
def note_of_a_turn(log):
    log.store(log.start(), StepResult("(ticks)/(turn 1)", "note"))


@reaches("DECLARED_UNDOS", level=4)
def workflow_with_a_pending_undo_fails_and_is_purged(log):
    log.fail(log.start_workflow())
    log.advance(10_000)
    run = log.claim()
    log.store(run, PENDING_UNDO)
    log.suspend(run, children=[log.new_child("refund", headers={UNDO_HEADER: "1"})])
    log.apply(commands.PurgeQueue("children"))
    log.apply(commands.PurgeQueue(QUEUE))


@reaches("DECLARED_UNDOS", level=4)
def undo_needs_the_slot_that_its_workflow_keeps(log):
    slot = {"lane": "a", "lane_concurrency": "1"}
    run = log.start(terms=slot | {"until_end": "1"})
    undo = log.new_task(headers={UNDO_HEADER: "1"}, terms=slot)
    log.store(run, children=[steps.Child("refund", undo)])


@reaches("DECLARED_UNDOS", level=4)
def error_of_a_child_ends_like_the_mark_of_a_rollback(log):
    log.store(log.start(), children=[log.new_child("pack")])
    child = log.claim("children")
    log.kill(child, error="no" + ROLLED_BACK.suffix)
    log.apply(commands.RedriveDead([child.task_id]))


@reaches("EXACT_VALUES", level=6)
def workflow_begins_and_reads_notes(log):
    log.store(log.start(), StepResult("first"), StepResult(steps.NOTED_DIGESTS, "(digests)"))


@reaches("REPEATED_NAMES", level=4)
def steps_with_digests_and_a_repeated_name(log):
    run = log.start()
    log.store(run, StepResult("first"), StepResult("(digests)", "(digests)", b"1234"))
    log.store(run, StepResult(steps.REPEATS_NOTE, "note"))
    log.apply(steps.Restart(*run))


@reaches("STEP_RESERVE", level=4)
def workflow_at_the_limit_of_steps_asks_for_the_reserve(log):
    run = log.start()
    for batch in range(20):
        log.store(run, *(StepResult(f"{batch}/{number}") for number in range(1_000)))
    log.store(run, StepResult(steps.RESERVE_NOTE, "note"))


@reaches("SAFE_REDRIVES", level=4)
def step_is_to_be_dropped_if_it_has_failed(log):
    run = log.start()
    log.store(run, FAILED_STEP, drops=[FAILED_STEP.name + steps.IF_FAILED_SUFFIX])
    log.kill(run)


@reaches("SAFE_REDRIVES", level=4)
def workflow_dies_more_often_than_its_head_records(log):
    task_id = log.submit()
    for _ in range(101):
        run = log.claim()
        log.store(run, FAILED_STEP, drops=[FAILED_STEP.name])
        log.kill(run)
        log.apply(commands.RedriveDead([task_id]))


@reaches("WORKFLOW_DEADLOCKS", level=4)
def wait_says_what_can_end_it(log):
    log.suspend(log.start(), results=[StepResult("(awaited)", "(awaited)", b"o")])


@reaches("ONE_SIZE_LIMIT", level=4)
def large_step_within_the_limit_of_results(log):
    log.configure(result_size_max=2 * MIB)
    log.store(log.start(), StepResult("first", value=bytes(MIB + 1)))


@reaches("ONE_SIZE_LIMIT", level=4)
def note_wraps_a_value_of_full_size(log):
    log.store(log.start(), StepResult("first/(note)", "note", bytes(MIB + 1)))


@reaches("KEPT_KEYS", level=5)
def workflow_is_redriven_from_a_failed_step(log):
    run = log.start_workflow()
    log.store(run, FAILED_STEP, StepResult(steps.KEY_NOTE_PREFIX + "first", "note"))
    log.kill(run)
    log.apply(steps.RedriveFrom(run.task_id, FAILED_STEP.name))
    log.advance()


@reaches("UNCHECKED_CHILDREN", level=5)
def redriven_workflow_accepts_a_dead_child_with_any_payload(log):
    run = redrive_after_the_death_of_a_child(log)
    child = log.new_child("pack", payload=b"other", headers={steps.ANY_PAYLOAD_HEADER: "1"})
    log.store(run, children=[child])


@reaches("RESUMED_CHILDREN", level=6)
def redriven_workflow_changes_the_payload_of_a_dead_child_workflow(log):
    run = log.start()
    log.store(run, children=[log.new_child("pack")])
    child = log.claim("children")
    log.store(child, StepResult("first"))
    log.kill(child)
    log.advance()
    log.store(run, drops=["pack"])
    log.kill(run)
    log.apply(commands.RedriveDead([run.task_id]))
    log.store(log.claim(), children=[log.new_child("pack", payload=b"other")])


@reaches("RESUMED_CHILDREN", level=6)
def child_at_a_dead_end_is_redriven_from_a_step_before_its_dead_parent(log):
    run = log.start()
    log.store(run, children=[log.new_child("pack")])
    child = log.claim("children")
    log.store(child, FAILED_STEP, StepResult(steps.dead_end_name(child.token), "note", b"charge"))
    log.kill(child)
    log.kill(run)
    log.apply(steps.RedriveFrom(child.task_id, FAILED_STEP.name))


@reaches("STOP_NOTES", level=6)
def resumed_workflow_stores_why_it_was_stopped(log):
    log.suspend(log.start(), pause_ms=1)
    log.advance(1)
    run = log.claim()
    log.store(run, StepResult(steps.stop_name(run.token), "note", error="restore the code"))


@reaches("STOP_NOTES", level=6)
def child_dies_with_the_note_of_a_stop(log):
    log.store(log.start(), children=[log.new_child("pack")])
    child = log.claim("children")
    log.store(child, StepResult(steps.stop_name(child.token), "note", error="restore the code"))
    log.kill(child)


@reaches("HANDLED_CHILDREN", level=6)
def workflow_reports_that_it_has_handled_the_failure_of_a_child(log):
    run = log.start()
    log.store(run, children=[log.new_child("pack")])
    log.kill(log.claim("children"))
    log.advance()
    log.store(run, drops=["pack" + steps.HANDLED_SUFFIX])


def redrive_a_child_whose_error_ends_like_a_mark(log, mark):
    run = log.start()
    log.store(run, children=[log.new_child("pack")])
    child = log.claim("children")
    log.kill(child, error="no" + mark.suffix)
    log.apply(commands.CancelTask(run.task_id, force=True))
    log.apply(commands.RedriveDead([child.task_id]))


@reaches("HANDLED_CHILDREN", level=6)
def child_with_the_mark_of_a_handled_failure_is_redriven(log):
    redrive_a_child_whose_error_ends_like_a_mark(log, HANDLED)


@reaches("HANDLED_CHILDREN", level=6)
def child_with_the_mark_of_a_rollback_is_redriven(log):
    redrive_a_child_whose_error_ends_like_a_mark(log, ROLLED_BACK)


@reaches("DEAD_AFTER_TOTAL_TIMEOUT", level=6)
def workflow_handles_the_end_of_its_total_timeout(log):
    run = log.start_workflow(terms={"total_timeout_ms": "100"})
    log.advance(100)
    log.suspend(run, cancelled=True)


@reaches("DEAD_AFTER_TOTAL_TIMEOUT", level=6)
def workflow_dies_while_it_handles_the_end_of_its_total_timeout(log):
    run = log.start_workflow(terms={"total_timeout_ms": "100"})
    log.advance(100)
    log.kill(run)
    log.apply(commands.RedriveDead([run.task_id]))


@reaches("DEAD_AFTER_TOTAL_TIMEOUT", level=6)
def total_timeout_stops_a_waiting_and_a_running_child(log):
    run = log.start(terms={"total_timeout_ms": "100"})
    log.store(run, children=[log.new_child("pack"), log.new_child("mail")])
    child_run = log.claim("children")
    log.advance(100)
    log.fail(child_run)


@reaches("DEAD_AFTER_TOTAL_TIMEOUT", level=6)
def child_with_the_reason_of_a_parents_timeout_is_redriven(log):
    run = log.start()
    log.store(run, children=[log.new_child("pack")])
    child_run = log.claim("children")
    log.kill(child_run, PARENT_TIMED_OUT)
    log.apply(commands.Ack(*run))
    log.apply(commands.RedriveDead([child_run.task_id]))


@reaches("DEAD_AFTER_RESTORE", level=6)
def child_dies_with_the_reason_of_a_restore(log):
    log.store(log.start(), children=[log.new_child("pack")])
    log.kill(log.claim("children"), ENDED_BY_RESTORE)


@reaches("QUEUE_SHARES", level=6)
def redriven_workflow_repeats_a_dead_child_at_the_depth_limit(log):
    run = redrive_after_the_death_of_a_child(log)
    exceed_the_depth_limit(log)
    log.store(run, children=[log.new_child("pack")])
