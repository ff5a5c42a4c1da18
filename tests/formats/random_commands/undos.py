"""Random commands for the undos, digests, notes and deadlocks of workflows (feature level 5)."""

from taskq import commands
from taskq.messages import steps
from taskq.messages.signal_keys import key_from
from taskq.messages.undos import UndoEntry, UndoState, entry_name, serial_of
from tests.formats.random_commands.scene import STEP_NAMES
from tests.formats.random_commands.workflows import SIGNAL_NAMES, load_steps

NOTES = steps.REPEATS_NOTE, steps.RESERVE_NOTE, "(cancellation swallowed)", "(ticks)/(turn 1)"


def store(scene):
    """Returns a command of a run. Its states follow each other in any order."""
    run = scene.valid_run()
    page = load_steps(scene, run)
    if page is None:
        return steps.PutSteps(*run)

    name = scene.pick(*STEP_NAMES)
    length = max([serial_of(step.kind, step.name) for step in page.steps], default=0)
    if length and scene.chance(0.4):
        return commands.TaskResult(*run, False, error="no", retry=scene.chance(0.3))
    state = scene.pick(*UndoState, *[UndoState.PENDING] * 4)
    value = scene.pick(UndoEntry(["refund"], name, b"[]", b"task").encode(), b"\xff", None)
    entry = steps.StepResult(entry_name(length + scene.pick(1, 1, 1, 2)), state.value, value)
    digests = steps.StepResult("(digests)", "(digests)", scene.random.randbytes(scene.pick(1, 4)))
    awaited = steps.StepResult(
        "(awaited)", "(awaited)", scene.pick(b"aa", b"ca\naa", b"o", b"\xff")
    )
    if scene.chance(0.15):
        return scene.pick(
            steps.Wait(*run, 0, page.told + 1, results=[awaited]),
            steps.Signal(run[0], scene.pick(*SIGNAL_NAMES), key_from(bytes(16))),
        )
    return scene.pick(
        *[steps.PutSteps(*run, [entry])] * 4,
        steps.Wait(*run, 0, page.told + 1, results=[entry]),
        steps.PutSteps(*run, [steps.StepResult(name), digests]),
        steps.PutSteps(*run, [steps.StepResult(scene.pick(*NOTES), "note")]),
        steps.PutSteps(*run, drops=[name + steps.IF_FAILED_SUFFIX, entry_name(length)]),
    )
