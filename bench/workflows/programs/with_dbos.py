"""The benchmark workflows for DBOS. The program's argument is the URL of PostgreSQL.

Steps run in the caller's process, as DBOS intends.
"""

# mypy: ignore-errors
# DBOS is installed only where this program runs.

import sys

from dbos import DBOS
from loads import STEP_COUNT, serve

# By default DBOS looks for queued work and for results once a second.
POLL_SECS = 0.05


@DBOS.step()
def add_one(number: int) -> int:
    return number + 1


@DBOS.workflow()
def ten_steps() -> int:
    number = 0
    for _ in range(STEP_COUNT):
        number = add_one(number)
    return number


@DBOS.workflow()
def part(number: int) -> int:
    return number


@DBOS.step()
def total(numbers: list[int]) -> int:
    return sum(numbers)


@DBOS.workflow()
def fan_out(count: int) -> int:
    handles = [DBOS.enqueue_workflow("parts", part, number) for number in range(count)]
    return total([handle.get_result(polling_interval_sec=POLL_SECS) for handle in handles])


if __name__ == "__main__":
    settings = {"system_database_url": sys.argv[1], "enable_otlp": False, "log_level": "ERROR"}
    DBOS(config={"name": "bench", **settings})
    DBOS.launch()
    DBOS.register_queue("parts", polling_interval_sec=POLL_SECS)
    serve(lambda: DBOS.start_workflow(ten_steps).get_result(), fan_out)
