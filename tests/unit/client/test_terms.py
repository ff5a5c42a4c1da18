import pytest

from taskq import TaskSpec
from taskq.client.submitting.terms import with_upgrade_hint
from taskq.commands import SubmitTask
from taskq.errors import InvalidRequest
from taskq.fields import kinds_of
from taskq.messages.flow import NewTask
from taskq.messages.terms import read_terms


def test_a_term_that_the_cluster_lacks_names_the_upgrade():
    with pytest.raises(ValueError, match="tags") as caught:
        read_terms({"tags": "a"}, level=2)
    error = with_upgrade_hint(InvalidRequest("INVALID_REQUEST", str(caught.value)))
    assert "taskq cluster upgrade" in str(error)


def test_a_new_task_is_a_submit_with_terms():
    assert list(kinds_of(NewTask).items())[:-1] == list(kinds_of(SubmitTask).items())
    assert NewTask(None, "q")[:-1] == SubmitTask(None, "q")


def test_only_terms_need_the_new_command():
    assert type(TaskSpec(queue="q", limits=[]).command()) is SubmitTask
    spec = TaskSpec(queue="q", lane=0, limits="api", unique="k", debounce=0.5)
    assert spec.command().terms == {
        "lane": "0",
        "limits": "api",
        "unique": "k",
        "debounce_ms": "500",
    }


def test_an_invalid_term_is_named():
    for name, value in [
        ("unique", ""),
        ("unique", True),
        ("lane", "x" * 201),
        ("lane_concurrency", 0),
        ("lane_concurrency", 1),
        *[("lane_rate", one) for one in ("1/s", "", "often", 0, -1, True, (1, 2), "1/month")],
        ("limits", ["open ai"]),
        ("on_conflict", "ignore"),
        ("debounce", 5),
        ("unique_for", -1),
    ]:
        with pytest.raises((TypeError, ValueError), match=f"^{name}: "):
            TaskSpec(queue="q", **{name: value}).command()


@pytest.mark.parametrize("rate", ["10/s", "10 per second", " 10 / SEC", "10/1000ms", 10, 10.0])
def test_a_rate_has_one_spelling_on_the_wire(rate):
    assert TaskSpec(queue="q", lane="a", lane_rate=rate).command().terms["lane_rate"] == "10/s"


def test_a_rate_that_may_mean_months_is_refused():
    with pytest.raises(ValueError, match="minutes or months"):
        TaskSpec(queue="q", lane="a", lane_rate="10/M").command()


def test_a_debounce_of_zero_still_replaces_the_arguments():
    spec = TaskSpec(queue="q", unique="k", debounce=0)
    assert spec.command().terms == {"unique": "k", "debounce_ms": "1"}
