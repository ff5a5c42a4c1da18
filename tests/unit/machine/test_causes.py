"""Why tasks wait: what the scripts cannot say, which is how much one answer looks at."""

from taskq import commands
from taskq.limits import EXPLAIN_COUNT_MAX
from taskq.machine.live.worker import PAIR_COUNT_MAX, Serving
from taskq.machine.machine import Machine
from taskq.machine.reads.causes import AHEAD_COUNT_MAX
from tests.unit.machine.test_bounds import WORKER, CountingView, apply, fill, task_id


def test_a_question_counts_so_many_tasks_and_says_that_there_are_more() -> None:
    view = CountingView()
    machine = Machine(view)
    fill(machine, 5_000)
    apply(machine, commands.RegisterWorker(WORKER))
    machine.note_claim(WORKER, ["q"])
    numbers = [1, 2, 900, 1_001, 1_002, 5_000]
    view.calls.clear()
    causes = machine.ask(commands.ExplainTasks([task_id(number) for number in numbers])).causes
    assert view.calls["scanned"] <= AHEAD_COUNT_MAX
    assert [(cause.ahead, cause.more_ahead) for cause in causes] == [
        (0, False),
        (1, False),
        (899, False),
        (1_000, True),
        (1_000, True),
        (1_000, True),
    ]
    view.calls.clear()
    machine.ask(commands.ExplainTasks([task_id(7)]))
    assert view.calls["scanned"] <= 100


def test_many_queues_share_what_one_question_counts() -> None:
    view = CountingView()
    machine = Machine(view)
    queues = [f"q{number}" for number in range(EXPLAIN_COUNT_MAX)]
    for number in range(3_000):
        apply(machine, commands.SubmitTask(task_id(number + 1), queues[number % len(queues)]))
    apply(machine, commands.RegisterWorker(WORKER))
    machine.note_claim(WORKER, queues)
    last = [task_id(3_000 - number) for number in range(EXPLAIN_COUNT_MAX)]
    view.calls.clear()
    causes = machine.ask(commands.ExplainTasks(last)).causes
    assert view.calls["scanned"] <= AHEAD_COUNT_MAX
    assert {(cause.ahead, cause.more_ahead) for cause in causes} == {(10, True)}


def test_workers_that_claim_from_very_many_queues_are_forgotten_first_come_first() -> None:
    serving = Serving()
    queues = [f"q{number}" for number in range(100)]
    for number in range(2 * PAIR_COUNT_MAX // 100):
        serving.note(number.to_bytes(16, "big"), queues)
    assert len(serving) == PAIR_COUNT_MAX // 100
    assert not serving.queues_of((0).to_bytes(16, "big"))
    last = (len(serving) * 2 - 1).to_bytes(16, "big")
    assert serving.queues_of(last) == queues
    serving.note(last, ["other", "other"])
    assert serving.workers_of("other") == {last: None}
    assert last not in serving.workers_of("q1")
    for number in range(2 * PAIR_COUNT_MAX // 100):
        serving.forget(number.to_bytes(16, "big"))
    assert len(serving) == serving._pair_count == 0
    assert not serving._workers  # there is no other way to see memory


def test_a_worker_that_dies_serves_nothing() -> None:
    machine = Machine(CountingView())
    fill(machine, 1)
    apply(machine, commands.RegisterWorker(WORKER))
    machine.note_claim(WORKER, ["q"])
    machine.note_claim(b"unknown" + bytes(9), ["q"])
    question = commands.ExplainTasks([task_id(1)])
    assert machine.ask(question).causes[0][:2] == ("queued", "q")
    apply(machine, commands.Advance(), elapsed=10**9)
    assert machine.ask(question).causes[0].code == "no_worker"
