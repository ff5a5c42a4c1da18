"""The benchmark app for Celery. Environment variables select its broker and result backend."""

from caller import serve  # type: ignore[import-not-found]
from celery import Celery

app = Celery("shop")
app.conf.update(task_acks_late=True)


def echo(number: int) -> int:
    return number


task = app.task(echo, name="echo")

if __name__ == "__main__":
    serve(lambda number: task.delay(number).get)
