"""Tags and kept arguments where they meet other features, and the deletion of ended tasks."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from taskq import commands
from taskq.limits import HIDE_ARGS_HEADER, TAGS_PER_TASK_MAX
from taskq.machine.account import Account
from taskq.machine.records import keys
from taskq.messages.flow import Enqueue
from taskq.messages.schedules import PutSchedule, TriggerSchedule
from taskq.messages.terms import read_tags, read_terms, write_tags
from taskq.text.tag import short_tag
from tests.unit.machine.search.cluster import Cluster
from tests.unit.machine.whole import check_whole

KEEP = {"keep_args": "1"}


@pytest.fixture
def cluster():
    made = Cluster()
    yield made
    check_whole(made.view)


@given(st.lists(st.text("a,\\ ü\n", min_size=1), max_size=4, unique=True))
def test_a_tag_is_any_text(tags):
    assert read_tags(read_terms({"tags": write_tags(tags)}).tags) == tags


@pytest.mark.parametrize(
    ("terms", "words"),
    [
        ({"tags": write_tags(map(str, range(17)))}, "tags: must be at most 16, not 17"),
        ({"tags": "x" * 201}, "tags: each must have at most 200 characters"),
        ({"tags": write_tags(one * 200 for one in "abcdefghij")}, "2000 characters together"),
        ({"keep_args": "yes"}, "keep_args: must be 0 or 1"),
    ],
)
def test_invalid_terms_are_refused(terms, words):
    with pytest.raises(ValueError, match=words):
        read_terms(terms)


@pytest.mark.parametrize("size", [1, 100, 101, 191, 192, 198, 199, 200, 201, 999])
def test_a_shortened_tag_is_found_by_its_text_and_by_its_value(size, cluster):
    value, labels = "v" * size, ["", "a:", "order_id:", "l" * 150 + ":", "l" * 300 + ":"]
    ids = [cluster.submit(tags=[short_tag(label + value)]) for label in labels]
    cluster.submit(tags=[short_tag(f"order_id:{value[:-1]}w")])
    assert sorted(cluster.find(tag=short_tag(f"*:{value}"))) == sorted(ids)
    assert [cluster.find(tag=short_tag(label + value)) for label in labels] == [[i] for i in ids]


def test_a_value_is_found_under_any_label(cluster):
    tags = (["order:7", "user:7"], ["7"], [":7"], ["order:77"], ["7:order"], ["a:b:7"], ["x:7"])
    ids = [cluster.submit(tags=some) for some in tags]
    assert sorted(cluster.find(tag="*:7")) == sorted([*ids[:3], ids[6]])
    assert [cluster.find(tag=tag) for tag in ("7", "user:7", "*:b:7")] == [
        [ids[at]] for at in (1, 0, 5)
    ]


def test_a_value_with_too_many_labels_is_found_without_the_index(cluster):
    ids = [cluster.submit(tags=[f"{at}-{more}:7" for more in range(16)]) for at in range(13)]
    cluster.submit(tags=["order:8"])
    assert sorted(cluster.find(tag="*:7")) == sorted(ids)


def test_tags_below_their_level_are_refused_with_the_remedy():
    cluster = Cluster(level=2)
    (refusal,) = cluster.apply(Enqueue([cluster.new(tags=["t"])], True))
    assert "needs level 3: run `taskq cluster upgrade`" in refusal.message


def test_flow_control_hears_nothing_of_a_task_with_only_tags(cluster):
    cluster.submit(tags=["t"], terms=KEEP)
    heard = []
    hooks = dict.fromkeys(("started", "stopped", "ended"), lambda _, task: heard.append(task))
    state = cluster.machine.state
    state.flow = state.flow._replace(**hooks)
    cluster.run()
    assert not heard


def test_a_submit_that_joins_leaves_the_tags_and_one_that_replaces_has_its_own(cluster):
    first = cluster.submit(tags=["1"], terms={"unique": "k"})
    assert cluster.submit(tags=["2"], terms={"unique": "k"}) == first
    third = cluster.submit(tags=["3"], terms={"unique": "k", "on_conflict": "replace"})
    assert [cluster.find(tag=tag) for tag in "123"] == [[first], [], [third]]


def test_a_debounced_task_has_the_latest_tags_of_all_its_submits(cluster):
    terms = {"unique": "k", "debounce_ms": "100"}
    task_id = cluster.submit(payload=b"old", tags=["0"], terms=terms | KEEP)
    for number in range(1, TAGS_PER_TASK_MAX + 1):
        assert cluster.find(tag="0") == [task_id]
        cluster.submit(payload=b"new", tags=[str(number)], terms=terms | {"lane": "a"})
    assert cluster.find(tag="0") == []
    cluster.apply(commands.Advance(), after_ms=200)
    cluster.run()
    (row,) = cluster.rows(tag="1")
    assert (row.tags[0], len(row.tags), row.payload) == ("16", TAGS_PER_TASK_MAX, b"new")


def test_the_tasks_of_a_schedule_have_its_tags(cluster):
    cluster.apply(PutSchedule("s", "q", every_ms=60_000, terms={"tags": "nightly"}))
    (made,) = cluster.apply(TriggerSchedule("s", cluster.uuid4()))
    assert cluster.find(tag="nightly") == [made.task_id]


@pytest.mark.parametrize("payload", [b"", b"small", b"large" * 1_000])
def test_kept_arguments_are_shown_beside_the_result_and_count_for_retention(cluster, payload):
    kept, plain = (cluster.submit(payload=payload, tags=["t"], terms=one) for one in (KEEP, {}))
    cluster.run(result=b"result")
    ask = cluster.machine.ask
    assert ask(commands.DescribeTask(kept, 10_000)).payload == payload
    assert ask(commands.DescribeTask(kept)).terms == {"tags": "t", "keep_args": "1"}
    assert ask(commands.DescribeTask(plain, 10_000)).payload is None
    assert ask(commands.QueryStatus(kept)).result == b"result"
    both = ask(commands.GetStats()).finished_size
    cluster.apply(commands.Configure({"retention_size_max": both - 1}), commands.Retain())
    assert cluster.find(tag="t") == [plain]
    assert 2 * ask(commands.GetStats()).finished_size + len(payload) == both


def test_hidden_arguments_are_not_kept(cluster):
    cluster.submit(payload=b"secret", terms=KEEP, headers={HIDE_ARGS_HEADER: "1"})
    cluster.run()
    assert not any(b"secret" in record for record in cluster.view.values.values())


@pytest.mark.parametrize("at", [0, 2, 4])
def test_a_task_is_deleted_from_its_bundle_with_all_that_it_had(cluster, at):
    ids = cluster.submit_all([cluster.new(payload=b"in %d" % n, terms=KEEP) for n in range(5)])
    tasks = cluster.claim(["q"])
    cluster.apply(*[commands.TaskResult(*one[:2], True, b"out " + one.payload) for one in tasks])
    assert keys.BUNDLE + ids[0][:6] in cluster.view.values
    assert cluster.delete(ids[at]) == 1
    assert not any(b"in %d" % at in record for record in cluster.view.values.values())
    assert cluster.machine.knows(ids.pop(at))
    results = [cluster.machine.ask(commands.QueryStatus(one)).result for one in ids]
    assert results == [b"out in %d" % n for n in range(5) if n != at]
    cluster.apply(commands.Configure({"retention_ms": 0}), commands.Retain(3))
    assert cluster.find() == ids[-1:]


def test_a_task_that_ended_at_the_first_level_can_be_deleted():
    cluster = Cluster(level=1)
    task_id = cluster.uuid7()
    cluster.apply(commands.SubmitTask(task_id, "q"), commands.CancelTask(task_id))
    cluster.wall += 60_000
    cluster.raise_level(3)
    assert cluster.delete(task_id) == 1
    check_whole(cluster.view)


@pytest.mark.parametrize(("family", "words"), [(keys.TAGGED, "tags"), (keys.PAYLOAD, "payloads")])
def test_the_account_misses_a_tag_or_kept_arguments(cluster, family, words):
    cluster.submit(payload=b"x", tags=["t"], terms=KEEP)
    cluster.run()
    account = Account()
    for key, record in sorted(cluster.view.values.items()):
        if not key.startswith(family):
            account.take(key, record)
    assert list(account.mistakes()) == [f"the {words} do not match its tasks"]
