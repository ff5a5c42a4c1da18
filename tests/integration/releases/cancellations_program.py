"""Workflows that meet a cancellation, for the workers of several versions.

The variable FIXED says that the code is corrected. The queue "held" is paused at first.
"""

import asyncio
import os
from contextlib import nullcontext, suppress

import taskq

app = taskq.App(queue="shop")
IS_FIXED = "FIXED" in os.environ
HOUR = 3_600


def record(workflow, effect):
    with open("effects", "a") as file:
        file.write(f"{workflow} {effect}\n")


do = app.task(name="do")(record)


def workflow(function):
    return app.workflow(name=function.__name__, max_retries=0)(function)


def step(effect):
    taskq.step(effect, record, taskq.current_task().name, effect)


def spec(effect):
    return do.spec(taskq.current_task().name, effect)


def submit_held(effect):
    return do.options(queue="held", step=effect).submit(taskq.current_task().name, effect)


def fail():
    raise taskq.NoRetry("sold out")


@workflow
def refund_after_handler():
    step("charge")
    with suppress(taskq.CancelRequested):
        taskq.sleep("approval", HOUR)
    with taskq.shield() if IS_FIXED else nullcontext():
        step("notify")
        submit_held("refund").result()


@workflow
def fallback():
    step("charge")
    try:
        try:
            taskq.step("ship", fail)
        except taskq.StepFailed:
            submit_held("post").result()
        taskq.sleep("approval", HOUR)
    except taskq.CancelRequested:
        step("refund")
        raise


@workflow
def bug_in_shield():
    taskq.undo(spec("release"))
    with taskq.shield():
        step("charge")
        assert IS_FIXED
        taskq.undo(spec("refund"))
    taskq.sleep("approval", HOUR)


@workflow
def wait_in_shield():
    taskq.undo(spec("release"))
    with taskq.shield():
        submit_held("charge").result()
        taskq.undo(spec("refund"))
    taskq.sleep("approval", HOUR)


@workflow
def child_in_finally():
    try:
        try:
            step("lock")
        finally:
            submit_held("unlock").result()
        taskq.sleep("approval", HOUR)
    except taskq.CancelRequested:
        submit_held("refund").result()
        raise


@workflow
async def gathered():
    async def member(name):
        try:
            await taskq.sleep_async(name, HOUR)
        finally:
            await taskq.step_async(f"stop {name}", record, "gathered", "stop")
            if name == "last":
                child = await do.options(queue="held").submit_async("gathered", "report")
                await child.result()

    await asyncio.gather(member("first"), member("last"))
