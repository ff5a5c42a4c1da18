"""Random commands for tasks, queues and workers."""

from taskq import commands
from taskq.messages import flow
from tests.formats.random_commands.options import plain_task, submit_terms
from tests.formats.random_commands.scene import LIMITS, QUEUES, TASK_NAMES, UNKNOWN_RUN, WORKERS

UNLIMITED = 1 << 30
CLAIMED_QUEUES = (["q"], ["q"], ["r"], ["s", "q"], ["q", "r", "s"], ["taskq.webhooks", "r"])
ERRORS = ("no", "no", "Error: no\n    at run (/app/worker.js:3:9)")


def configure(scene):
    """Returns settings of which some are so low that the log reaches them."""
    settings = {
        "queue_depth_threshold": scene.pick(40, 100_000, 100_000),
        "queue_bytes_threshold": scene.pick(60_000, UNLIMITED, UNLIMITED),
        "lease_ms": scene.pick(1_000, 30_000),
        "max_lease_expiries": scene.pick(1, 5),
        "max_batch_claim": scene.pick(10, 1_000),
        "payload_size_max": scene.pick(1_024, 1 << 20, 1 << 20, 1 << 20),
        "result_size_max": scene.pick(1_024, 1 << 20, 1 << 20),
        "retention_ms": scene.pick(1_000, 5_000, UNLIMITED),
        "retention_size_max": scene.pick(3_000, 20_000, UNLIMITED),
        "dead_retention_ms": scene.pick(3_000, UNLIMITED),
        "dead_size_max": scene.pick(5_000, UNLIMITED),
        "dedup_window_ms": scene.pick(300, 3_000, 600_000),
    }
    if scene.level >= 3:
        settings["steps_size_max"] = scene.pick(4_000, UNLIMITED)
        settings["suspended_max"] = scene.pick(3, UNLIMITED)
        settings["output_size_max"] = scene.pick(20_000, UNLIMITED)
    if scene.level >= 4:
        settings["delayed_max"] = scene.pick(0, 3, UNLIMITED)
    return commands.Configure(settings)


def submit(scene):
    """Returns a submit of one task or a batch. The tasks of half the batches are alike."""
    count = 40 if scene.chance(0.02) else scene.pick(1, 1, 1, 2, 5)
    if scene.chance(0.5):
        templates = [(plain_task(scene), submit_terms(scene))] * count
    else:
        templates = [(plain_task(scene), submit_terms(scene)) for _ in range(count)]
    batch = [(task._replace(id=scene.new_id()), terms) for task, terms in templates]

    if scene.level > 1 and scene.chance(0.85):
        with_terms = [flow.NewTask(*task, terms) for task, terms in batch]
        return flow.Enqueue(with_terms, atomic=scene.chance(0.3))
    plain = [task for task, _ in batch]
    return plain[0] if count == 1 else commands.SubmitTasks(plain)


def submit_plain(scene):
    """Returns a batch of tasks without terms, a delay or a TTL."""
    batch = [
        commands.SubmitTask(
            scene.new_id(),
            scene.pick(*QUEUES),
            scene.pick(*TASK_NAMES),
            scene.random.randbytes(scene.pick(0, 5, 200, 200, 1_500, 20_000)),
            priority=scene.pick(150, 150, 200),
            timeout_ms=scene.pick(None, None, None, 2_000),
            headers=scene.pick({}, {}, {"trace": str(scene.next_number())}),
        )
        for _ in range(scene.pick(1, 3, 9))
    ]
    return commands.SubmitTasks(batch)


def claim(scene):
    number = scene.next_number()
    return commands.ClaimTask(
        scene.pick(*WORKERS),
        claim_number=number,
        lowest_unanswered=max(1, number - scene.pick(0, 30)),
        queues=scene.pick(*CLAIMED_QUEUES),
        max_tasks=scene.pick(1, 1, 2, 3, 20),
        wait_ms=scene.pick(0, 1_000),
        lease_ms=scene.pick(None, None, 1_000),
    )


