from datetime import UTC, datetime
from uuid import UUID

from taskq.client.views import added_up, wait_reason
from taskq.results import Cause, FailureGroup

ONE, TWO = bytes(15) + b"1", bytes(15) + b"2"


def test_the_groups_of_several_pages_are_added_up():
    pages = [
        FailureGroup("f", "ValueError", "#", 2, 1, 5_000, 9_000, ONE),
        FailureGroup("f", "KeyError", "#", 4, 0, 1_000, 1_000, ONE),
        FailureGroup("f", "ValueError", "#", 3, 0, 1_000, 7_000, TWO),
    ]
    first, second = added_up(pages)
    assert (first.error, first.dead, first.retrying, first.count) == ("ValueError", 5, 1, 6)
    assert first.first_at == datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)
    assert first.last_at == datetime(1970, 1, 1, 0, 0, 9, tzinfo=UTC)
    assert first.task_id == UUID(bytes=ONE)
    assert (second.error, second.count) == ("KeyError", 4)


def test_a_reason_has_all_that_its_cause_says():
    assert wait_reason(Cause(""), 1) is None
    cause = Cause("running", "q", 1_000, 2_000, 3, 4, True, 5, 6, True, "ab", "w", 7, "no")
    reason = wait_reason(cause, 3_000)
    assert reason is not None
    assert reason.text == "It has been running for 2 s on worker w."
    assert (reason.since, reason.until) == tuple(
        datetime(1970, 1, 1, 0, 0, secs, tzinfo=UTC) for secs in (1, 2)
    )
    for name, value in cause._asdict().items():
        if not name.endswith("_wall_ms"):
            assert getattr(reason, name) == (tuple(value) if type(value) is list else value), name
