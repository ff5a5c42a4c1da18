"""Directed logs for the output of tasks."""

from taskq.messages import output, steps
from tests.formats.directed_logs.script import reaches
from tests.formats.random_commands.scene import ENCRYPTED_VALUE


def write_output(log, run, step, piece):
    log.apply(output.WriteOutput([output.Write(*run, 1, [output.Part(step, [piece])])]))


@reaches("OUTPUT_BY_CLEAR_SIZE", level=3)
def encrypted_output(log):
    write_output(log, log.start(), "", ENCRYPTED_VALUE)


@reaches("OUTPUT_OUTLASTS_RESTART", level=3)
def workflow_with_output_restarts(log):
    run = log.start()
    write_output(log, run, "answer", b"text")
    log.apply(steps.Restart(*run))


@reaches("INTERRUPTED_OUTPUT", level=3)
def step_with_output_is_interrupted(log):
    run = log.start()
    write_output(log, run, "answer", b"text")
    log.store(run, steps.StepResult("answer" + steps.INTERRUPTED_SUFFIX, "note"))
