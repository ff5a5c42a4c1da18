"""Listings by state, queue and name: right after any changes, and at the cost of what they find."""

from collections.abc import Callable
from itertools import pairwise
from random import Random
from typing import Any

import pytest

from taskq import commands, levels
from taskq.levels import LEVEL_MAX
from taskq.machine.machine import Machine
from taskq.machine.records import id_records, id_sets, keys
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.record import unpack
from taskq.machine.records.view import MemoryView
from taskq.machine.store import separate_names, task_index
from taskq.results import TaskState
from tests.unit.machine.test_bounds import CountingView
from tests.unit.machine.whole import check_whole, separate_counts, tasks_of

LEVEL = levels.TASK_INDEX
WORKER = b"w" * 16
SHAPES: dict[str, Callable[[int, Random], bytes]] = {
    "in order": lambda n, _: n.to_bytes(16, "big"),
    "random": lambda _, chance: chance.randbytes(16),
    # All of one moment, then of moments one after another.
    "one moment": lambda n, chance: uuid_7(5_000, n, chance),
    "moments": lambda n, chance: uuid_7(5_000 + n * 3, n, chance),
}


def uuid_7(millisecond: int, counter: int, chance: Random) -> bytes:
    """As our clients make them."""
    middle = (0x7000 | counter >> 8 & 0xFFF).to_bytes(2, "big")
    return millisecond.to_bytes(6, "big") + middle + b"\x80" + chance.randbytes(7)


class Life:
    """A machine at some level, and any commands for it; some of its tasks are new, some run."""

    def __init__(self, chance: Random, new_id: Callable[[int, Random], bytes], level: int) -> None:
        self.view = MemoryView()
        self.machine = Machine(self.view)
        self.chance, self.new_id = chance, new_id
        self.ids: list[bytes] = []
        self.running: dict[bytes, int] = {}
        self.claims = self.elapsed = 0
        if level > 1:
            self.apply(commands.RaiseLevel(level))
        self.apply(commands.Configure({"dedup_window_ms": 0}))

    def apply(self, *many: Any) -> list[Any]:
        self.elapsed += 1
        applied = self.machine.apply(encode_entry(self.elapsed, self.elapsed, many, LEVEL_MAX))
        return [self.machine.reply(result) for result in applied.results]

    def step(self) -> None:
        chance = self.chance
        match chance.randrange(8):
            case 0 | 1 | 2:
                self.apply(*[self.submit() for _ in range(chance.randrange(1, 9))])
            case 3 | 4:
                self.claims += 1
                claim = commands.ClaimTask(WORKER, self.claims, self.claims, ["a", "b"], 5)
                (claimed,) = self.apply(claim)
                self.running.update({task.task_id: task.token for task in claimed.tasks})
            case 5 if self.running:
                some = chance.sample(sorted(self.running), min(len(self.running), 4))
                self.apply(*[self.outcome(task_id) for task_id in some])
            case 6 if self.ids:
                some = chance.sample(self.ids, min(len(self.ids), 3))
                act = chance.choice([commands.RedriveDead, commands.DeleteDead])
                self.apply(act(some), commands.CancelTask(chance.choice(self.ids)))
            case _:
                keep = chance.choice([10**9, 10**9, 20])
                self.apply(commands.Configure({"retention_ms": keep}), commands.Retain(7))

    def submit(self) -> commands.SubmitTask:
        chance = self.chance
        again = self.ids and chance.random() < 0.1
        task_id = chance.choice(self.ids) if again else self.new_id(len(self.ids), chance)
        self.ids.append(task_id)
        delay = chance.choice([0, 0, 0, 30])
        name = chance.choice(["f", "g", ""])
        return commands.SubmitTask(task_id, chance.choice("ab"), name, delay_ms=delay)

    def outcome(self, task_id: bytes) -> Any:
        token = self.running.pop(task_id)
        ok, retry = self.chance.random() < 0.6, self.chance.random() < 0.5
        return self.chance.choice(
            [commands.TaskResult(task_id, token, ok, retry=retry), commands.Nack(task_id, token)]
        )

    def listed(self, question: commands.ListTasks) -> list[Any]:
        """All pages together."""
        found, after = [], None
        while True:
            page = self.machine.ask(question._replace(after=after, limit=3))
            found += page.tasks
            after = page.after
            if after is None:
                return found


