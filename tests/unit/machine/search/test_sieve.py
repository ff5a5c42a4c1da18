"""A text search finds the same tasks with its sieve as without it, and examines fewer."""

import json
import sys
from datetime import date
from random import Random

import pytest

from cluster.server.access.scope import Scope
from taskq import commands
from taskq.limits import HIDE_ARGS_HEADER
from taskq.machine.reads.search import walk
from taskq.machine.reads.search.clues import CASED_END, Clues
from taskq.machine.reads.search.text import Needle
from taskq.machine.store.pages import rows
from taskq.messages.search import CountTasks
from taskq.text.call import CELERY_ID_HEADER, written_call
from taskq.typed.codec import JSON, MSGPACK
from taskq.typed.unannotated import with_kind
from tests.unit.machine.search.cluster import Cluster

pytestmark = pytest.mark.pure

# Pieces of texts. Neighbours mostly fold to the same characters.
PIECES = (
    *("strasse", "Straße", "STRAẞE", "first", "ﬁrﬆ", "fir\u017ft", "kilo", "\u212ailo"),
    *("istanbul", "İstanbul", "I\u0307stanbul", "müller", "MU\u0308LLER", "ǰ", "j\u030c"),
    *(
        "山田",
        "한글",
        "\u1112\u1161\u11ab",
        "Жук",
        "жук",
        "😀",
        "\U00010400",
        "\U00010428",
        "\ufffd",
    ),
    *("4711", "47", "11", "none", "null", "a", "n", "u0041", "order_id"),
    *(" ", ",", "=", "\\", '"', "'", "\n", "\x01", "}", ": "),
)


def random_text(chance):
    return "".join(chance.choices(PIECES, k=chance.randint(1, 3)))


def random_call(chance):
    values = [random_text(chance), None, True, 4711, 47.11, 1e21, with_kind(date(2047, 11, 1))]
    named = {chance.choice(["order_id", random_text(chance)]): chance.choice(values)}
    return {"args": [chance.choice(values)], "kwargs": named}


def with_escapes(chance, text):
    """Spells some letters and digits of a JSON text as escapes, which may also damage it."""
    forms = ("\\u{:04x}", "\\u{:04X}")
    return "".join(
        chance.choice(forms).format(ord(character))
        if character.isascii() and character.isalnum() and chance.random() < 0.1
        else character
        for character in text
    )


def random_payload(chance):
    """Returns a payload and its headers."""
    call = random_call(chance)
    reprs = {"argsrepr": repr(call["args"]), "kwargsrepr": repr(call["kwargs"])}
    celery = json.dumps({"headers": reprs}) + "\n" + json.dumps([*random_call(chance).values(), {}])
    text = random_text(chance).encode()
    return chance.choice(
        [
            (JSON.encode_payload(call), {"content-type": JSON.content_type}),
            (json.dumps(call).encode(), {}),
            (with_escapes(chance, json.dumps(call)).encode(), {}),
            (JSON.encode_payload(call).ljust(chance.choice([2_000, 20_000])), {}),
            (JSON.encode_payload(call), {HIDE_ARGS_HEADER: "1"}),
            (MSGPACK.encode_payload(call), {"content-type": MSGPACK.content_type}),
            (celery.encode(), {CELERY_ID_HEADER: chance.choice(["4711", "first"])}),
            (text[: chance.randint(0, len(text))] + chance.randbytes(2) + text, {}),
        ]
    )


def random_cluster(chance):
    """Returns a cluster with waiting, retried, dead and completed tasks in all stored forms."""
    cluster = Cluster()
    outcomes = ({}, {}, {"error": random_text(chance)}, {"error": "kilo: 47", "retry": True}, None)
    for number, outcome in enumerate([*outcomes, None]):
        tasks = []
        for _ in range(25):
            payload, headers = random_payload(chance)
            has_terms = chance.random() < 0.5
            tag = random_text(chance).replace("\n", "").replace("\x01", "").strip()
            options = {"tags": [f"t{tag}"], "terms": {"keep_args": "1"}} if has_terms else {}
            task_id = cluster.uuid7() if chance.random() < 0.8 else cluster.uuid4()
            queue = f"q{number}"
            tasks.append(
                cluster.new(queue, "f", payload, task_id=task_id, headers=headers, **options)
            )
        cluster.submit_all(tasks)
        if outcome is not None:
            cluster.run(f"q{number}", **outcome)
    cluster.claim(["q5"], most=5)
    cluster.apply(commands.Advance())
    return cluster


