"""The view of a task has each value in its own field: two that change places are seen here."""

from taskq import commands
from taskq.machine.records.entry import encode_entry
from taskq.results import Attempt, TaskState, TaskView
from tests.unit.machine.script import WALL_START_MS, Script, id_of

TASK, WORKER = id_of("a"), id_of("w")
ONE_SECOND = 1_000


def test_each_value_is_in_its_own_field() -> None:
    script = Script()
    submit = commands.SubmitTask(
        id=TASK,
        queue="mails",
        name="send",
        payload=b"four",
        priority=200,
        max_retries=7,
        backoff_ms=ONE_SECOND,
        headers={"from": "here"},
    )
    script.run(["submit other id=b", "claim w #1 other"])  # tokens differ from attempts by one
    script.machine.apply(encode_entry(script.elapsed, script.wall, [submit]))
    for number in (2, 3):  # two leases expire
        script.run(["tick 1s", f"claim w #{number} mails"])
        script.run(["tick 15s", "heartbeat w", "tick 15s", "heartbeat w", "advance"])
    script.run(["claim w #4 mails"])
    script.run(["tick 1s", "fail a token=4 error=broken"])
    script.run(["tick 2s", "advance", "claim w #5 mails"])
    script.run(["cancel a"])

    view = script.machine.ask(commands.QueryStatus(TASK))

    start = WALL_START_MS
    assert view == TaskView(
        task_id=TASK,
        state=TaskState.LEASED,
        queue="mails",
        name="send",
        priority=200,
        headers={"from": "here"},
        size=4,
        submitted_wall_ms=start,
        due_wall_ms=0,
        started_wall_ms=start + 65 * ONE_SECOND,
        ended_wall_ms=0,
        attempt=4,
        retries=1,
        max_retries=7,
        lease_expiries=2,
        worker=WORKER.hex(),
        token=5,
        cancel_requested=True,
        reason="",
        has_result=False,
        result=None,
        attempts=view.attempts,
    )
    assert len(view.attempts) == 4
    assert view.attempts[2] == Attempt(
        number=3,
        worker=WORKER.hex(),
        started_wall_ms=start + 62 * ONE_SECOND,
        ended_wall_ms=start + 63 * ONE_SECOND,
        outcome="failed",
        error="broken",
    )
