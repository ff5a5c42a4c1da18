"""Work that 0.6.0 has stored keeps its conversions, and 0.6.0 reads the present values."""

from decimal import Decimal

import pytest

import taskq
from taskq.commands import UpgradeCluster
from tests.integration.releases.conftest import output_of
from tests.integration.releases.test_workflows import PRESENT, site  # noqa: F401
from tests.waiting import until

pytestmark = pytest.mark.slow

RELEASE = "0.6.0"
PROGRAM = """
import enum
from datetime import datetime
from decimal import Decimal
from zoneinfo import ZoneInfo
import taskq

app = taskq.App(queue="shop")
go = taskq.Signal("go")
PRICE = Decimal("9.90")
MONDAY = datetime(2030, 3, 25, 9, tzinfo=ZoneInfo("Europe/Berlin"))

class Plan(enum.Enum):
    FREE = "free"

@app.task(name="show")
def show(value, at: datetime | None = None):
    return f"{value!r} {at and at.tzinfo}"

@app.task(name="show_packed", codec="msgpack")
def show_packed(value, at: datetime | None = None):
    return show(value, at)

@app.task(name="give")
def give(name):
    return {"price": PRICE, "plan": Plan.FREE}[name]

@app.task(name="give_packed", codec="msgpack")
def give_packed(name):
    return give(name)

def quote() -> dict:
    return {"price": PRICE}

def values():
    gathered = taskq.gather("all", [show.spec(Plan.FREE), show.spec(PRICE, MONDAY)])
    results = [give.submit(name).result() for name in ("price", "plan")]
    return [*gathered, *results, taskq.step("quote", quote)]

@app.workflow(name="order", max_retries=0)
def order():
    before = values()
    return repr([before, go.wait(), values()])

@app.workflow(name="async_order", max_retries=0)
async def async_order():
    signalled = await go.wait_async()
    return repr([signalled, await (await show.submit_async(Plan.FREE))])

@app.workflow(name="new_order", max_retries=0)
def new_order(price):
    taskq.sleep("pause", 0.01)
    return repr(price)

@app.workflow(name="two_parts", max_retries=0)
def two_parts(price):
    def record(part):
        with open("effects", "a") as effects:
            print(part, repr(price), file=effects)
    taskq.step("first", record, "first")
    go.wait()
    taskq.step("second", record, "second")
    return repr(price)
"""
STORE_WORK = """
import json, sqlite3, time
from flows import *
from taskq import outbox

handles = {"order": order.submit(), "async_order": async_order.submit()}
def is_waiting():
    is_idle = not any(app.client.stats().states[state] for state in ("ready", "leased"))
    return is_idle and all(handle.status().suspended for handle in handles.values())

def has_quoted():
    return any(step.name == "quote" for step in app.client.steps.read(handles["order"].id).steps)

while not (has_quoted() and is_waiting()):
    time.sleep(0.05)
handles["waiting"] = show.options(delay=3600).submit(Plan.FREE, MONDAY)
app.client.schedules.put("yearly", show.s(PRICE, MONDAY), cron="0 0 1 1 *")
with sqlite3.connect("shop.db") as database:
    outbox.create_table(database)
    handles["row"] = outbox.add(database, show.spec(Plan.FREE, MONDAY))
print(json.dumps({name: str(getattr(handle, "id", handle)) for name, handle in handles.items()}))
"""
SIGNAL = """
from flows import *
go.send(app.handle({!r}), PRICE)
"""
SUBMIT_NEW_ORDER = """
from flows import *
print(new_order.submit(PRICE).result(30))
"""
SUBMIT_TWO_PARTS = """
from decimal import Decimal
from flows import *
print(two_parts.submit({!r}).id)
"""
CALLS = """
from flows import *
for task in (show, show_packed):
    print(task.submit(PRICE, MONDAY).result(30))
for task in (give, give_packed):
    print([task.submit(name).result(30) for name in ("price", "plan")])
"""
OLD_VALUES = ["'free' None", "'9.90' UTC+01:00", "9.90", "free", {"price": "9.90"}]


