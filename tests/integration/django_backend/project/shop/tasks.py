import asyncio
import functools
import logging
import os
import time
import uuid
from pathlib import Path

import django
from asgiref.sync import sync_to_async
from django.db import connection, transaction

import taskq

if django.VERSION < (6,):
    from django_tasks import signals, task
else:
    from django.tasks import signals, task


class OutOfStock(Exception):
    pass


@task
def echo(*args, **kwargs):
    return args, kwargs


@task
def leave_a_block_open():
    transaction.atomic().__enter__()


@task
def enqueue_another():
    return echo.enqueue().id


@task
def repeat(text, count):
    return text * count


@task
async def halve(number):
    return number / 2


@task
def order(article):
    raise OutOfStock(f"no {article}\nuntil Monday")


@task(max_retries=3, backoff=0.01)
def return_an_id():
    return uuid.uuid4()


@task(max_retries=3, backoff=0.01)
def return_too_much():
    return "x" * 4_000_000


@task(max_retries=3, backoff=0.01)
def decline_in_a_group():
    raise ExceptionGroup("payments", [taskq.NoRetry("the card has expired")])


@task
def read_the_environment():
    return os.environ.get("PREPARED_IN") == str(os.getpid())


def logged(function):
    @functools.wraps(function)
    def wrapper(*args):
        return function(*args)

    return wrapper


@task
@logged
async def count_later():
    await asyncio.sleep(0)
    return await sync_to_async(lambda: connection.cursor().execute("select 7").fetchone()[0])()


@task(queue_name="together")
async def read_slowly():
    cursor = await sync_to_async(lambda: connection.cursor().execute("values (1), (2)"))()
    await asyncio.to_thread(Path("reading").touch)
    while not await asyncio.to_thread(Path("other-has-ended").exists):  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    return await sync_to_async(cursor.fetchall)()


@task(keep_logs="WARNING")
def talk():
    taskq.current_task().write("plain")
    logging.getLogger("shop").warning("low on tea")


@task(keep_logs=True)
async def talk_async():
    await sync_to_async(talk.func)()


@task(soft_timeout=0.5, timeout=60)
def run_late():
    try:
        time.sleep(50)
    except taskq.SoftTimeout:
        return "saved"


@task(soft_timeout=0.5)
async def run_late_async():
    try:
        await asyncio.sleep(50)
    except taskq.SoftTimeout:
        return "saved"


@task
def crash():
    os._exit(7)


@task(at_most_once=True, max_retries=2, backoff=0.01)
def crash_at_most_once():
    os._exit(7)


@task(takes_context=True, max_retries=2, backoff=0.01, tags=["attempt"], keep_args=True)
def succeed_at(context, attempt):
    if context.attempt < attempt:
        raise KeyError(context.attempt)
    result = context.task_result
    return [result.id, result.status, len(result.errors)]


@task(queue_name="unserved", total_timeout=0.05)
def hurry():
    pass


@task(enqueue_on_commit=False)
def break_the_connection():
    connection.cursor().execute("select 1")
    connection.connection.close()


def write_down(task_result, **_):
    connection.cursor().execute("select 1")
    with Path(f"{task_result.id}.signals").open("a") as file:
        stored = task_result.task.get_result(task_result.id).status
        file.write(f"{task_result.status} " if stored == task_result.status else "untrue ")


signals.task_started.connect(write_down)
signals.task_finished.connect(write_down)
