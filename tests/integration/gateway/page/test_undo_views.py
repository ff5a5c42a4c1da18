"""Declared undos in the web UI and in REST, with the real state machine in memory."""

from contextlib import suppress
from types import SimpleNamespace

import pytest

import taskq
from cluster.gateway.page.actions import ACTIONS
from cluster.gateway.page.search import SCANS
from cluster.gateway.rest.dead_letters import end_of_dead, next_dead
from cluster.gateway.rest.documents import write_reply
from taskq.messages.steps import ReadSteps
from taskq.testing import Broker
from tests.integration.gateway.page.test_workflow_views import asking, edges, shown
from tests.integration.workflows.shop import Shop
from tests.unit.gateway.page.rig import asker_of, view


@pytest.fixture
def shop():
    with Broker() as broker, taskq.App(broker.url) as app:
        made = Shop(app, broker)
        made.work = lambda: broker.run(app)
        yield made


def test_a_rollback_has_rows_and_only_its_undos_are_in_the_graph(shop):
    workflow = shown(shop, shop.place(answer=False))
    rows = {row["name"]: row["is_step"] for row in workflow["rows"]}
    assert rows == {"charge": True, "approved": True, "rollback": False, "undo do": False}
    assert list(edges(workflow)) == ["charge", "approved", "undo do"]


def test_every_view_separates_the_error_of_a_child_from_its_details(shop):
    @shop.app.task(name="mail", max_retries=0)
    def mail():
        raise ConnectionError("smtp down")

    @shop.app.workflow(name="welcome", max_retries=0)
    def welcome():
        taskq.undo(shop.do.spec("refund"))
        mail.submit().result()

    handle = welcome.submit()
    shop.play(handle)
    task = asking(shop, lambda client: view(client, "task", id=str(handle.id)))["task"]
    failures = asking(shop, lambda client: view(client, "failures"))["failures"]
    (group,) = [group for group in failures["groups"] if group["name"] == "welcome"]
    for fields, name in [(task, "reason"), (task["attempts"][-1], "line"), (group, "example")]:
        origin, location, undone = fields[f"{name}_details"]
        assert fields[name] == "ConnectionError: smtp down"
        assert origin == "in the child 'mail'"
        assert location.startswith("at test_undo_views.py, line ")
        assert undone == "undone: do"
    assert handle.status().reason.startswith("taskq.errors.TaskFailed: ConnectionError")


def test_rest_has_the_events_of_the_log(shop):
    handle = shop.place(answer=None)
    shop.work()
    steps = write_reply(shop.app.client.call(ReadSteps(handle.id.bytes)))["steps"]
    (entry,) = [step for step in steps if step["name"] == "(undos)/1"]
    assert entry["value"]["subject"] == "do"


def test_the_child_of_an_undone_order_is_retried_only_by_itself(shop):
    shop.play(shop.place("ship"))
    (child,) = shop.app.client.search(name="do", state="dead")
    assert retried_in_bulk_and_alone(shop, child) == (0, 1)


def test_a_child_whose_failure_was_handled_is_retried_only_by_itself(shop):
    @shop.app.workflow
    def post():
        with suppress(taskq.TaskFailed):
            shop.do.submit("publish").result()

    shop.broken = {"publish"}
    shop.play(post.submit())
    (child,) = shop.app.client.dead()
    assert retried_in_bulk_and_alone(shop, child) == (0, 1)


def retried_in_bulk_and_alone(shop, child):
    """Returns how many tasks each of the two retries has redriven."""

    async def retry(client):
        task = (await view(client, "task", id=str(child.id)))["task"]
        asked = {"action": "redrive", "task_ids": [task["id"]], "state": "dead"}
        asked["as_of"] = task["as_of"]
        in_bulk = await ACTIONS["tasks"](asker_of(client), asked)
        alone = await ACTIONS["tasks"](asker_of(client), asked | {"by_id": True})
        return in_bulk["done"], alone["done"]

    return asking(shop, retry)


def test_events_continue_after_a_workflow_has_died_with_undos(shop):
    def node(client):
        return SimpleNamespace(call=lambda _caller, question, **_: client.call(question))

    place = asking(shop, lambda client: end_of_dead(node(client)))
    for submit in (lambda: shop.place("code"), lambda: shop.do.submit("code")):
        shop.broker.advance(1)
        handle = submit()
        shop.play(handle)
        tasks, place = asking(shop, lambda client, after=place: next_dead(node(client), after))
        assert [task.task_id for task in tasks] == [handle.id.bytes]


def dead_mailing(shop):
    @shop.app.workflow(max_retries=0)
    def mailing():
        taskq.undo(shop.do.spec("tidy"), always=True)
        for name in ("mail", "report"):
            taskq.step(name, shop.call, name)

    shop.broken = {"report"}
    handle = mailing.submit()
    shop.play(handle)
    shop.broken = set()
    return handle


def test_a_dead_workflow_lists_its_redrives_and_can_keep_its_keys(shop):
    handle = dead_mailing(shop)
    task_view = asking(shop, lambda client: view(client, "task", id=str(handle.id)))
    choices = task_view["redrives"]["choices"]
    options = [(choice["step"], choice["keeps_keys"]) for choice in choices]
    assert options == [("report", False), ("mail", False), ("report", True)]
    assert choices[1]["consequences"] == "repeats finished work: mail. It keeps: nothing."

    asked = {"task_id": choices[2]["task_id"], "step": choices[2]["step"], "key": "click"}
    asked["as_of"] = task_view["task"]["as_of"]
    asking(shop, lambda client: ACTIONS["redrive_keeping_keys"](asker_of(client), asked))
    assert shop.play(handle) == "COMPLETED: mail tidy report tidy"
    assert len(shop.keys_of("report")) == 1
    assert asking(shop, lambda client: view(client, "task", id=str(handle.id)))["redrives"] is None


def test_the_dialog_of_a_step_gets_the_consequences_of_its_redrive(shop):
    asked = {"id": str(dead_mailing(shop).id), "step": "report"}
    answer = asking(shop, lambda client: SCANS["redrive"](asker_of(client), asked))
    assert answer["consequences"].startswith("repeats finished work: nothing. It keeps: mail.")
    assert "only if no undo has reversed" in answer["consequences"]
