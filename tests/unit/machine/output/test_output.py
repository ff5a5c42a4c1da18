"""What the machine does with output, progress and logs, rule by rule."""

import pytest

from taskq import Again, Gap, Progress, commands
from taskq.client.output import Follower
from taskq.limits import HEADER_COUNT_MAX, HIDE_ARGS_HEADER, KIB, MIB, SKIPPED_TOKEN_COUNT
from taskq.machine.account import Account
from taskq.machine.output import marks, ring
from taskq.machine.output.memory import PART
from taskq.machine.output.writing import RING_SIZE_MIN
from taskq.machine.records import keys
from taskq.machine.store.task import OPEN
from taskq.messages import sealed
from taskq.messages.output import Part, ReadLog, ReadOutput, Write, WriteOutput
from taskq.messages.steps import STEP_NAME_SIZE_MAX, RedriveFrom, Restart, StepResult
from tests.unit.machine.output.writers import Writers, make_rings_small
from tests.unit.machine.steps.runs import code


@pytest.fixture
def desk():
    return Writers()


@pytest.fixture
def small(monkeypatch):
    make_rings_small(monkeypatch)
    return Writers()


def again(desk, run):
    """The next run, after a release."""
    desk.do(commands.Nack(run.task_id, run.token))
    return desk.run()


def test_a_write_counts_once_in_order_and_only_under_a_valid_token(desk):
    run = desk.start()
    first, second, third = (desk.next_write(run, text) for text in "abc")
    answers = [code(desk.send_write(one)) for one in (first, third, second, first, second, third)]
    assert answers == [None, "WRONG_STATE", None, None, None, None]
    assert [(one, one.number, one.step) for one in desk.read(run.task_id)] == [
        ("a", 1, None),
        ("b", 2, None),
        ("c", 3, None),
    ]
    assert code(desk.send_write(Write(bytes(16), run.token, 4))) == "NOT_FOUND"
    desk.finish(run)
    assert code(desk.write(run, "d")) == "STALE_TOKEN"
    assert desk.read(run.task_id, 2) == ["c"]


def test_writes_that_weigh_too_much_are_refused(desk):
    run = desk.start()
    heavy = Write(run.task_id, run.token, 1, [Part("", [bytes(64 * KIB)] * 4)])
    assert code(desk.send_write(heavy)) == "INVALID_REQUEST"
    assert code(desk.do(WriteOutput([heavy] * 4))) == "INVALID_REQUEST"
    assert desk.output_keys() == []


def test_a_task_that_runs_again_says_so_once_even_if_it_writes_nothing(desk):
    run = desk.start()
    desk.write(run, "a")
    run = again(desk, again(desk, run))
    desk.finish(run)
    assert desk.read(run.task_id) == ["a", Again(None)]


def test_steps_without_a_result_begin_again_with_the_claim(desk):
    run = desk.start()
    for step in ("done", "loud", "silent"):
        desk.write(run, step, step=step)
    desk.put(run, "done")
    run = again(desk, again(desk, run))
    assert desk.read(run.task_id, 3) == [Again("loud"), Again("silent")]
    desk.write(run, "new", step="loud")
    desk.put(run, "loud", "silent")
    assert desk.read(again(desk, run).task_id, 5) == ["new"]


def test_steps_whose_results_were_dropped_say_so_when_they_write_or_end(desk):
    run = desk.start()
    for step in ("loud", "silent", "never"):
        desk.write(run, step, step=step)
    desk.put(run, "loud", "silent", "never")
    desk.bury(run)
    desk.do(RedriveFrom(run.task_id))
    run = desk.run()
    assert desk.read(run.task_id, 3) == []
    desk.write(run, "new", step="loud")
    desk.put(run, "loud", "silent")
    assert desk.read(run.task_id, 3) == [Again("loud"), "new", Again("silent")]


def restarted(desk, run, payload=b""):
    desk.do(Restart(run.task_id, run.token, payload))
    return desk.run()


