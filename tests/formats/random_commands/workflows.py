"""Random commands for the steps and signals of workflows (feature level 3)."""

from taskq import commands
from taskq.errors import Refusal
from taskq.messages import actions, flow, steps
from tests.formats.random_commands.options import new_task, task_terms
from tests.formats.random_commands.scene import ENCRYPTED_VALUE, STEP_NAMES, WORKERS

SIGNAL_NAMES = ("go", "stop")
SIGNAL_KEYS = "123456"
# What a suspended workflow waits for, in the words of workers. The wait index parses them.
WAIT_NOTES = (
    "it",
    'the signal "go"',
    'the signal "go" or "stop"',
    'the child "a" and the end of the sleep "b"',
    'the answer to "go"',
)


def load_steps(scene, run):
    """Returns the steps of a run, or None if it has ended. Its task now counts as a workflow."""
    task_id, _ = run
    scene.workflow_ids.append(task_id)
    page = scene.machine.ask(steps.LoadSteps(*run))
    return None if isinstance(page, Refusal) else page


def store_steps(scene):
    """Returns what a workflow's run sends: new steps, a wait, a restart or its failure."""
    run = scene.valid_run()
    page = load_steps(scene, run)
    if page is None:
        return steps.PutSteps(*run)

    timer = random_timer(scene)
    new = {
        "results": scene.pick([], [_result(scene)]),
        "children": [_child(scene) for _ in range(scene.pick(0, 0, 1, 3))],
        "timers": scene.pick([], [timer]),
    }
    wait = _wait(scene, run, page, **new)
    signals = [step.number for step in page.steps if step.kind == "signal"]
    read = [number for number in signals if scene.chance(0.5)]
    payload = scene.pick(b"1", bytes(1_500), ENCRYPTED_VALUE)
    return scene.pick(
        *[steps.PutSteps(*run, drops=[scene.pick(*STEP_NAMES)], **new)] * 3,
        *[wait] * 3,
        wait._replace(cancelled=scene.chance(0.5), pause_ms=100, until=timer.name),
        *[steps.Restart(*run, payload, read)] * 2,
        commands.TaskResult(*run, False, error="no", retry=False),
    )


def store_notices(scene):
    """Returns a command with one of the results that have a meaning from feature level 4 on."""
    run = scene.valid_run()
    page = load_steps(scene, run)
    if page is None:
        return steps.PutSteps(*run)

    timer = random_timer(scene)
    name = scene.pick(*STEP_NAMES)
    backoff = steps.StepResult(name, "backoff", error=scene.pick("", "ValueError: no"))
    passed = steps.StepResult(name, "(passed)", page.last.to_bytes(8))
    return scene.pick(
        steps.PutSteps(*run, [steps.StepResult(name, "(workflow)")]),
        steps.PutSteps(*run, [steps.StepResult(f"{name}/(note)", "note", b"1")]),
        steps.PutSteps(*run, [steps.StepResult(name + steps.INTERRUPTED_SUFFIX, "note", b"1")]),
        _wait(scene, run, page, results=[backoff], timers=[timer], until=timer.name),
        _wait(scene, run, page, results=[passed], timers=[timer]),
    )


def send_signal(scene):
    receiver_id = random_receiver(scene)
    fields = signal_fields(scene)
    return scene.pick(
        steps.Signal(receiver_id, **fields),
        steps.SendSignal(*scene.valid_run(), receiver_id, **fields),
    )


def act(scene):
    """Returns a command of an operator about a recent workflow."""
    if scene.chance(0.02):
        return actions.StopWorker(WORKERS[0])
    task_id = scene.pick(*scene.workflow_ids[-15:])
    internal_actions = getattr(actions, "InternalAction", ())  # releases up to 0.6.0 have none
    action = scene.pick(*actions.Action, *internal_actions).value
    on_ids = actions.ActOnIds(action, [task_id, scene.recent_id()])
    if scene.chance(0.3):
        on_ids = on_ids._replace(
            versions=[scene.pick(0, 1), scene.pick(0, 1)],
            as_of_wall_ms=scene.wall_ms - scene.pick(0, 500),
            by_state=scene.chance(0.5),
        )
    _, token = scene.valid_run()
    return scene.pick(
        on_ids,
        commands.CancelTask(task_id, force=scene.chance(0.3)),
        _redrive_from(scene),
        flow.NoteWait(scene.recent_id(), [token], waits=scene.chance(0.8)),
    )


def _redrive_from(scene):
    """Returns a redrive of a dead workflow if there is one, mostly from a step that it has."""
    dead_ids = [task[0] for task in scene.machine.ask(commands.ListDead()).tasks]
    dead_workflow_ids = [task_id for task_id in dead_ids if task_id in scene.workflow_ids]
    task_id = scene.pick(*dead_workflow_ids, scene.workflow_ids[-1])
    page = scene.machine.ask(steps.ReadSteps(task_id))
    names = [] if isinstance(page, Refusal) else [step.name for step in page.steps]
    change_id = scene.pick(None, scene.random.randbytes(16))
    keeps_keys = scene.level >= 6 and scene.chance(0.4)
    command_class = steps.RedriveKeepingKeys if keeps_keys else steps.RedriveFrom
    return command_class(task_id, scene.pick("", "a", *names), change_id)


def random_receiver(scene):
    running_id, _ = scene.valid_run()
    return scene.pick(scene.recent_id(), running_id, *scene.workflow_ids[-6:])


def signal_fields(scene):
    return {
        "name": scene.pick(*SIGNAL_NAMES),
        "key": scene.pick(*SIGNAL_KEYS),
        "value": bytes(scene.pick(0, 300)),
    }


def random_timer(scene):
    name = scene.pick(*STEP_NAMES)
    if scene.chance(0.25):
        return steps.Timer(name, at_wall_ms=scene.wall_ms + 200)
    return steps.Timer(name, delay_ms=scene.pick(0, 100, 3_000))


def _wait(scene, run, page, **fields):
    return steps.Wait(
        *run,
        ended=scene.pick(0, page.ended + 1),
        told=page.told + 1,
        note=scene.pick(*WAIT_NOTES),
        **fields,
    )


def _result(scene):
    error_type = scene.pick("", "ValueError")
    return steps.StepResult(
        scene.pick(*STEP_NAMES),
        kind=scene.pick("step", "step", "cancel_point"),
        value=bytes(scene.pick(1, 1_500)),
        error_type=error_type,
        error="no" if error_type else "",
        duration_ms=scene.pick(0, 30),
        timer=scene.pick(*STEP_NAMES),
    )


def _child(scene):
    task = new_task(scene, scene.pick({}, task_terms(scene)))
    if scene.chance(0.3):
        task = task._replace(headers={**task.headers, "taskq-shielded": "1"})
    child = steps.Child(scene.pick(*STEP_NAMES), task)
    if scene.chance(0.05):
        return scene.pick(child._replace(invalid="too large"), child._replace(denied="not yours"))
    return child
