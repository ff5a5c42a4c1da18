"""What output, progress and logs add to the machine."""

from __future__ import annotations

from taskq.machine.live.feature import Feature, Output
from taskq.machine.live.state import State
from taskq.machine.output import hooks, questions
from taskq.machine.output.memory import ERASURE, HEAD, PART, Outputs
from taskq.machine.output.tally import OutputTally
from taskq.machine.output.writing import write_output
from taskq.machine.records.due import NEVER
from taskq.messages.output import ReadLog, ReadOutput, WriteOutput


def _settle(state: State) -> None:
    if state.output_counts.is_changed:
        state.output_counts.low = state.memory(Outputs).erasures.low
        state.output_counts.save(state.view)


OUTPUT = Feature(
    handlers={WriteOutput: write_output},
    questions={ReadOutput: questions.read_output, ReadLog: questions.read_log},
    scope_rules={},
    memory=Outputs,
    awaited={ReadOutput: questions.awaited},
    next_due=lambda state: (state.memory(Outputs).erasures.next(), NEVER),
    # Half of an entry's work at most: tasks are due, too.
    advance=lambda state, limit: hooks.erase(state, (limit + 1) // 2),
    settle=_settle,
    families=(HEAD, PART, ERASURE),
    tally=OutputTally,
    output=Output(
        started=hooks.started,
        step_ended=hooks.step_ended,
        rewound=hooks.rewound,
        restarted=hooks.restarted,
        moved=hooks.moved,
        removed=hooks.removed,
        told=questions.told,
    ),
)