def test_no_step_takes_back_what_was_written_before_a_restart(desk):
    run, longest = desk.start(), "x" * STEP_NAME_SIZE_MAX
    for step in ("loud", "silent", "unfinished", longest):
        desk.write(run, "old", step=step)
    desk.put(run, "loud", "silent")
    run = restarted(desk, run)
    desk.put(run, "silent")
    desk.write(run, "lost", step="loud", again=True)
    run = again(desk, run)
    for step in ("loud", "other", longest):
        desk.write(run, "new", step=step)
    desk.write(restarted(desk, run), "newest", step="loud")
    assert [(one, one.step) for one in desk.read(run.task_id, 4)] == [
        ("lost", "loud #2"),
        (Again("loud #2"), "loud #2"),
        ("new", "loud #2"),
        ("new", "other"),
        ("new", longest[:-3] + " #2"),
        ("newest", "loud #3"),
    ]


def test_readers_get_the_name_of_a_step_without_the_number_of_its_restart(desk):
    run = desk.start()
    for step in ("answer", "order #2", "part", "part #2"):
        desk.write(run, "old", step=step)
    run = restarted(desk, run)
    for step in ("answer", "order #2", "answer #9"):
        desk.write(run, "new", step=step)
    desk.write(run, "newer", step="answer", again=True)
    assert [(item.step, item.step_name) for item in desk.read(run.task_id)] == [
        ("answer", "answer"),
        ("order #2", "order #2"),
        ("part", "part"),
        ("part #2", "part #2"),
        ("answer #2", "answer"),
        ("order #2 #2", "order #2"),
        ("answer #9", "answer #9"),
        ("answer #2", "answer"),
        ("answer #2", "answer"),
    ]


def test_a_step_keeps_its_label_when_the_mark_of_its_name_is_forgotten(desk, monkeypatch):
    monkeypatch.setattr(marks, "COUNT_MAX", 1)
    desk.write(run := desk.start(), "old", step="a")
    run = restarted(desk, run)
    desk.write(run, "one", step="a")
    desk.write(run, "two", step="a")
    assert [one.step for one in desk.read(run.task_id)] == ["a", "a #2", "a #2"]


@pytest.mark.parametrize(("level", "kept"), [(3, 0), (4, 2)])
def test_a_wait_says_how_far_its_run_has_come(level, kept):
    desk = Writers(level=level)
    run = desk.start()
    desk.put(run, "a")
    for key, number in (("1", 2**64 - 1), ("2", 1)):
        passed = StepResult("(passed)", "(passed)", number.to_bytes(8, "big"))
        desk.suspend(run, results=[passed])
        desk.signal(run.task_id, key)
        run = desk.run()
        assert desk.load(run).passed == kept
    assert ("(passed)" in desk.steps(run.task_id)) == (level == 3)
    assert desk.load(restarted(desk, run)).passed == 0


def encrypted(size):
    return (sealed.MARK + b"1a2b3c4d").ljust(sealed.OVERHEAD + size, b".")


def write_encrypted(desk, run, size, count):
    pieces = [encrypted(size)] * count
    desk.send_write(desk.next_write(run, lines=pieces)._replace(parts=[Part("long" * 9, pieces)]))


def kept_counts(desk, run):
    pieces = [one for one in desk.read(run.task_id) if one != Gap()]
    return len(pieces), len(desk.lines(run.task_id))


