import pytest

from taskq.limits import HEADER_COUNT_MAX, HEADER_SIZE_MAX
from taskq.telemetry.trace_context import is_traceparent, with_context
from tests.unit.telemetry.made import FOREIGN


@pytest.mark.parametrize(
    "text",
    [
        "",
        "00-abc",
        FOREIGN.upper(),
        FOREIGN + "\n",
        "ff" + FOREIGN[2:],
        f"00-{'0' * 32}-{'cd' * 8}-01",
        f"00-{'ab' * 16}-{'0' * 16}-01",
        "01" + FOREIGN[2:] + "-" + "x" * HEADER_SIZE_MAX,
    ],
)
def test_an_invalid_context_is_left_out(text: str) -> None:
    assert not is_traceparent(text)
    assert with_context({"a": "b"}, {"traceparent": text}) == {"a": "b"}


def test_a_context_is_added_once() -> None:
    context = {"traceparent": FOREIGN, "tracestate": "a=1"}
    headers = with_context({"tenant": "a"}, context)
    assert headers == {"tenant": "a", **context}
    assert with_context({"traceparent": "the task's own"}, context) == {
        "traceparent": "the task's own"
    }


def test_a_state_that_does_not_fit_is_left_out() -> None:
    context = {"traceparent": FOREIGN, "tracestate": "a=" + "1" * HEADER_SIZE_MAX}
    assert with_context({}, context) == {"traceparent": FOREIGN}
    nearly_full = {str(number): "" for number in range(HEADER_COUNT_MAX - 1)}
    context["tracestate"] = "a=1"
    assert with_context(nearly_full, context) == {**nearly_full, "traceparent": FOREIGN}
