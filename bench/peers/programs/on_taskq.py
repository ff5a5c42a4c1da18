"""The benchmark app for taskq, which resembles the example in the README."""

import time
from collections.abc import Callable

from caller import TASK_COUNT, collect, serve  # type: ignore[import-not-found]

import taskq

app = taskq.App(queue="shop")


@app.task(name="echo")
def echo(number: int) -> int:
    return number


def submit(number: int) -> Callable[..., object]:
    return echo.submit(number).result


def pipelined() -> dict[str, float]:
    """Like the loop, with one more line."""
    pipeline = getattr(app, "pipeline", None)
    if pipeline is None:  # an earlier commit
        return {}
    began = time.perf_counter()
    with pipeline():
        results = [submit(number) for number in range(TASK_COUNT)]
    submitted = time.perf_counter()
    collect(results)
    return {
        "pipeline_rate": TASK_COUNT / (time.perf_counter() - began),
        "pipeline_submit_ms": (submitted - began) * 1000 / TASK_COUNT,
    }


if __name__ == "__main__":
    serve(submit, pipeline=pipelined)
