"""The benchmark workflows for Celery, as a chain and a chord.

Environment variables select the broker and the result backend.
"""

from typing import Any

from celery import Celery, chain, chord
from loads import STEP_COUNT, TIMEOUT_SECS, serve  # type: ignore[import-not-found]

app = Celery("bench")
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)


def plus_one(number: int) -> int:
    return number + 1


def echo(number: int) -> int:
    return number


def sum_of(numbers: list[int]) -> int:
    return sum(numbers)


add_one, part, total = (app.task(one, name=one.__name__) for one in (plus_one, echo, sum_of))


def ten_steps() -> Any:
    return chain(add_one.s(0), *(add_one.s() for _ in range(STEP_COUNT - 1)))().get(TIMEOUT_SECS)


def fan_out(count: int) -> Any:
    return chord(part.s(number) for number in range(count))(total.s()).get(TIMEOUT_SECS)


if __name__ == "__main__":
    serve(ten_steps, fan_out)
