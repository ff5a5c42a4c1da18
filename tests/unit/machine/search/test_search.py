"""Order, cost, text and scopes of a search."""

import json

import msgpack
import pytest

from cluster.server.access.scope import Scope
from taskq import commands
from taskq.errors import ErrorCode
from taskq.limits import HIDE_ARGS_HEADER, MIB
from taskq.machine.reads.search import plan, walk
from taskq.machine.reads.search.text import Needle
from taskq.machine.records import keys
from taskq.machine.store import task_index
from taskq.machine.store.task import CANCELLED, COMPLETED, READY
from taskq.messages.search import SEARCHED_SIZE_MAX, CountTasks, ListArguments, SearchTasks
from tests.unit.machine.search.cluster import Cluster

pytestmark = pytest.mark.pure

HOUR = 3_600_000


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(task_index, "GENERATION_COUNT", 8)
    monkeypatch.setattr(walk, "LIST_SCAN_MAX", 20)
    monkeypatch.setattr(plan, "LIST_SCAN_MAX", 20)


def submit_mixed(cluster, **fields):
    """Ids of all kinds, also from wrong clocks; the newest first."""
    kinds = [cluster.uuid7, cluster.uuid4, cluster.counted, lambda: cluster.uuid7(0)]
    kinds += [lambda: cluster.uuid7(HOUR), lambda: cluster.uuid7(-HOUR)]
    return [cluster.submit(task_id=cluster.chance.choice(kinds)(), **fields) for _ in range(60)][
        ::-1
    ]


@pytest.mark.parametrize("limit", [1, 7])
def test_the_newest_is_first_whatever_its_id(limit):
    cluster = Cluster()
    ids = submit_mixed(cluster, tags=["t"])
    assert cluster.find(limit=limit, tag="t") == cluster.find(limit=limit, name="f") == ids


def test_tasks_from_before_the_upgrade_get_their_order():
    cluster = Cluster(level=2)
    ids = submit_mixed(cluster)
    assert sorted(cluster.find()) == sorted(ids)
    begun = cluster.machine.ask(SearchTasks(limit=5))
    cluster.raise_level(3)
    while cluster.machine.next_retention()[1]:
        cluster.apply(commands.Retain(10))
    assert cluster.find(limit=3) == ids
    rest = cluster.find(after=begun.after)
    assert sorted([row.task_id for row in begun.tasks] + rest) == sorted(ids)


def test_a_page_is_in_the_order_of_the_submits_though_clocks_differ_a_little():
    cluster = Cluster()
    ids = [cluster.submit(task_id=cluster.uuid7(off_ms)) for off_ms in (300, -300, 0)]
    assert cluster.find() == ids[::-1]


def test_plain_tasks_have_no_records_for_their_order():
    cluster = Cluster()
    for _ in range(40):
        cluster.submit()
    families = {key[:1] for key in cluster.view.values}
    assert keys.LISTED in families
    assert not families & {keys.LISTED_BY_TIME, keys.TAGGED}


@pytest.mark.parametrize("kind", ["uuid7", "uuid4"])
def test_what_the_index_rules_out_is_not_examined(kind):
    cluster, walls = Cluster(), []
    for number in range(100):
        cluster.apply(commands.Advance(), after_ms=10_000)
        name, tags = "rare" if number == 5 else "f", ["all", f"order:{number}"]
        task_id = cluster.submit(name=name, task_id=getattr(cluster, kind)(), tags=tags)
        walls.append(cluster.wall)
        if number == 7:
            cluster.apply(commands.CancelTask(task_id))
    hour = {"since_wall_ms": walls[30], "until_wall_ms": walls[31]}
    for wanted in (
        *({"name": "rare"}, {"state": CANCELLED}, {"tag": "order:9"}, hour),
        *(
            {"tag": "order:9", "state": READY},
            {"tag": "all", "name": "rare"},
            {"tag": "all", **hour},
        ),
    ):
        (page,) = cluster.pages(SearchTasks(**wanted))
        assert len(page.tasks) == 1, wanted
        assert page.seen <= 2, wanted


def test_counts_that_the_state_has_take_one_page_and_others_show_progress():
    cluster = Cluster()
    cluster.submit_all([cluster.new("a.1", payload=b"x") for _ in range(90)])
    cluster.run("a.1")
    cluster.apply(commands.DeleteQueue("a.1"))
    for wanted in ({}, {"queue": "a.1"}, {"name": "f", "state": COMPLETED}):
        for scope in (None, Scope("a.*")):
            assert [page.matched for page in cluster.pages(CountTasks(**wanted), scope)] == [90]
    pages = cluster.pages(CountTasks(text="y"))
    assert len(pages) > 1
    assert {page.total for page in pages} == {sum(page.seen for page in pages)} == {90}


