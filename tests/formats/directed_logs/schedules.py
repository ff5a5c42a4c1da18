"""Directed logs for schedules."""

from taskq import commands
from taskq.messages import schedules
from tests.formats.directed_logs.script import QUEUE, TASK_NAME, WORKER_ID, reaches

HOURLY = schedules.PutSchedule("hourly", QUEUE, TASK_NAME, every_ms=3_600_000)


def declare_release(log, version, *declared, **fields):
    log.apply(
        schedules.DeclareRelease(
            "shop",
            declared,
            version,
            queues=[QUEUE],
            fingerprint=version.encode(),
            tasks=[f"{QUEUE} {TASK_NAME}"],
            modules=["jobs"] * len(declared),
            imported=["jobs"],
            worker_id=WORKER_ID,
            **fields,
        )
    )


@reaches("SCHEDULE_DEBOUNCE_BOUNDED", level=2)
def schedule_debounces_its_task(log):
    log.apply(HOURLY._replace(terms={"unique": "key", "debounce_ms": "1000"}))
    for _ in range(2):
        log.apply(schedules.TriggerSchedule(HOURLY.name, log.new_id()))
        log.advance(600)


@reaches("KEYED_IDS", level=2)
def task_of_another_queue_has_the_id_of_a_run(log):
    log.apply(HOURLY)
    log.apply(schedules.TriggerSchedule(HOURLY.name, log.submit("other")))


@reaches("PEP_440_VERSIONS", level=2)
def post_release_follows_its_release(log):
    log.apply(schedules.DeclareSchedules("shop", [HOURLY], "1.4", queues=[QUEUE]))
    log.apply(schedules.DeclareSchedules("shop", [], "1.4.post1", queues=[QUEUE]))


@reaches("FORMER_WORKERS", level=3)
def worker_declares_its_release(log):
    log.apply(commands.RegisterWorker(WORKER_ID, "worker"))
    declare_release(log, "1.0", HOURLY)


@reaches("RUNNING_CODE", level=4)
def deploy_deletes_a_paused_schedule_and_the_next_restores_it(log):
    log.apply(commands.RegisterWorker(WORKER_ID, "worker"))
    declare_release(log, "1.0", HOURLY)
    log.apply(schedules.PauseSchedule(HOURLY.name))
    declare_release(log, "1.1")
    declare_release(log, "1.2", HOURLY)


@reaches("RUNNING_CODE", level=4)
def first_declaration_of_a_worker_is_delayed(log):
    declare_release(log, "", HOURLY, age_ms=60_000)
