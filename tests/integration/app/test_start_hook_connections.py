"""A real worker keeps the Django connection of a start hook, or warns that it cannot."""

import pytest

from tests.waiting import until

pytestmark = pytest.mark.slow

PROGRAM = """
import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})
django.setup()
app = taskq.App(queue=os.environ["Q"])

def make_read_only():
    connection.cursor().execute("PRAGMA query_only = ON")

def is_read_only():
    return connection.cursor().execute("PRAGMA query_only").fetchone() == (1,)

async def make_read_only_async():
    await sync_to_async(make_read_only)()

async def is_read_only_async():
    return await sync_to_async(is_read_only)()

is_async = os.environ["KIND"] == "async"
app.on_process_start(make_read_only_async if is_async else make_read_only)
app.task(name="is_read_only")(is_read_only_async if is_async else is_read_only)
"""


@pytest.mark.parametrize(
    ("kind", "options"),
    [("plain", []), ("plain", ["--preload"]), ("async", []), ("async", ["--executor=process"])],
)
def test_every_run_has_the_session_of_the_hook(lab, kind, options):
    lab.write(reports=PROGRAM)
    lab.work("reports:app", "--concurrency=1", *options, KIND=kind)
    answers = [lab.result("is_read_only") for _ in range(3)]
    assert answers == [True, True, True]
    assert "connection_created" not in lab.log()


def test_a_worker_with_threads_warns_that_it_closes_the_connection(lab):
    lab.write(reports=PROGRAM)
    lab.work("reports:app", "--executor=thread", KIND="plain")
    assert not lab.result("is_read_only")
    until(lambda: "connection_created" in lab.log(), "the worker warns", seen=lab.log)
