import os
from pathlib import Path

import django
from django.db import connection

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
async def halve(number):
    return number / 2


@task
def order(article):
    raise OutOfStock(f"no {article}\nuntil Monday")


@task
def return_a_set():
    return {1}


@task
def crash():
    os._exit(7)


@task(takes_context=True, max_retries=2, backoff=0.01)
def succeed_at(context, attempt):
    if context.attempt < attempt:
        raise KeyError(context.attempt)
    result = context.task_result
    return [result.id, result.status, len(result.errors)]


@task(enqueue_on_commit=False)
def break_the_connection():
    connection.cursor().execute("select 1")
    connection.connection.close()


def write_down(task_result, **_):
    connection.cursor().execute("select 1")
    with Path(f"{task_result.id}.signals").open("a") as file:
        file.write(f"{task_result.status} ")


signals.task_started.connect(write_down)
signals.task_finished.connect(write_down)