def random_needle(chance):
    call = random_call(chance)
    shown = chance.choice([written_call(call), json.dumps(call, ensure_ascii=False)])
    start = chance.randrange(len(shown))
    return chance.choice([random_text(chance), chance.choice(PIECES), shown[start : start + 12]])


def outcome_of(cluster, text, scope):
    pages = cluster.pages(CountTasks(text=text), scope)
    seen_count = sum(page.seen for page in pages)
    partly_count = sum(page.partly_searched for page in pages)
    return set(cluster.find(scope, text=text, limit=50)), seen_count, partly_count


@pytest.mark.parametrize("seed", range(3))
def test_random_searches_find_the_same_tasks_without_the_sieve(seed, monkeypatch):
    monkeypatch.setattr(rows, "CLUSTER_READY_MIN", 10)
    chance = Random(seed)
    cluster = random_cluster(chance)
    searches = [(random_needle(chance), chance.choice([None, Scope("q1")])) for _ in range(25)]
    sifted = [outcome_of(cluster, *search) for search in searches]
    monkeypatch.setattr(walk, "sift", lambda *given: (list(map(bool, given[-1])), 0))
    monkeypatch.setattr(Clues, "may_be_in", lambda self, data: True)
    assert sifted == [outcome_of(cluster, *search) for search in searches]
    assert any(found for found, _, _ in sifted)


def test_the_clues_never_rule_out_a_random_payload_that_matches(monkeypatch):
    chance = Random(0)
    needles = [Needle(random_needle(chance)) for _ in range(150)]
    payloads = [random_payload(chance) for _ in range(150)]
    with_clues = [needle.is_in_payload(*payload) for needle in needles for payload in payloads]
    monkeypatch.setattr(Clues, "may_be_in", lambda self, data: True)
    without = [needle.is_in_payload(*payload) for needle in needles for payload in payloads]
    assert with_clues == without
    assert any(without)


def test_no_character_beyond_the_table_of_disguises_has_a_case():
    rest = "".join(map(chr, range(CASED_END, sys.maxunicode + 1)))
    assert rest.casefold() == rest


@pytest.mark.parametrize("text", ["order_id=4711", "山田"])
def test_only_tasks_with_the_clues_are_searched_exactly(text, monkeypatch):
    def task_of(order, customer):
        call = {"kwargs": {"order_id": order, "customer": customer}}
        return cluster.new(payload=json.dumps(call).encode(), tags=[f"order:{order}"])

    cluster = Cluster()
    cluster.submit_all([task_of(order, "Jürgen") for order in range(200)])
    (wanted_id,) = cluster.submit_all([task_of(4711, "山田")])
    searched = []
    is_in_payload = Needle.is_in_payload

    def counted(needle, payload, headers):
        searched.append(payload)
        return is_in_payload(needle, payload, headers)

    monkeypatch.setattr(Needle, "is_in_payload", counted)
    assert cluster.find(text=text) == [wanted_id]
    assert len(searched) == 1


def test_the_pages_of_a_search_do_not_depend_on_hidden_arguments(monkeypatch):
    def pages(secret):
        cluster = Cluster()
        hidden = {HIDE_ARGS_HEADER: "1"}
        cluster.submit_all(
            [cluster.new(payload=secret, headers=hidden, tags=["t"]) for _ in range(300)]
        )
        return cluster.pages(CountTasks(text="4711"))

    monkeypatch.setattr(walk, "LIST_SCAN_MAX", 64)
    assert pages(b"4711") == pages(b"0815")