def test_rings_do_not_count_what_encryption_adds(small):
    run = small.start()
    for _ in range(10):
        write_encrypted(small, run, 5, 4)
    assert kept_counts(small, run) == (150 // 5, 100 // 5)


def test_a_full_cluster_counts_what_encryption_adds(desk):
    desk.configure(output_size_max=1)
    run = desk.start()
    for count in (1, 1_000, 1_000):
        write_encrypted(desk, run, 1, count)
    assert all(0 < count <= RING_SIZE_MIN // sealed.OVERHEAD for count in kept_counts(desk, run))


def test_a_write_drops_a_bounded_number_of_encrypted_blocks(small, monkeypatch):
    monkeypatch.setattr(ring, "_TRIMMED_OVERHEAD_MAX", 10 * sealed.OVERHEAD)
    run = small.start()
    write_encrypted(small, run, 1, 100)
    write_encrypted(small, run, 100, 1)
    assert kept_counts(small, run)[1] == 91
    for _ in range(10):
        small.write(run)
    assert kept_counts(small, run)[1] == 1


def test_level_3_keeps_its_rules_of_restarts_and_sizes(monkeypatch):
    make_rings_small(monkeypatch)
    desk = Writers(level=3)
    desk.write(run := desk.start(), "old", step="a")
    desk.put(run, "a")
    run = restarted(desk, run, encrypted(1))
    desk.write(run, "new", step="a")
    assert (run.headers, desk.read(run.task_id)) == ({}, ["old", Again("a"), "new"])
    write_encrypted(desk, run, 5, 10)
    assert kept_counts(desk, run)[1] <= 100 // len(encrypted(5))


@pytest.mark.parametrize(
    ("headers", "clear_type"),
    [
        ({}, "application/json"),
        ({"content-type": 'application/msgpack; v="5"'}, "application/msgpack"),
        ({"content-type": sealed.content_type("00000000", "text/x; a=b")}, "text/x; a=b"),
        ({"content-type": "x" * KIB}, "x" * 255),
        ({str(one): "" for one in range(HEADER_COUNT_MAX)}, None),
    ],
)
def test_a_restart_puts_the_key_of_its_payload_into_the_header(desk, headers, clear_type):
    run = restarted(desk, desk.start(headers=headers), encrypted(1))
    added = {"content-type": sealed.content_type("1a2b3c4d", clear_type)} if clear_type else {}
    assert run.headers == {**headers, **added}


def test_a_claim_does_bounded_work_for_unfinished_steps(desk):
    run, steps = desk.start(), [str(one) for one in range(marks.UNFINISHED_COUNT_MAX + 1)]
    for step in steps:
        desk.write(run, "old", step=step)
    run = again(desk, run)
    assert desk.read(run.task_id, len(steps)) == [*map(Again, steps[:-1])]
    desk.put(run, *steps)
    assert desk.read(run.task_id, len(steps)) == [*map(Again, steps)]


def test_a_gap_does_not_hide_that_a_step_began_again(small):
    run = small.start()
    for step in "abcde":
        small.write(run, "old", step=step)
    small.put(run, "b", "d")
    run = again(small, run)
    small.write(run, *["0123456789"] * 30, step="f")
    assert small.read(run.task_id, 5)[:5] == [*map(Again, "ace"), Gap(), "0123456789"]
    assert small.read(run.task_id)[:2] == [Gap(), "0123456789"]


def test_the_oldest_steps_are_forgotten(desk, monkeypatch):
    monkeypatch.setattr(marks, "COUNT_MAX", 2)
    run = desk.start()
    for step in "abc":
        desk.write(run, "old", step=step)
    desk.put(again(desk, run), *"abc")
    assert desk.read(run.task_id, 3) == [Again("b"), Again("c")]


def test_lost_pieces_are_one_gap(desk):
    run = desk.start()
    desk.write(run, "a", "", "", "b")
    assert desk.read(run.task_id) == ["a", Gap(), "b"]


def test_a_cursor_of_an_earlier_task_or_beyond_the_end_is_refused(desk):
    desk.configure(dedup_window_ms=0)
    run = desk.start()
    desk.write(run, "old")
    (piece,) = desk.read(run.task_id)
    assert "beyond the end" in desk.machine.ask(ReadOutput(run.task_id, 2)).message
    desk.bury(run)
    desk.do(commands.DeleteDead([run.task_id]))
    request = Follower(run.task_id, piece).request(1)
    assert code(desk.machine.ask(request)) == "NOT_FOUND"
    desk.do(commands.SubmitTask(run.task_id, "q"))
    desk.write(desk.run(), "new", "newer")
    assert "earlier one with this id" in desk.machine.ask(request).message
    assert desk.machine.awaited(request) == []
    desk.settle()
    assert desk.read(run.task_id) == ["new", "newer"]


def test_a_cursor_from_before_a_restore_is_refused(desk):
    run = desk.start()
    desk.write(run, "a")
    (old,) = desk.read(run.task_id)
    desk.do(commands.SkipTokens(SKIPPED_TOKEN_COUNT))
    desk.write(run, "b")
    assert "predates a restore" in desk.machine.ask(Follower(run.task_id, old).request(0)).message
    first, last = desk.read(run.task_id)
    assert desk.read(run.task_id, first) == ["b"]
    assert run.task_id in desk.machine.awaited(Follower(run.task_id, last).request(1))


def test_progress_is_reset_when_the_work_begins_anew(desk):
    run = desk.start()
    follower = Follower(run.task_id, progress=True)
    desk.write(run, progress=0.5, progress_of=2)
    assert desk.take(follower) == [Progress(0.5, 2)]
    desk.bury(run)
    assert desk.progress(run.task_id) == (0.5, 2)
    desk.do(commands.RedriveDead([run.task_id]))
    run = desk.run()
    assert (desk.progress(run.task_id), desk.take(follower)) == ((None, None), [Progress(0)])
    desk.put(run, "a")
    desk.write(run, progress=1)
    run = again(desk, run)
    assert desk.progress(run.task_id) == (1, None)
    desk.do(Restart(run.task_id, run.token))
    assert desk.progress(run.task_id) == (None, None)
    run = desk.run()
    desk.write(run, progress=2)
    desk.bury(run)
    desk.do(RedriveFrom(run.task_id))
    assert desk.progress(run.task_id) == (None, None)


def test_logs_have_their_own_bound_and_are_read_by_attempt(small):
    run = small.start()
    small.write(run, "word", lines=[b"0123456789"] * 50)
    small.fail(run)
    small.wait(60_000)
    small.write(small.run(), lines=[b"second"])
    assert small.read(run.task_id) == ["word", Again(None)]
    assert small.lines(run.task_id, 2) == [(2, b"second")]
    dropped = small.machine.ask(ReadLog(run.task_id)).dropped
    assert small.lines(run.task_id, 1) == [(1, b"0123456789")] * (50 - dropped)
    assert 40 <= dropped < 50


def test_logs_are_hidden_where_the_arguments_are(desk):
    run = desk.start(headers={HIDE_ARGS_HEADER: "1"})
    desk.write(run, "word", lines=[b"secret"])
    page = desk.machine.ask(ReadLog(run.task_id))
    assert (page.lines, page.hidden, desk.read(run.task_id)) == ([], True, ["word"])


@pytest.mark.lengthy
def test_a_ring_keeps_a_mebibyte_of_small_pieces_in_few_records():
    desk = Writers(restart_every=10)
    run = desk.start()
    for _ in range(22):
        desk.write(run, *["0123456789"] * 5_000)
    gap, *pieces = desk.read(run.task_id)
    assert (gap, pieces[-1].number) == (Gap(), 110_000)
    assert MIB - 4 * KIB < 10 * len(pieces) <= MIB
    assert len(desk.output_keys()) < 500


def test_rings_stop_growing_at_the_bound_of_the_cluster(desk):
    desk.configure(output_size_max=100 * KIB)
    early, late = desk.start(), desk.start()
    for run in (early, late, early, late):
        desk.write(run, *["x" * KIB] * 100)
    assert [len(desk.read(run.task_id)[1:]) for run in (early, late)] == [100, RING_SIZE_MIN // KIB]
    desk.finish(early)
    assert desk.machine.state.output_counts.sizes[OPEN] < 20 * KIB


@pytest.mark.parametrize("is_dead", [False, True])
def test_output_counts_for_retention_and_goes_with_its_task(desk, is_dead):
    desk.fill(4)
    runs = desk.claim()
    for run in runs[1:3]:
        desk.write(run, *["x" * KIB] * 50, lines=[bytes(KIB)] * 10)
    desk.do(*[commands.TaskResult(*run[:2], not is_dead, None, "", False) for run in runs])
    assert any(key[:1] == keys.BUNDLE for key in desk.view.values) != is_dead
    desk.configure(retention_size_max=100 * KIB, dead_size_max=100 * KIB)
    desk.do(commands.Retain())
    assert [desk.state(run.task_id) is None for run in runs] == [True, True, False, False]
    assert len(desk.read(runs[2].task_id)) == 50
    assert desk.outcome("delete", runs[2].task_id) == (1, [])
    desk.do(commands.Advance(4))
    assert desk.output_keys()
    desk.settle()
    assert (desk.output_keys(), desk.machine.state.output_counts.sizes) == ([], [0, 0, 0])


def test_a_task_that_never_writes_has_no_records_of_output(desk):
    desk.finish(again(desk, desk.start()))
    assert not any(key[:1] in (keys.OUTPUT_COUNTS, PART) for key in desk.view.values)


def test_the_account_misses_no_record(small):
    runs = [small.start() for _ in range(2)]
    for run in runs:
        small.write(run, *["0123456789"] * 30, step="a", lines=[b"0123456789"] * 30)
    small.bury(runs[1])
    small.do(commands.DeleteDead([runs[1].task_id]))
    for missing in (*small.output_keys(), keys.OUTPUT_COUNTS):
        account = Account()
        for key, value in sorted(small.view.values.items()):
            if key != missing:
                account.take(key, value)
        assert list(account.mistakes()), missing