@pytest.mark.parametrize("scope", [Scope("a.*"), Scope("a.1")])
def test_the_pages_of_a_limited_key_do_not_depend_on_other_queues(scope):
    def pages(other_count):
        cluster = Cluster()
        for number in range(30):
            own = cluster.new("a.1", task_id=(number + 1).to_bytes(16), tags=["t"])
            cluster.submit_all([own, *[cluster.new("b", tags=["t"]) for _ in range(other_count)]])
        filters = [{}, {"tag": "t"}, {"text": "x"}, {"tag": "t", "state": READY}, {"name": "f"}]
        questions = [shape(**one) for shape in (SearchTasks, CountTasks) for one in filters]
        return [cluster.pages(question, scope) for question in questions]

    assert pages(0) == pages(15)


@pytest.mark.parametrize("wanted", [{"after": b"x"}, {"after": bytes(16), "tag": "t"}])
def test_an_invalid_cursor_is_refused(wanted):
    for shape in (SearchTasks, CountTasks):
        assert Cluster().machine.ask(shape(**wanted)).code == ErrorCode.INVALID_REQUEST


CALL = {"args": ["Jürgen 😀", None], "kwargs": {"order_id": 4711, "path": 'C:\\new\\"x"'}}
PACKED = {"content-type": "application/msgpack"}
ENVELOPE = json.dumps({"headers": {"task": "f"}}) + "\n" + json.dumps([*CALL.values(), {}])


@pytest.mark.parametrize(
    ("payload", "headers"),
    [
        (json.dumps(CALL, separators=(",", ":")).encode(), {}),
        (json.dumps(CALL, ensure_ascii=False).encode(), {}),
        (msgpack.packb(CALL), PACKED),
    ],
)
def test_text_finds_arguments_as_they_are_shown(payload, headers):
    cluster = Cluster()
    task_id = cluster.submit(payload=payload, headers=headers)
    cluster.submit(payload=payload, headers=headers | {HIDE_ARGS_HEADER: "1"})
    shown = ("JÜRGEN 😀", "4711", "none", 'c:\\new\\"x', "None, order_id=4711", '"order_id": 4711')
    for text in shown:
        assert cluster.find(text=text) == [task_id], text
    assert cluster.find(text="4712") == cluster.find(text="order_id=4712") == []


@pytest.mark.parametrize(
    ("payload", "headers"),
    [
        (ENVELOPE.encode(), {}),
        (b'\\x \\u12 \\ud83d "\xff\x00 J\\u00fcrgen \\', {}),
        (b"[" * 5_000 + "Jürgen".encode(), {}),
        (b"\xdd\x00\x00\x10\x00" * 1_000 + "Jürgen".encode(), PACKED),
        (b"\x81\x90\xa7" + "Jürgen".encode(), PACKED),
        (msgpack.packb({b"key": "Jürgen".encode()}), PACKED),
    ],
    ids=["celery", "escapes", "deep", "lengths", "list as a key", "bytes"],
)
def test_text_is_found_in_payloads_of_any_form(payload, headers):
    cluster = Cluster()
    task_id = cluster.submit(payload=payload, headers=headers)
    assert cluster.find(text="jürgen") == [task_id]
    assert cluster.find(text="a = b") == []


def test_text_is_found_in_the_errors_of_earlier_runs():
    cluster = Cluster()
    task_id = cluster.submit(backoff_ms=0)
    cluster.run(error='Traceback\n  File "billing.py"\nKeyError: 7', retry=True)
    assert [row.reason for row in cluster.rows(error="KeyError", message="#")] == ["KeyError: 7"]
    cluster.apply(commands.Advance())
    cluster.run()
    assert cluster.find(text="Billing.py", state=COMPLETED) == [task_id]
    assert cluster.find(error="KeyError") == []


def test_large_payloads_end_a_page_and_are_searched_at_their_beginning():
    cluster = Cluster()
    payload = b"first".ljust(SEARCHED_SIZE_MAX) + b"last".ljust(MIB - SEARCHED_SIZE_MAX)
    ids = [cluster.submit(payload=payload) for _ in range(12)]
    assert cluster.find(text="first") == ids[::-1]
    pages = cluster.pages(SearchTasks(text="last"))
    assert [(page.tasks, page.partly_searched) for page in pages] == [([], 8), ([], 4)]


def test_of_long_msgpack_only_the_strings_are_searched():
    cluster = Cluster()
    task_id = cluster.submit(payload=msgpack.packb([4711, *[0] * 40_000, "last"]), headers=PACKED)
    assert cluster.find(text="last") == [task_id]
    assert [page.partly_searched for page in cluster.pages(CountTasks(text="4711"))] == [1]


@pytest.mark.parametrize(
    ("text", "payload"),
    [
        ("Mu\u0308ller", "M\u00fcller"),
        ("m\u00fcller", "MU\u0308LLER"),
        ("istanbul", "\u0130stanbul"),
    ],
)
def test_the_form_of_an_accent_does_not_matter(text, payload):
    assert Needle(text).is_in_payload(payload.encode(), {})


def test_listed_arguments_omit_the_tasks_outside_the_scope():
    cluster = Cluster()
    ids = [cluster.submit(queue, payload=b"4711") for queue in ("b", "a.1")]
    found = cluster.machine.ask(ListArguments(ids, payload_size_max=2), Scope("a.*"))
    assert [(task.task_id, task.payload) for task in found.tasks] == [(ids[1], b"47")]