QUESTIONS = [
    commands.ListTasks(queue, state and int(state), name=name)
    for queue in (None, "a", "nowhere")
    for state in (None, *TaskState)
    for name in (None, "f", "")
]


def check_listings(life: Life) -> None:
    """Questions find what is right for them among all there is; a few at a time."""
    every = life.listed(commands.ListTasks())
    assert [task.task_id for task in every] == sorted({task.task_id for task in every})
    for question in life.chance.sample(QUESTIONS, 8):
        expected = [
            task
            for task in every
            if question.queue in (None, task.queue)
            and question.state in (None, task.state)
            and question.name in (None, task.name)
        ]
        assert life.listed(question) == expected, question
        assert life.listed(question._replace(newest=True)) == expected[::-1], question


@pytest.fixture(params=[1, 3, 2_048])
def _records(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Records that are full soon, and tasks that are moved to their sets soon."""
    monkeypatch.setattr(id_records, "RECORD_COUNT_MAX", request.param)
    monkeypatch.setattr(task_index, "GENERATION_COUNT", 6)
    monkeypatch.setattr(task_index, "_BUILD_COUNT", 3)


@pytest.mark.lengthy
@pytest.mark.usefixtures("_records")
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("level", [1, LEVEL])
def test_a_listing_finds_what_there_is_whatever_was_done(shape: str, level: int) -> None:
    """From the first entry on, and where the level is raised in the middle."""
    for seed in range(2):
        life = Life(Random(seed), SHAPES[shape], level)
        for turn in range(60):
            life.step()
            if turn == 25:
                life.apply(life.submit(), commands.RaiseLevel(LEVEL), life.submit())
            if turn % 6 == 0:
                check_whole(life.view)
                check_listings(life)
        while life.machine.next_retention()[1]:
            life.apply(commands.Retain(7))
        check_whole(life.view)
        check_listings(life)


@pytest.mark.lengthy
@pytest.mark.usefixtures("_records")
@pytest.mark.parametrize("shape", SHAPES)
def test_a_machine_that_was_loaded_anew_writes_the_same(shape: str) -> None:
    straight, restarted = (Life(Random(7), SHAPES[shape], 1) for _ in range(2))
    for turn in range(120):
        for life in (straight, restarted):
            life.step()
            if turn == 25:
                life.apply(commands.RaiseLevel(LEVEL))
        restarted.machine = Machine(restarted.view)
        assert restarted.view.values == straight.view.values


def slow_or_random_id(number: int, chance: Random) -> bytes:
    return uuid_7(number * 150, number, chance) if number % 4 else chance.randbytes(16)


def is_partly_filed(view: MemoryView) -> bool:
    return bool(task_index.IndexProgress(*unpack(view.values[keys.INDEXED_TO])).filed_id)


@pytest.mark.parametrize("seed", range(3))
def test_an_index_of_level_4_is_filed_gradually_after_the_upgrade(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A machine that restarts after every step writes the same as one that does not."""
    monkeypatch.setattr(task_index, "GENERATION_COUNT", 24)
    monkeypatch.setattr(task_index, "FILED_COUNT", 2)
    monkeypatch.setattr(id_sets, "SPARSE_COUNT_MAX", 4)
    straight, restarted = (Life(Random(seed), slow_or_random_id, 4) for _ in range(2))
    partly_filed_turns = []
    for turn in range(120):
        for life in (straight, restarted):
            life.step()
            if turn == 50:
                life.apply(life.submit(), commands.RaiseLevel(levels.GRADUAL_FILING))
        restarted.machine = Machine(restarted.view)
        assert restarted.view.values == straight.view.values
        if is_partly_filed(straight.view):
            partly_filed_turns.append(turn)
            check_whole(straight.view)
    assert min(partly_filed_turns) >= 50
    check_whole(straight.view)
    check_listings(straight)
    assert len(straight.listed(commands.ListTasks())) == len(tasks_of(straight.view))


@pytest.mark.lengthy
@pytest.mark.parametrize("first_level", [1, 2, 4, 5])
@pytest.mark.parametrize("places", [1, 2])
def test_separate_names_come_and_go_regardless_of_restarts(
    first_level: int, places: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_index, "GENERATION_COUNT", 8)
    monkeypatch.setattr(task_index, "FILED_COUNT", 2)
    monkeypatch.setattr(separate_names, "SEPARATE_COUNT_MAX", places)
    straight, restarted = (Life(Random(places), slow_or_random_id, first_level) for _ in range(2))
    separate_by_turn = []
    for turn in range(200):
        for life in (straight, restarted):
            life.step()
            if turn == 30:
                life.apply(life.submit(), commands.RaiseLevel(levels.SEPARATE_NAMES))
            if turn % 40 == 39:
                check_listings(life)
                assert len(life.listed(commands.ListTasks())) == len(tasks_of(life.view))
        restarted.machine = Machine(restarted.view)
        assert restarted.view.values == straight.view.values
        if turn % 5 == 0:
            check_whole(straight.view)
        separate_by_turn.append(set(separate_counts(straight.view.values)))
    assert any(before - after for before, after in pairwise(separate_by_turn))


def test_an_entry_files_few_records_of_many_slow_queues(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(task_index, "GENERATION_COUNT", 400)
    monkeypatch.setattr(task_index, "FILED_COUNT", 40)
    monkeypatch.setattr(separate_names, "SEPARATE_COUNT_MAX", 0)  # these ids are not timely
    life = Life(Random(1), slow_or_random_id, LEVEL_MAX)
    record_counts = [0]
    for first in range(0, 1_000, 20):
        numbers = range(first, first + 20)
        life.apply(
            *[commands.SubmitTask(uuid_7(n * 10, n, life.chance), f"q{n % 50}") for n in numbers]
        )
        record_counts.append(sum(key[:1] == keys.LISTED for key in life.view.values))
    # Each queue has two sets with one record. The two sets of all queues have one for each quarter.
    assert record_counts[-1] == 2 * 50 + 2 * 16
    assert max(after - before for before, after in pairwise(record_counts)) <= 40


def filled(view: MemoryView, count: int, level: int = LEVEL) -> Machine:
    """`count` tasks of queue `many`, most of them completed, and ten in each of some corners."""
    machine = Machine(view, LEVEL)
    machine.apply(encode_entry(0, 0, [commands.RaiseLevel(level)], level))
    batch = 500
    machine.apply(encode_entry(0, 0, [commands.Configure({"max_batch_claim": batch})]))
    chance = Random(1)
    for first in range(0, count, batch):
        ids = [uuid_7(first + n // 2, n, chance) for n in range(batch)]
        made = [commands.SubmitTask(task_id, "many", "usual") for task_id in ids]
        claim = commands.ClaimTask(WORKER, first + 1, first + 1, ["many"], batch)
        machine.apply(encode_entry(first, first, [*made, claim]))
        ends = [commands.Ack(task_id, first + n + 1) for n, task_id in enumerate(ids)]
        machine.apply(encode_entry(first, first, ends))
    for queue, name in (("few", "usual"), ("many", "rare")):
        ids = [uuid_7(count * n // 10, n, chance) for n in range(10)]
        made = [commands.SubmitTask(task_id, queue, name) for task_id in ids]
        machine.apply(encode_entry(count, count, made))
    stopped = [uuid_7(count * n // 10, n, chance) for n in range(10)]
    made = [commands.SubmitTask(task_id, "many", "usual") for task_id in stopped]
    ends = [commands.CancelTask(task_id) for task_id in stopped]
    machine.apply(encode_entry(count, count, [*made, *ends]))
    return machine


FEW = [
    commands.ListTasks("few"),
    commands.ListTasks(name="rare"),
    commands.ListTasks(state=int(TaskState.CANCELLED)),
    commands.ListTasks("many", int(TaskState.CANCELLED)),
    commands.ListTasks("many", name="rare"),
    commands.ListTasks("many", int(TaskState.READY), name="rare"),
]


@pytest.fixture(scope="module")
def views() -> list[CountingView]:
    """States with few tasks and with many."""
    found = [CountingView(), CountingView()]
    for view, count in zip(found, (1_000, 10_000), strict=True):
        filled(view, count)
    return found


@pytest.mark.lengthy
@pytest.mark.parametrize("question", [*FEW, *(one._replace(newest=True) for one in FEW)], ids=str)
def test_ten_tasks_cost_the_same_among_any_number(
    views: list[CountingView], question: commands.ListTasks
) -> None:
    costs = []
    for view in views:
        machine = Machine(view, LEVEL)
        view.calls.clear()
        assert len(machine.ask(question).tasks) == 10
        costs.append(view.calls["get"] + view.calls["scanned"])
    assert max(costs) <= 10 * 4 + 20, costs


class OneQueue:
    """What a key for a single queue may know of."""

    only = "few"

    def covers(self, queue: str) -> bool:
        return queue == self.only

    def holds(self, _: bytes) -> bool:
        return False


@pytest.mark.parametrize("question", [commands.ListTasks(), commands.ListTasks(name="usual")])
def test_a_key_for_one_queue_reads_nothing_of_others(
    views: list[CountingView], question: commands.ListTasks
) -> None:
    machine = Machine(views[1], LEVEL)
    views[1].calls.clear()
    page = machine.ask(question, OneQueue())
    assert [task.queue for task in page.tasks] == ["few"] * 10
    assert page.after is None
    assert views[1].calls["get"] + views[1].calls["scanned"] <= 10 * 4 + 20


@pytest.mark.lengthy
@pytest.mark.parametrize("size", range(20))
def test_a_listing_goes_on_after_a_cursor_of_any_length(
    views: list[CountingView], size: int
) -> None:
    machine = Machine(views[0], LEVEL)
    question = commands.ListTasks("many", int(TaskState.COMPLETED), limit=1_000)
    every = [task.task_id for task in machine.ask(question).tasks]
    after = (every[500] + b"more")[:size]
    page = machine.ask(question._replace(after=after))
    assert [task.task_id for task in page.tasks] == [one for one in every if one > after]


def test_a_page_of_many_costs_what_is_on_it(views: list[CountingView]) -> None:
    view = views[1]
    machine = Machine(view, LEVEL)
    question = commands.ListTasks("many", int(TaskState.COMPLETED), limit=50)
    after = None
    for _ in range(20):
        view.calls.clear()
        page = machine.ask(question._replace(after=after))
        after = page.after
        assert len(page.tasks) == 50
        assert view.calls["get"] + view.calls["scanned"] <= 50 * 2 + 30


def test_older_tasks_come_into_the_index_step_by_step() -> None:
    view = CountingView()
    machine = filled(view, 3_000, level=1)
    machine.apply(encode_entry(9_000, 9_000, [commands.RaiseLevel(LEVEL)], LEVEL))
    steps = 0
    while machine.next_retention()[1]:
        view.calls.clear()
        machine.apply(encode_entry(9_000, 9_000, [commands.Retain()]))
        assert view.calls["scanned"] <= 1_100
        steps += 1
    assert steps == 4
    view.calls.clear()
    assert len(machine.ask(commands.ListTasks("few")).tasks) == 10
    assert view.calls["scanned"] < 30
