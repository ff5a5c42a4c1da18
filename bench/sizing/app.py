"""The app that is measured. Its functions do no work, so all costs are those of taskq."""

import os

import taskq

STEP_COUNT = 10

app = taskq.App(queue="sizing")


def text_of(size: int) -> str:
    return os.urandom(size // 2).hex()


@app.task(name="echo")
def echo(text: str) -> str:
    return text


@app.workflow(name="steps")
def steps(size: int) -> None:
    for index in range(STEP_COUNT):
        taskq.step(f"step {index}", text_of, size)


@app.workflow(name="sleeper")
def sleeper(_text: str) -> None:
    taskq.sleep("pause", 30 * 86_400)
