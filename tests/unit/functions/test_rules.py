"""Which failures are tried again."""

import copy

import pytest

import taskq
from taskq import App, NoRetry, Retry, RunStopped
from taskq.functions.function import run
from taskq.functions.rules import Rules

NETWORK = Rules(retry_on=(OSError,), give_up_on=(FileNotFoundError,))


@pytest.mark.parametrize(
    ("rules", "error", "retried"),
    [
        (Rules(), ValueError(), True),
        (Rules(), NoRetry(), False),
        (Rules(give_up_on=(ValueError,)), UnicodeError(), False),
        (NETWORK, ConnectionError(), True),
        (NETWORK, FileNotFoundError(), False),
        (NETWORK, ValueError(), False),
        (NETWORK, Retry(), True),
        (NETWORK, RunStopped("the time limit is over"), True),
        (Rules(retry_on=()), ValueError(), False),
    ],
)
def test_rules(rules: Rules, error: BaseException, retried: bool) -> None:
    def fail() -> None:
        raise error

    ended = run(fail, b"", {}, None, rules)
    assert (ended.ok, ended.retry, ended.again_ms) == (False, retried, None)


def test_a_retry_after_a_time_counts_as_nothing() -> None:
    def busy() -> None:
        raise Retry("too many requests", after=30)

    ended = run(busy, b"", {})
    assert ended.again_ms == 30_000
    assert ended.error.startswith("taskq.Retry: too many requests\n")
    assert copy.copy(Retry("x", after=2)).after_ms == 2_000
    assert Retry(after="30").after_ms == copy.copy(taskq.Pause("api", "30")).after_ms == 30_000
    assert Retry(after="Sun, 06 Nov 1994 08:49:37 GMT").after_ms == 0
    with pytest.raises(ValueError, match="after"):
        Retry(after=-1)


def test_the_rules_of_a_task() -> None:
    app = App()
    task = app.task(retry_on=[OSError], give_up_on=FileNotFoundError)(lambda: None)
    rules = app.worker_rules(task.name)
    assert rules == NETWORK._replace(types=rules.types, queue="default")
    with pytest.raises(TypeError, match="retry_on: must be exception classes, not 'OSError'"):
        app.task(retry_on="OSError")(print)  # type: ignore[call-overload]
    assert taskq.Retry.__module__ == "taskq"
