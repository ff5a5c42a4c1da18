"""Directed logs for tasks, queues, workers and indexes."""

import random

from taskq import commands
from taskq.limits import MIB
from taskq.messages.actions import ActOnIds
from taskq.messages.catalogue import Function, PublishFunctions
from tests.formats.directed_logs.script import QUEUE, TASK_NAME, WORKER_ID, reaches
from tests.formats.random_commands.options import DAY_MS, ENCRYPTED_TYPE
from tests.formats.random_commands.scene import ENCRYPTED_VALUE


@reaches("TASK_INDEX", "LATE_WRITES", level=1)
def task_at_level_1(log):
    log.apply(commands.Ack(*log.start()))


@reaches("WALL_GOES_BACK", level=1)
def wall_time_jumps_ahead(log):
    log.advance()
    log.wall_offset_ms += DAY_MS
    log.advance()


@reaches("AGE_BY_CLUSTER_TIME", level=1)
def tasks_end_before_and_after_the_first_raise(log):
    log.kill(log.start())
    log.raise_level(2)
    log.wall_offset_ms += DAY_MS
    log.kill(log.start())


@reaches("QUEUES_GIVE_WAY", level=1)
def one_queue_too_many(log):
    log.apply(*(commands.CreateQueue(f"q{number}") for number in range(10_000)))
    log.submit()


@reaches("WEBHOOK_QUEUE_RESERVED", level=1)
def submit_to_the_queue_of_webhooks(log):
    log.submit("taskq.webhooks")


@reaches("IDS_FORGOTTEN_TOGETHER", level=1)
def tasks_are_removed_within_their_deduplication_window(log):
    log.configure(retention_ms=10, dedup_window_ms=1_000)
    runs = [log.start(), log.start()]
    log.apply(*(commands.Ack(*run) for run in runs))
    for duration_ms in (100, 1_000):
        log.advance(duration_ms)
        log.apply(commands.Retain())


@reaches("NAME_COUNTS", "TIMELINE", "PARTS_IN_DIGEST", level=2)
def task_at_level_2(log):
    log.apply(commands.Ack(*log.start(payload=b"[1]")))


@reaches("WORKFLOW_SETTINGS", level=2)
def settings_of_level_3(log):
    log.configure(suspended_max=1, steps_size_max=2, output_size_max=3)


@reaches("SCRIPT_WORKERS", level=2)
def script_registers_as_a_worker(log):
    log.apply(commands.RegisterWorker(WORKER_ID, "rest@host", heartbeat_interval_ms=3_600_000))


@reaches("KEY_IN_REASON", level=2)
def no_worker_knows_an_encrypted_task(log):
    """Each run ends in the entry of its claim, whose reply therefore does not show the task.

    Since version 0.3.0, a reply adds a suffix to the name of an encrypted task at every level.
    """
    task_id = log.submit(payload=ENCRYPTED_VALUE, headers={"content-type": ENCRYPTED_TYPE})
    for token in range(1, 11):
        log.apply(log.new_claim(), commands.Nack(task_id, token, unknown_task=True))
        log.advance(64_000)


@reaches("READY_TIMES", level=3)
def task_at_level_3(log):
    log.submit()


@reaches("DELAYED_BOUND", level=3)
def setting_of_level_4(log):
    log.configure(delayed_max=1)


@reaches("DELAYED_BOUND", level=3)
def task_far_ahead_meets_the_depth_limit(log):
    log.configure(queue_depth_threshold=1)
    log.submit(delay_ms=DAY_MS)
    log.submit()


@reaches("SHARED_SPARE_WORK", level=3)
def claims_of_one_entry_meet_many_expired_tasks(log):
    log.apply(*(commands.SubmitTask(log.new_id(), QUEUE, ttl_ms=1) for _ in range(1_100)))
    log.apply(*(log.new_claim() for _ in range(11)))


@reaches("FORMER_WORKERS", level=3)
def named_worker_leaves(log):
    log.apply(commands.RegisterWorker(WORKER_ID, "worker"))
    log.apply(commands.DeregisterWorker(WORKER_ID))


@reaches("STACK_REASONS", level=3)
def task_dies_with_a_stack_of_node_js(log):
    log.kill(log.start(), error="Error: no\n    at run (/app/worker.js:3:9)")


@reaches("LARGE_TASK_ENDS_CLAIM", level=4)
def claim_meets_a_large_task(log):
    log.configure(payload_size_max=2 * MIB)
    log.submit(payload=bytes(MIB + 1))
    log.submit()
    log.apply(log.new_claim(max_tasks=2))


@reaches("LARGE_BUDGETS", level=4)
def large_task_dies(log):
    log.kill(log.start(payload=bytes(MIB - 1)))


@reaches("SPARSE_SETS", "GRADUAL_FILING", "SEPARATE_NAMES", level=4)
def index_files_a_generation_of_random_ids(log):
    """A generation is filed when the next one is full. Each has 8,192 tasks."""
    ids = random.Random(0)
    for _ in range(18):
        tasks = [commands.SubmitTask(ids.randbytes(16), QUEUE, TASK_NAME) for _ in range(1_000)]
        log.apply(commands.SubmitTasks(tasks))


@reaches("PAGES", level=5)
def backlog(log):
    for _ in range(9):
        tasks = [commands.SubmitTask(log.new_id(), QUEUE) for _ in range(1_000)]
        log.apply(commands.SubmitTasks(tasks))


@reaches("ERROR_IN_EXPIRY", level=5)
def task_expires_after_a_failure(log):
    log.fail(log.start(ttl_ms=100))
    log.advance(10_000)
    log.advance(10_000)


@reaches("DEAD_AFTER_TOTAL_TIMEOUT", level=6)
def total_timeout_of_a_waiting_task_runs_out(log):
    log.submit(terms={"total_timeout_ms": "100"})
    log.advance(100)


@reaches(level=6)
def task_with_a_total_timeout_is_redriven(log):
    run = log.start(terms={"total_timeout_ms": "100"})
    log.kill(run)
    log.apply(commands.RedriveDead([run.task_id]))


@reaches("DEAD_AFTER_TOTAL_TIMEOUT", level=6)
def running_task_is_cancelled_after_its_total_timeout(log):
    run = log.start(terms={"total_timeout_ms": "100"})
    log.advance(100)
    log.apply(commands.CancelTask(run.task_id))
    log.fail(run)


@reaches("DEAD_AFTER_RESTORE", level=6)
def action_of_a_restore(log):
    log.apply(ActOnIds("end_after_restore", [log.submit(terms={"at_most_once": "1"})]))


@reaches("READY_TASKS_MOVE_AHEAD", level=6)
def action_that_moves_a_task_ahead(log):
    log.apply(ActOnIds("run_next", [log.submit()]))


@reaches("REDRIVE_RAISES_TIMEOUT", level=6)
def task_is_redriven_after_a_longer_timeout_was_published(log):
    run = log.start(timeout_ms=1_000)
    log.kill(run)
    function = Function(QUEUE, TASK_NAME, "shop", b'{"timeout_ms":9000,"options":{}}')
    log.apply(PublishFunctions("shop", bytes(32), [function]))
    log.apply(commands.RedriveDead([run.task_id]))
