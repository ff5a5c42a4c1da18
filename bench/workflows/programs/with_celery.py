"""A chain and a chord. The environment names the broker and the result backend."""

from typing import Any

from celery import Celery, chain, chord
from loads import STEP_COUNT, TIMEOUT_SECS, serve  # type: ignore[import-not-found]

app = Celery("bench")
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)

add_one = app.task(lambda number: number + 1, name="add_one")
part = app.task(lambda number: number, name="part")
total = app.task(lambda numbers: sum(numbers), name="total")  # noqa: PLW0108 - needs a function


def ten_steps() -> Any:
    return chain(add_one.s(0), *(add_one.s() for _ in range(STEP_COUNT - 1)))().get(TIMEOUT_SECS)


def fan_out(count: int) -> Any:
    return chord(part.s(number) for number in range(count))(total.s()).get(TIMEOUT_SECS)


if __name__ == "__main__":
    serve(ten_steps, fan_out)
