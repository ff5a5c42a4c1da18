"""Pages change no answer: random logs have the same effects with every plain task in a page.

For more logs, or other ones: PAGED_SEEDS=100:400.
"""

import os
from collections import Counter

import pytest

from taskq import commands
from taskq.machine.records import keys
from taskq.machine.store.pages import cache, locators, payloads, rows
from taskq.messages.search import CountTasks, SearchTasks
from taskq.results import TaskState
from tests.formats.observed import Observed, plain
from tests.formats.random_log import PLAIN_SUBMITS, make_log
from tests.unit.machine.held_back import HeldBack
from tests.unit.machine.whole import mistakes_in, tasks_of, without_pages

pytestmark = [pytest.mark.pure, pytest.mark.timeout(600)]

SEEDS = range(*map(int, os.environ.get("PAGED_SEEDS", "3:12").split(":")))
NO_BACKLOG = 1 << 60
# The queries are compared after every so many entries.
QUERY_INTERVAL = 10


def questions_about(task_ids):
    """Returns queries of all kinds that read tasks, for the newest tasks and some older ones."""
    questions = [
        commands.GetStats(),
        commands.ListQueues(),
        commands.ListTasks(limit=300),
        commands.ListTasks(newest=True),
        commands.ExplainQueues(["q", "r", "s"]),
        commands.ExplainTasks(task_ids[-30:]),
        SearchTasks(),
        SearchTasks(queue="q", state=TaskState.COMPLETED),
        SearchTasks(text="a"),
        CountTasks(state=TaskState.READY),
    ]
    for state in (TaskState.READY, TaskState.LEASED, TaskState.COMPLETED):
        questions.append(commands.ListTasks(queue="q", state=state))
    for task_id in task_ids[-25:] + task_ids[::17][:100]:
        questions += [commands.QueryStatus(task_id), commands.DescribeTask(task_id, 2_000)]
    return questions


def answers_of(machine, questions):
    answers = [plain(machine.ask(question)) for question in questions]
    waits = [machine.oldest_ready_ms(queue, machine.wall_ms) for queue in ("q", "r", "s")]
    return [*answers, waits]


def answers_without_pages(scene):
    """Returns the queries and their answers, by the number of the entry after which they came."""
    node = Observed()
    asked = {}
    for number, (entry, _) in enumerate(scene.entries):
        node.apply(entry)
        if number % QUERY_INTERVAL == 0:
            known_count = 1 + len(scene.task_ids) * number // len(scene.entries)
            questions = questions_about(scene.task_ids[:known_count])
            asked[number] = (questions, answers_of(node.machine, questions))
    return asked


def contents_of(view):
    """Returns all tasks, places, payloads and results of a state, in whatever form it has them."""
    heads = {}
    for task in tasks_of(view):
        if task.state == TaskState.COMPLETED:
            task.place = b""  # only a head of its own keeps this obsolete field
        heads[task.id] = task.encode()
    families = (keys.READY, keys.PAYLOAD, keys.RESULT, keys.QUEUE)
    records = without_pages(view.values)
    return heads, {key: record for key, record in records.items() if key[:1] in families}


def use_pages_for_all_plain_tasks(monkeypatch, seed):
    """Lowers the limits, so that short logs reach them. Odd seeds also get tiny caches."""
    monkeypatch.setattr(rows, "CLUSTER_READY_MIN", 0)
    monkeypatch.setattr(rows, "PAGED_QUEUE_COUNT_MAX", 1 << 30)
    if seed % 2:
        monkeypatch.setattr(rows, "ROWS_PER_PAGE_MAX", 5)
        monkeypatch.setattr(locators, "LOCATOR_COUNT_MAX", 7)
        monkeypatch.setattr(locators, "PAGE_COUNT_MAX", 3)
        monkeypatch.setattr(cache, "CACHED_ROW_COUNT_MAX", 20)
        monkeypatch.setattr(payloads, "CACHE_SIZE_MAX", 2_000)


def compare(monkeypatch, seed, entry_count):
    """Replays a log with pages, and returns how often each family of records was written."""
    monkeypatch.setattr(rows, "CLUSTER_READY_MIN", NO_BACKLOG)
    scene = make_log(seed, entry_count, extra_sources=[PLAIN_SUBMITS])
    asked = answers_without_pages(scene)

    use_pages_for_all_plain_tasks(monkeypatch, seed)
    node = Observed()
    replicas = HeldBack()
    written = Counter()
    for number, (entry, expected) in enumerate(scene.entries):
        with_pages = node.apply(entry)
        written.update(key[:1] for _, key, *_ in with_pages.pop("writes"))
        for part, effect in with_pages.items():
            assert effect == expected[part], f"{part} of entry {number}"
        replicas.follow(entry, node.replies, node.view.values)
        if number in asked:
            questions, answers = asked[number]
            assert answers_of(node.machine, questions) == answers, f"after entry {number}"
            # This replica has never written its pages.
            assert answers_of(replicas.nodes[0].machine, questions) == answers
            assert mistakes_in(node.view.values) == []
    assert contents_of(node.view) == contents_of(scene.node.view)
    return written


def test_a_short_log_has_the_same_effects_with_pages(monkeypatch):
    written = compare(monkeypatch, seed=5, entry_count=100)
    assert written[keys.PAGE] > 20


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", SEEDS)
def test_a_long_log_has_the_same_effects_with_pages(monkeypatch, seed):
    written = compare(monkeypatch, seed, entry_count=700)
    assert written[keys.PAGE] > 0
