"""One sentence for each code, with the numbers that belong to it."""

import pytest

from taskq.results import Cause, WaitCode
from taskq.text.waiting_text import waiting_text, waiting_words

NOW = 1_000_000
QUEUED = Cause("queued", "q", ahead=12, workers=3, busy=3)
HELD = Cause("", until_wall_ms=NOW + 3_000, held_by="acme", used=2, allowed=2, period_ms=60_000)

SENTENCES = [
    (Cause(""), "", ""),
    (
        Cause("scheduled", "q", until_wall_ms=NOW + 65_000),
        "It is scheduled, and can start in 1 min 5 s.",
        "not due yet",
    ),
    (Cause("scheduled", "q", until_wall_ms=NOW - 5), "It is scheduled, and can start now.", None),
    (
        Cause("retrying", "q", until_wall_ms=NOW + 3_000, error="ValueError: x"),
        "It failed and will be retried in 3 s. Error: ValueError: x",
        "retrying",
    ),
    (
        Cause("released", "q", until_wall_ms=NOW + 3_000),
        "A worker released it; it can start again in 3 s.",
        "released",
    ),
    (
        Cause("unknown_name", "q", until_wall_ms=NOW + 3_000, unknown_releases=2),
        "No worker that claimed it has a task with this name (2 times so far; after 10 it is dead)."
        " The next attempt is in 3 s. For a workflow, this can also mean that a repeated step has"
        " other arguments, or a moved step, a gather or an undo. Or the worker lacks a patch, a"
        " signal or an encryption key. The worker's log has the reason, and what to do.",
        "unknown name",
    ),
    (
        Cause("suspended", "q", until_wall_ms=NOW + 3_000, note='the signal "go"'),
        'It is waiting for the signal "go"; it goes on in 3 s at the latest.',
        "suspended",
    ),
    (
        Cause("suspended", "q", until_wall_ms=NOW + 5, note='the signal "go"'),
        'It is waiting for the signal "go"; it goes on in a moment.',
        "suspended",
    ),
    (Cause("paused", "q"), "Queue q is paused.", "paused"),
    (Cause("no_worker", "q"), "No worker serves queue q.", "no worker"),
    (
        Cause("no_worker", "q", unheard=True),
        "No worker serves queue q. Some workers have not yet reported which queues they serve.",
        "no worker known yet",
    ),
    (QUEUED, "12 tasks are ahead of it; all 3 workers are busy.", "all 3 workers are busy"),
    (
        QUEUED._replace(ahead=1_000, more_ahead=True, busy=None, workers=20_000),
        "More than 1,000 tasks are ahead of it; 20,000 workers serve the queue.",
        "20,000 workers serve the queue",
    ),
    (
        QUEUED._replace(ahead=1, workers=1, busy=1),
        "1 task is ahead of it; its worker is busy.",
        None,
    ),
    (QUEUED._replace(ahead=0, busy=2), "It is next; 2 of 3 workers busy.", "2 of 3 workers busy"),
    (Cause("queued", "q"), "It is waiting for a worker.", ""),
    (
        QUEUED._replace(code="disk_full"),
        "12 tasks are ahead of it; all 3 workers are busy. The disk is nearly full: results over"
        " 4 KiB are refused, and their workers stay busy.",
        "disk full, workers busy",
    ),
    (
        Cause("running", "q", since_wall_ms=NOW - 7_000, worker="ab", worker_name="w1"),
        "It has been running for 7 s on worker w1.",
        "running",
    ),
    (
        HELD._replace(code="blocked"),
        "Tasks of acme are blocked; that ends in 3 s.",
        "blocked: acme",
    ),
    (
        HELD._replace(code="lane_full"),
        "It is waiting for its lane acme (2 of 2 running).",
        "lane full: acme",
    ),
    (
        HELD._replace(code="lane_order", used=0, tasks_ahead=["17"]),
        "It is waiting for its turn in lane acme, behind task 17.",
        "lane order: acme",
    ),
    (
        HELD._replace(code="lane_rate_used"),
        "It is waiting for its lane acme (2 of 2 started within 1 min); the next task can start"
        " in 3 s.",
        "lane rate used: acme",
    ),
    (
        Cause("steps_full"),
        "It is waiting until open workflows take less than broker.steps_max_bytes.",
        "steps full",
    ),
    (
        HELD._replace(code="limit_full"),
        "It is waiting for its limit acme (2 of 2 running).",
        "limit full: acme",
    ),
    (
        HELD._replace(code="rate_used"),
        "It is waiting for its limit acme (2 of 2 started within 1 min); the next task can start"
        " in 3 s.",
        "rate used: acme",
    ),
    (
        HELD._replace(code="limit_closed"),
        "Its limit acme is closed, and opens in 3 s.",
        "limit closed: acme",
    ),
    (
        HELD._replace(code="key_held"),
        "It is waiting for task acme, which has the same unique key, to finish.",
        "key held: acme",
    ),
    (
        HELD._replace(code="reserved", held_by="limit api"),
        "The last slot in its limit api is reserved for a task that has waited longer;"
        " the reservation ends in 3 s at the latest.",
        "reserved: limit api",
    ),
    (Cause("no_leader", "q"), "This node knows no leader, so it hands out no task.", "no leader"),
    (Cause("of_a_later_version"), "It is waiting: of_a_later_version.", "of a later version"),
]


@pytest.mark.parametrize(("cause", "sentence", "words"), SENTENCES)
def test_sentences(cause: Cause, sentence: str, words: str | None) -> None:
    assert waiting_text(cause, NOW) == sentence
    assert words is None or waiting_words(cause) == words


def test_every_code_has_its_sentence() -> None:
    assert {code.value for code in WaitCode} <= {cause.code for cause, _, _ in SENTENCES}
