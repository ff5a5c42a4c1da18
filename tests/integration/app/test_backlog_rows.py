"""The tasks of ordinary programs get rows under a backlog, and keep them when they complete."""

import subprocess
import sys
from contextlib import nullcontext

import pytest

import taskq
from taskq.machine.store.pages.rows import CLUSTER_READY_MIN
from taskq.machine.store.task_index import EVERYTHING
from taskq.testing import Broker
from tests.integration.contrib_celery.programs import make_app
from tests.recorded import PROVIDER, recording

pytestmark = pytest.mark.lengthy

QUEUE = "default"
TASK_COUNT = 5
DJANGO_PROGRAM = """
import sys, django
from django.conf import settings

backend = {"BACKEND": "taskq.contrib.django.Backend", "OPTIONS": {"url": sys.argv[1]}}
settings.configure(TASKS={"default": backend})
django.setup()
if django.VERSION < (6,):
    from django_tasks import task
else:
    from django.tasks import task

@task
def send_mail(address):
    pass

for number in range(int(sys.argv[2])):
    send_mail.enqueue(f"user{number}@example.com")
"""


@pytest.fixture
def broker():
    """A broker whose queue has a backlog of tasks that have expired when a worker starts."""
    with Broker(settings={"queue_depth_threshold": 100_000}) as broker:
        broker.client().submit_many([{"queue": QUEUE, "ttl": 60}] * CLUSTER_READY_MIN)
        yield broker


def rows_of(broker):
    """Returns the tasks that are stored in pages."""
    store = broker._engine.machine.state.tasks
    tasks = map(store.load, store.find(EVERYTHING, b"", 1_000))
    return [task for task in tasks if task.row]


@pytest.mark.parametrize("is_traced", [False, True])
@pytest.mark.parametrize("options", [{}, {"max_retries": 5, "timeout": 30, "priority": 200}])
def test_a_function_of_an_app_gets_rows(broker, options, is_traced):
    app = taskq.App(broker.url, queue=QUEUE)

    @app.task(**options)
    def double(number: int) -> int:
        return 2 * number

    with recording() if is_traced else nullcontext():
        with PROVIDER.get_tracer("test").start_as_current_span("request"):
            handles = [double.submit(number) for number in range(TASK_COUNT)]
        have_traces = ["traceparent" in task.headers for task in rows_of(broker)]
        assert have_traces == [is_traced] * TASK_COUNT
        broker.advance(61)
        broker.run(app)
    assert [handle.result() for handle in handles] == [0, 2, 4, 6, 8]
    assert [task.state for task in rows_of(broker)] == [taskq.TaskState.COMPLETED] * TASK_COUNT


def test_a_task_of_celery_gets_a_row(broker):
    with make_app(broker.url) as app:
        for number in range(TASK_COUNT):
            app.send_task("send_mail", [number], queue=QUEUE)
    assert len(rows_of(broker)) == TASK_COUNT


def test_a_task_of_django_gets_a_row(broker):
    subprocess.run([sys.executable, "-c", DJANGO_PROGRAM, broker.url, str(TASK_COUNT)], check=True)
    assert len(rows_of(broker)) == TASK_COUNT