def test_stored_work_of_the_release_keeps_the_old_conversions(site):  # noqa: F811
    (site.folder / "flows.py").write_text(PROGRAM)
    url = site.app.worker_url()
    handles = site.begin(RELEASE, STORE_WORK)
    site.work(PRESENT)
    assert output_of(SUBMIT_NEW_ORDER, {}, url, site.folder) == "'9.90'\n"

    site.client.call(UpgradeCluster(0))
    assert output_of(SUBMIT_NEW_ORDER, {}, url, site.folder) == "Decimal('9.90')\n"
    for name in ("order", "async_order"):
        output_of(SIGNAL.format(str(handles[name].id)), {}, url, site.folder)
    assert handles["order"].result(30) == repr([OLD_VALUES, "9.90", OLD_VALUES])
    assert handles["async_order"].result(30) == repr(["9.90", "'free' None"])

    site.client.actions.run_now([handles["waiting"].id])
    assert handles["waiting"].result(30) == "'free' UTC+01:00"
    assert taskq.outbox.Relay(f"sqlite:///{site.folder}/shop.db", url).drain() == 1
    assert handles["row"].result(30) == "'free' UTC+01:00"
    scheduled = site.client.schedules["yearly"].trigger()
    assert site.app.handle(scheduled.id).result(30) == "'9.90' UTC+01:00"


@pytest.mark.parametrize(("client", "worker"), [(PRESENT, RELEASE), (RELEASE, PRESENT)])
def test_the_release_ignores_notes_and_marks(site, variables_of, client, worker):  # noqa: F811
    (site.folder / "flows.py").write_text(PROGRAM)
    site.begin(RELEASE, "from flows import *; show.submit(1).result(30); print({})")
    site.work(worker)
    variables = {} if client == PRESENT else variables_of(client)
    printed = output_of(CALLS, variables, site.app.worker_url(), site.folder)
    assert printed.splitlines() == ["'9.90' UTC+01:00"] * 2 + ["['9.90', 'free']"] * 2


def begin_two_parts(site, version, price):  # noqa: F811
    """Runs the first part of a workflow at the newest level, on a worker that then stops."""
    (site.folder / "flows.py").write_text(PROGRAM)
    site.begin(RELEASE, "from flows import *; show.submit(1).result(30); print({})")
    site.client.call(UpgradeCluster(0))
    worker = site.work(version)
    printed = output_of(SUBMIT_TWO_PARTS.format(price), {}, site.app.worker_url(), site.folder)
    handle = site.app.handle(printed.strip())
    until(lambda: handle.status().suspended)
    worker.terminate()
    assert worker.wait(30) == 0
    taskq.Signal("go").send(handle, None)
    return handle


def test_a_workflow_that_has_seen_text_on_the_release_keeps_seeing_it(site):  # noqa: F811
    handle = begin_two_parts(site, RELEASE, Decimal("9.90"))
    site.work(PRESENT)
    assert handle.result(30) == "'9.90'"
    assert site.effects() == {"first": [["'9.90'"]], "second": [["'9.90'"]]}


def test_the_release_gives_back_a_workflow_that_has_seen_a_decimal(site):  # noqa: F811
    handle = begin_two_parts(site, PRESENT, Decimal("9.90"))
    claims = site.client.stats().totals["claimed"]
    site.work(RELEASE)
    until(lambda: site.client.stats().totals["claimed"] > claims)
    site.work(PRESENT)
    assert handle.result(30) == "Decimal('9.90')"
    assert site.effects() == {"first": [["Decimal('9.90')"]], "second": [["Decimal('9.90')"]]}


def test_the_release_continues_a_workflow_that_has_seen_no_notes(site):  # noqa: F811
    handle = begin_two_parts(site, PRESENT, 10)
    site.work(RELEASE)
    assert handle.result(30) == "10"
