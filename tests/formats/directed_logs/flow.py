"""Directed logs for terms, unique keys, lanes, limits and webhooks."""

from taskq import commands
from taskq.messages import flow, schedules, steps
from tests.formats.directed_logs.script import QUEUE, TASK_NAME, WORKER_ID, reaches

UNIQUE = {"unique": "key"}
DEBOUNCED = UNIQUE | {"debounce_ms": "60000"}
LANE = {"lane": "a"}


def send_terms(log, terms):
    """Sends terms in both commands that have them at feature level 2."""
    log.submit(terms=terms)
    log.apply(schedules.PutSchedule("hourly", QUEUE, every_ms=3_600_000, terms=terms))


@reaches("term tags", "term keep_args", "term lane_rate", level=2)
def terms_of_level_3(log):
    send_terms(log, {"tags": "urgent"})
    send_terms(log, {"keep_args": "1"})
    send_terms(log, LANE | {"lane_rate": "5/s"})


@reaches("term until_end", level=3)
def term_of_level_4(log):
    send_terms(log, LANE | {"lane_concurrency": "1", "until_end": "1"})


@reaches("term at_most_once", "term total_timeout_ms", level=5)
def terms_of_level_6(log):
    send_terms(log, {"at_most_once": "1"})
    send_terms(log, {"total_timeout_ms": "1000"})


@reaches("JOIN_ONLY_LIVING", level=2)
def submit_names_its_submitter(log):
    run = log.start()
    log.submit(terms={"submitted_by": str(run.token)})


@reaches("JOIN_ONLY_LIVING", level=2)
def submit_meets_a_holder_whose_ttl_has_passed(log):
    log.submit(ttl_ms=1, terms=UNIQUE)
    log.submit(terms=UNIQUE)


@reaches("JOIN_ONLY_LIVING", level=2)
def submits_meet_a_holder_that_is_being_cancelled(log):
    run = log.start(terms=UNIQUE)
    log.apply(commands.CancelTask(run.task_id))
    refusing = log.new_task(terms=UNIQUE | {"on_conflict": "refuse"})
    log.apply(flow.Enqueue([refusing, log.new_task()], atomic=True))
    log.submit(terms=UNIQUE)


@reaches("DEBOUNCE_TAKES_OVER", level=2)
def debounced_submit_replaces_a_task_of_another_name(log):
    log.submit(terms=DEBOUNCED | LANE)
    log.apply(flow.Enqueue([log.new_task(terms=DEBOUNCED)._replace(name="other")]))


@reaches("DEBOUNCE_TAKES_OVER", level=2)
def atomic_debounced_submit_meets_a_blocked_successor(log):
    log.start(terms=UNIQUE)
    log.submit(terms=DEBOUNCED)
    log.apply(flow.BlockTasks(TASK_NAME))
    other_name = log.new_task(terms=DEBOUNCED)._replace(name="other")
    log.apply(flow.Enqueue([other_name, log.new_task()], atomic=True))


@reaches("SUCCESSOR_REPLACES_RETRY", level=2)
def replaced_holder_fails(log):
    run = log.start(terms=UNIQUE)
    log.submit(terms=UNIQUE | {"on_conflict": "replace"})
    log.fail(run)


@reaches("JOINED_IDS_LAST", level=2)
def joined_submit_is_repeated_after_the_deduplication_window(log):
    log.configure(dedup_window_ms=100)
    log.submit(terms=UNIQUE)
    joining = flow.Enqueue([log.new_task(terms=UNIQUE)])
    log.apply(joining)
    log.advance(1_000)
    log.apply(commands.Retain())
    log.apply(joining)


@reaches("KEYED_IDS", level=2)
def submit_has_a_fingerprint(log):
    log.submit(terms={"fingerprint": "f" * 32})


@reaches("FAIR_SHORT_LANES", level=2)
def lane_returns_after_it_was_empty(log):
    log.submit(terms={"lane": "b"})
    log.claim()
    for _ in range(2):
        run = log.start(terms=LANE)
        log.advance(1_000)
        log.apply(commands.Ack(*run))


@reaches("RESERVATIONS", level=2)
def tasks_overtake_one_that_needs_two_limits(log):
    log.apply(flow.PutLimit("x", concurrency=1), flow.PutLimit("y", concurrency=1))
    log.start(terms={"limits": "x"})
    log.submit(terms=LANE | {"limits": "x,y"})
    for _ in range(3):
        log.apply(commands.Ack(*log.start(terms=LANE | {"limits": "y"})))


@reaches("RECEIVER_LANES", level=2)
def webhook_waits_at_the_depth_limit(log):
    log.configure(queue_depth_threshold=1)
    log.apply(commands.Ack(*log.start(terms={"notify": "http://127.0.0.1/told"})))
    log.submit()


@reaches("CAPS", level=3)
def submit_asks_to_pass_the_caps(log):
    log.submit(terms={"past_caps": "1"})


@reaches("CAPS", level=3)
def workflow_resumes_in_a_lane(log):
    run = log.start(terms=LANE)
    log.suspend(run)
    log.apply(steps.Signal(run.task_id, "go", key="1"))


@reaches("CLAIMS_AHEAD", level=3)
def limit_gets_a_rate(log):
    log.start()
    log.apply(flow.PutLimit("x", rate=5))


@reaches("CLAIMS_AHEAD", level=3)
def worker_claims_more_tasks_of_a_lane_than_it_can_run(log):
    log.apply(commands.RegisterWorker(WORKER_ID, "worker", concurrency=1))
    for _ in range(10):
        log.start(terms=LANE)


@reaches("READY_TIMES", level=3)
def debounced_submit_joins_a_ready_task(log):
    log.submit(terms=DEBOUNCED)
    log.advance(60_000)
    log.submit(terms=DEBOUNCED)


@reaches("WATCH_AS_AFTER_START", level=3)
def debounce_of_a_schedule_makes_the_first_lane(log):
    log.submit(terms=DEBOUNCED)
    terms = DEBOUNCED | LANE
    log.apply(schedules.PutSchedule("hourly", QUEUE, TASK_NAME, every_ms=3_600_000, terms=terms))
    log.apply(schedules.TriggerSchedule("hourly", log.new_id()))
    log.start()


@reaches("QUEUE_SHARES", level=6)
def full_queue_refuses_the_tasks_of_another(log):
    log.configure(queue_depth_threshold=1, queue_bytes_threshold=2_000)
    log.submit("imports")
    log.submit()
    log.submit("imports", delay_ms=3_600_000, payload=bytes(1_000))
    log.submit(delay_ms=3_600_000)


@reaches("QUEUE_SHARES", level=6)
def dead_letters_exceed_the_bytes_of_waiting_tasks(log):
    log.configure(queue_bytes_threshold=3_500)
    for _ in range(3):
        log.kill(log.start(payload=bytes(1_000), terms={"notify": "https://hooks.example/"}))
    log.apply(commands.Retain())
