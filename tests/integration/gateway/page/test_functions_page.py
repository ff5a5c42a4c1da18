"""Published functions in the browser: their types, a signal that is checked, and a second run."""

from datetime import date
from decimal import Decimal
from types import SimpleNamespace
from uuid import UUID, uuid4

import pytest

import taskq
from tests.integration.gateway.page.looking import NARROW, confirm, looking
from tests.integration.gateway.page.orders import at_rest, working
from tests.integration.gateway.rest_node import rest_node
from tests.unit.catalogue.apps import Address, Line, approved, shop
from tests.waiting import until

pytestmark = pytest.mark.slow

rejected = taskq.Signal("rejected", str)


@pytest.fixture(scope="module")
def site(browser, tmp_path_factory):
    with rest_node(tmp_path_factory.mktemp("site")) as (node, rest), shop(node.url) as app:

        @app.workflow(name="review", unique=lambda number: number, unique_for=600, keep_args=True)
        def review(number: int) -> str:
            for _, value in taskq.each(approved, rejected):
                return f"{number} {value}"
            return ""

        @app.task(name="route", lane=lambda to: to[0], tags=lambda to: f"to:{to}", keep_args=True)
        def route(to: str) -> None:
            pass

        @app.task(name="triple", keep_args=True)
        def triple(price):
            return price * 3

        @app.task(name="forget")
        def forget() -> None:
            pass

        with working(app):
            until(lambda: rest.get("/v1/functions").json()["functions"])
            yield SimpleNamespace(app=app, url=f"{rest.base_url}/", rest=rest)


def test_a_function_is_shown_under_its_name(browser, site):
    with looking(browser, f"{site.url}#/names", viewport=NARROW) as page:
        page.get_by_text("Sends a parcel.").click()
        page.get_by_text("to: {city: string, floor?: integer}").wait_for()
        page.get_by_text("max_retries: 5").wait_for()
        assert page.evaluate("document.documentElement.scrollWidth") <= NARROW["width"]
        assert "secret-default" not in page.content()


def test_a_task_runs_again_with_edited_arguments(browser, site):
    send = site.app.by_name("send").options(
        headers={"tenant": "north"}, priority=7, lane_concurrency=1, until_end=True
    )
    old = send.submit(UUID(int=7), date(2027, 1, 31), Address(city="Ulm"), [Line("tea")])
    hidden = site.app.submit("charge", 1, "4242")
    assert (old.result(timeout=20), hidden.result(timeout=20)) == (1, "receipt-1")
    view = site.rest.get(f"/page/view/task?id={hidden.id}", headers={"Taskq-Page": "1"})
    assert view.json()["again"] is None
    with looking(browser, f"{site.url}#/tasks/{old.id}") as page:
        page.get_by_role("button", name="Edit and run again").click()
        field = page.get_by_label("Arguments, as JSON")
        text = field.input_value()
        field.fill(text.replace("01-31", "02-31"))
        page.get_by_role("button", name="Run again", exact=True).click()
        page.get_by_text("day: must be a valid date").wait_for()
        field.fill(text.replace("01-31", "02-01"))
        confirm(page, "Run again")
        page.get_by_text("day:2027-02-01").wait_for()
        new = site.app.handle(page.url.rpartition("/")[2])
    assert (new.result(timeout=20), new.status().headers) == (1, {"tenant": "north"})
    terms = site.rest.get(f"/v1/tasks/{new.id}/details").json()["terms"]
    assert (new.status().priority, terms["lane_concurrency"], terms["until_end"]) == (7, 1, True)


def test_an_edited_decimal_without_an_annotation_stays_a_decimal(browser, site):
    old = site.app.tasks["triple"].submit(Decimal("9.90"))
    old.result(timeout=20)
    view = site.rest.get(f"/page/view/task?id={old.id}", headers={"Taskq-Page": "1"})
    assert view.json()["task"]["result"] == '"29.70"'
    with looking(browser, f"{site.url}#/tasks/{old.id}") as page:
        page.get_by_role("button", name="Edit and run again").click()
        field = page.get_by_label("Arguments, as JSON")
        field.fill(field.input_value().replace("9.90", "1.10"))
        confirm(page, "Run again")
        page.get_by_text("3.30").wait_for()
        new = site.app.handle(page.url.rpartition("/")[2])
    assert new.result(timeout=20) == Decimal("3.30")


def test_all_that_may_depend_on_the_arguments_gets_a_field(site):
    old = site.app.by_name("route").options(unique="parcel-1").submit("Ulm")
    old.result(timeout=20)
    view = site.rest.get(f"/page/view/task?id={old.id}", headers={"Taskq-Page": "1"}).json()
    del view["again"]["kwargs"]
    assert view["again"] == {"unique": "parcel-1", "lane": "U", "tags": "to:Ulm"}


def run_again(site, handle, **edited):
    """Submits the form of an ended task, and returns the new task's terms."""
    headers = {"Taskq-Page": "1"}
    form = site.rest.get(f"/page/view/task?id={handle.id}", headers=headers).json()["again"]
    params = form | edited | {"task": str(handle.id), "key": str(uuid4())}
    reply = site.rest.post("/page/act/run_again", json=params, headers=headers)
    assert reply.status_code == 200, reply.text
    return site.app.handle(reply.json()["id"]).status().terms


def test_a_second_run_inherits_all_options_but_those_for_duplicates(site):
    options = {"unique": "k", "on_conflict": "replace", "lane_rate": "9/s", "keep_args": True}
    old = site.app.by_name("forget").options(**options, lane="north").submit()
    old.result(timeout=20)
    terms = run_again(site, old)
    assert terms == {"unique": "k", "lane": "north", "lane_rate": "9/s", "keep_args": "1"}


def test_a_second_run_without_its_lane_drops_the_options_of_that_lane(site):
    old = site.app.by_name("route").options(lane_concurrency=2).submit("Bonn")
    old.result(timeout=20)
    assert run_again(site, old)["lane_concurrency"] == "2"
    assert "lane_concurrency" not in run_again(site, old, lane="")


def test_signals_are_offered_and_checked_and_a_computed_key_can_be_edited(browser, site):
    handle = site.app.submit("review", 2**60 + 1)
    with looking(browser, f"{site.url}#/tasks/{at_rest(handle, 'signal')}") as page:
        page.get_by_role("button", name="Send signal").click()
        page.get_by_text("Its type: {item: string").wait_for()
        page.get_by_role("button", name="rejected").click()
        page.get_by_text("Its type: string").wait_for()
        page.get_by_label("Value, as JSON").fill("true")
        page.keyboard.press("Enter")
        page.get_by_text("must be a string").wait_for()
        page.get_by_label("Value, as JSON").fill('"late"')
        confirm(page, "Send")
        assert handle.result(timeout=20) == f"{2**60 + 1} late"
        page.get_by_role("button", name="Edit and run again").click()
        page.get_by_role("button", name="Run again", exact=True).click()
        page.get_by_text("still has the unique key").wait_for()
        field = page.get_by_label("Arguments, as JSON")
        field.fill((text := field.input_value()).replace(str(2**60 + 1), "2"))
        page.get_by_role("button", name="Run again", exact=True).click()
        page.get_by_text("belong to the old arguments: unique").wait_for()
        field.fill(text)
        page.get_by_label("Unique").fill("another")
        confirm(page, "Run again")
        page.get_by_text(f"number={2**60 + 1}").wait_for()