def claim_by_id(scene):
    from taskq.messages.needed import ClaimById

    ordinary = claim(scene)
    return ClaimById(*ordinary[:4], scene.recent_id(), ordinary.lease_ms)


def end_run(scene):
    """Returns the outcome of one run, or those of several."""
    if scene.chance(0.15):
        runs = [scene.run_to_end() for _ in range(scene.pick(2, 7))]
        return commands.TaskResults([commands.TaskResult(*run, True, b"r") for run in runs])

    run = scene.run_to_end()
    failure = commands.TaskResult(*run, False, error=scene.pick(*ERRORS), retry=scene.chance(0.7))
    outcomes = [
        *[commands.Ack(*run)] * 3,
        commands.TaskResult(*run, True, bytes(scene.pick(1, 1_500))),
        *[failure] * 3,
        commands.Nack(*run, delay_ms=scene.pick(0, 0, 100), unknown_task=scene.chance(0.2)),
    ]
    if scene.level > 1:
        pause = flow.PauseRun(*run, scene.pick(*LIMITS), scene.pick(0, 200))
        retry = flow.RetryAfter(*run, "later", scene.pick(0, 300))
        outcomes.append(scene.pick(pause, retry))
    if scene.level >= 6:
        outcomes.append(commands.RunAgain(*run, delay_ms=scene.pick(0, 100)))
    return scene.pick(*outcomes)


def operate(scene):
    """Returns a command of an operator."""
    queue = scene.pick(*QUEUES)
    dead_ids = [task[0] for task in scene.machine.ask(commands.ListDead()).tasks]
    some_ids = [scene.pick(*dead_ids, scene.recent_id()) for _ in range(scene.pick(1, 4))]
    running_id, _ = scene.pick(*scene.runs[-8:], UNKNOWN_RUN)
    rare_queue = scene.pick("s", "t")
    create = commands.CreateQueue(rare_queue, ageing_ms=10, lease_ms=scene.pick(None, 2_000))
    return scene.pick(
        *[commands.CancelTask(scene.recent_id(), force=scene.chance(0.3))] * 3,
        *[commands.CancelTask(running_id, force=scene.chance(0.3))] * 3,
        *[commands.RedriveDead(some_ids)] * 4,
        commands.DeleteDead(some_ids),
        commands.PurgeQueue(queue, scene.pick(1, 3, 1_000)),
        scene.pick(commands.PauseQueue(queue), *[commands.ResumeQueue(queue)] * 4),
        *[commands.ResumeQueue(queue)] * 2,
        scene.pick(create, commands.DeleteQueue(rare_queue)),
        scene.pick(configure(scene), commands.SkipTokens(5)),
    )


def register(scene, worker_id):
    name = scene.pick("", "worker", "worker", "other")
    return commands.RegisterWorker(worker_id, name, 8, scene.pick(1_000, 3_600_000))


def manage_worker(scene):
    worker_id = scene.pick(*WORKERS)
    if scene.level >= 6 and scene.chance(0.2):
        return commands.ReportDeploy(
            worker_id,
            node_id=scene.pick("", "node1", "node2"),
            retired=scene.chance(0.3),
            deploy_error=scene.pick("", "ImportError: cart"),
        )
    if scene.level >= 7 and scene.chance(0.1):
        from taskq.messages.actions import ReportShutdownTimeout  # Releases lack it.

        return ReportShutdownTimeout(worker_id, scene.pick(0, 60_000))
    heartbeat = commands.Heartbeat(
        worker_id,
        tokens=[token for _, token in scene.runs[-10:]],
        lowest_unanswered=scene.pick(1, scene.next_number()),
        cpu_permille=scene.pick(0, 500),
        memory_size=scene.pick(0, 1 << 20),
    )
    run = scene.pick(*scene.runs[-5:], UNKNOWN_RUN)
    return scene.pick(
        *[register(scene, worker_id)] * 4,
        *[heartbeat] * 2,
        commands.ExtendLease(*run, lease_ms=5_000),
        commands.DeregisterWorker(worker_id),
    )


def repeat(scene):
    """Returns a recent command again, as a client does after a lost reply."""
    return scene.pick(*scene.sent[-20:])
