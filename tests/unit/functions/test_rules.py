"""Which failures are tried again."""

import copy

import pytest

import taskq
from taskq import App, NoRetry, Retry, RunStopped
from taskq.functions.function import run
from taskq.functions.rules import Rules

NETWORK = Rules(retry_on=(OSError,), give_up_on=(FileNotFoundError,))


def group(*members: BaseException) -> BaseException:
    return BaseExceptionGroup("several", members)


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
        (Rules(), group(ValueError(), group(Retry(after=5), NoRetry())), False),
        (Rules(), group(Retry(after=5), ValueError()), True),
        (NETWORK, group(ConnectionError(), group(TimeoutError())), True),
        (NETWORK, group(ConnectionError(), FileNotFoundError()), False),
        (NETWORK, group(ConnectionError(), ValueError()), False),
        (NETWORK, group(ConnectionError(), RunStopped("the time limit is over")), True),
        (Rules(retry_on=(Exception,)), group(NoRetry()), False),
        (Rules(give_up_on=(Exception,)), group(Retry()), True),
        (Rules(retry_on=(ExceptionGroup,)), group(NoRetry()), True),
        (Rules(retry_on=(BaseExceptionGroup,)), group(ValueError()), True),
        (Rules(give_up_on=(ExceptionGroup,)), group(Retry(after=5)), False),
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


def test_a_group_of_retries_waits_for_the_longest_and_keeps_its_pause() -> None:
    def busy() -> None:
        raise group(Retry(after=5), Retry(after=30), taskq.Pause("api", 30))

    ended = run(busy, b"", {})
    assert ended.again_ms == 30_000
    assert ended.limit == "api"
    assert ended.error.startswith("ExceptionGroup: several")


def test_the_remainder_of_except_star_decides() -> None:
    def charge() -> None:
        try:
            raise group(KeyError(), ConnectionError())
        except* KeyError as errors:
            raise NoRetry("no such card") from errors

    assert not run(charge, b"", {}).retry


def test_the_rules_of_a_task() -> None:
    app = App()
    task = app.task(retry_on=[OSError], give_up_on=FileNotFoundError)(lambda: None)
    rules = app.worker_rules(task.name)
    assert rules == NETWORK._replace(types=rules.types, queue="default")
    with pytest.raises(TypeError, match="retry_on: must be exception classes, not 'OSError'"):
        app.task(retry_on="OSError")(print)  # type: ignore[call-overload]
    assert taskq.Retry.__module__ == "taskq"
