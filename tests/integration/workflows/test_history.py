"""What a run takes from the pages of a read, and what a worker keeps of it."""

from taskq.messages.steps import Step, StepPage
from taskq.workflows.runs.records.history import Histories, History


def page(*steps: Step, last: int, generation: int = 0, origin: int = 1, size: int = 0) -> StepPage:
    return StepPage(
        list(steps), None, 0, 0, last, generation, 0, 0, 3, None, 0, size, False, 0, origin
    )


def test_results_after_the_first_page_are_left_for_the_next_read() -> None:
    history = History()
    child, signal = Step("c", "child", 2, 3, "ok", 0), Step("go/k", "signal", 4, 4, "ok", 0)
    history.add([page(Step("a", "step", 1, 1, "ok", 0), last=2), page(child, signal, last=4)])
    assert (history.last, history.steps["c"].number, history.signals.arrivals) == (2, 0, {})
    history.add([page(child, signal, last=4)])
    assert (history.steps["c"], history.signals.arrivals) == (child, {"go": [signal]})


def test_another_generation_or_origin_empties_it() -> None:
    for change in ({"generation": 1}, {"origin": 2}):
        history = History()
        history.add([page(Step("a", "step", 1, 1, "ok", 0), last=1)])
        history.add([page(Step("b", "step", 2, 2, "failed", 0, dropped=True), last=2, **change)])
        assert history.steps == {}


def test_the_cache_is_bounded_and_lends_a_history_to_one_run() -> None:
    cache = Histories()
    for key in range(100):
        history = History()
        history.add([page(last=1, size=Histories.SIZE_MAX // 10)])
        cache.keep(key, history)
    kept = [key for key in range(100) if cache.take(key).last]
    assert 9 <= len(kept) <= 13
    assert kept[-1] == 99
    assert not cache.take(99).last
