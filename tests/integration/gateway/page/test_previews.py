"""A preview of an action says what the action then does, with the real state machine in memory."""

from contextlib import suppress
from types import SimpleNamespace

import pytest

import taskq
from cluster.gateway.page import previews, search
from taskq.errors import ErrorCode
from taskq.messages.actions import ActOnTasks, Intent, PreviewActions
from taskq.messages.steps import RedriveFrom, RedriveKeepingKeys
from taskq.testing import Broker
from tests.integration.gateway.page.test_workflow_views import asking
from tests.integration.workflows.shop import Shop
from tests.unit.gateway.page.rig import asker_of, view


@pytest.fixture
def shop():
    with Broker() as broker, taskq.App(broker.url) as app:
        yield Shop(app, broker)


def dead_child(shop):
    return next(iter(shop.app.client.search(name="do", state="dead")))


def waiting_task(shop):
    return shop.do.options(delay=60).submit("later")


def first_in_line(shop):
    return shop.do.options(lane="ann", lane_concurrency=1).submit("now")


def task_whose_key_is_taken(shop):
    shop.broken = {"sync"}
    dead = shop.do.options(unique="account").submit("sync")
    shop.play(dead)
    shop.do.options(unique="account").submit("sync")
    return dead


def cancelled_task(shop):
    handle = waiting_task(shop)
    handle.cancel()
    return handle


def undone_order(shop):
    handle = shop.place("ship")
    shop.play(handle)
    return handle


def child_of_undone_order(shop):
    undone_order(shop)
    return dead_child(shop)


def order_with_pending_undos(shop):
    handle = shop.place("code")
    shop.play(handle)
    return handle


def order_dead_in_its_commit(shop):
    handle = shop.place("code in the commit")
    shop.play(handle)
    return handle


def suspended_order(shop):
    handle = shop.place(answer=None)
    shop.broker.run(shop.app)
    return handle


def handled_child(shop):
    @shop.app.workflow
    def post():
        with suppress(taskq.TaskFailed):
            shop.do.submit("publish").result()

    shop.broken = {"publish"}
    shop.play(post.submit())
    return dead_child(shop)


def dead_grandparent(shop):
    @shop.app.workflow(name="inner", max_retries=0)
    def inner():
        shop.do.submit("publish").result()

    @shop.app.workflow(name="outer", max_retries=0)
    def outer():
        taskq.step("charge", shop.call, "charge")
        inner.submit().result()

    shop.broken = {"publish"}
    handle = outer.submit()
    shop.play(handle)
    return handle


def fatal_grandchild(shop):
    dead_grandparent(shop)
    return dead_child(shop)


SCENES = [
    waiting_task,
    first_in_line,
    task_whose_key_is_taken,
    cancelled_task,
    undone_order,
    child_of_undone_order,
    order_with_pending_undos,
    order_dead_in_its_commit,
    suspended_order,
    handled_child,
    dead_grandparent,
    fatal_grandchild,
]


def preview_of(shop, intent, *, by_id=True):
    (preview,) = shop.app.client.call(PreviewActions([intent], by_id)).previews
    return preview


@pytest.mark.parametrize("action", ["redrive", "cancel", "delete", "run_now", "purge"])
@pytest.mark.parametrize("scene", SCENES)
def test_an_action_skips_a_task_as_its_preview_says(shop, scene, action):
    task_id = scene(shop).id.bytes
    preview = preview_of(shop, Intent(task_id, action))
    acted = shop.app.client.call(ActOnTasks(action, [task_id]))
    skips = [(skipped.reason, skipped.message) for skipped in acted.skipped]
    assert skips == ([(preview.reason, preview.message)] if preview.reason else [])


@pytest.mark.parametrize(
    ("scene", "step", "command", "is_accepted"),
    [
        (undone_order, "", RedriveFrom, True),
        (undone_order, "charge", RedriveFrom, True),
        (undone_order, "charge", RedriveKeepingKeys, False),
        (undone_order, "do", RedriveFrom, False),
        (dead_grandparent, "charge", RedriveKeepingKeys, True),
        (dead_grandparent, "no such step", RedriveFrom, False),
        (fatal_grandchild, "", RedriveFrom, False),
        (suspended_order, "charge", RedriveFrom, False),
    ],
)
def test_a_redrive_from_a_step_is_refused_as_its_preview_says(
    shop, scene, step, command, is_accepted
):
    task_id = scene(shop).id.bytes
    preview = preview_of(shop, Intent(task_id, "redrive", step, command is RedriveKeepingKeys))
    assert (not preview.reason) is is_accepted
    if is_accepted:
        shop.app.client.call(command(task_id, step))
    else:
        with pytest.raises(taskq.RequestRefused) as refusal:
            shop.app.client.call(command(task_id, step))
        assert refusal.value.message in preview.message


def test_a_handled_child_is_skipped_only_among_other_tasks(shop):
    intent = Intent(handled_child(shop).id.bytes, "redrive")
    assert preview_of(shop, intent, by_id=False).reason == "handled"
    assert preview_of(shop, intent, by_id=True).reason == ""


def test_a_fatal_grandchild_names_the_outermost_dead_workflow(shop):
    outer = dead_grandparent(shop)
    preview = preview_of(shop, Intent(dead_child(shop).id.bytes, "redrive"))
    assert preview.instead == outer.id.bytes
    assert preview.instead_name == "outer"


@pytest.mark.parametrize(
    ("scene", "offer"),
    [
        (waiting_task, "run_now"),
        (dead_grandparent, "redrive"),
        (fatal_grandchild, "redrive"),
        (handled_child, "redrive"),
        (task_whose_key_is_taken, None),
        (undone_order, None),
        (suspended_order, None),
    ],
)
def test_a_row_offers_only_an_action_that_would_be_accepted(shop, scene, offer):
    task_id = str(scene(shop).id)
    listing = asking(shop, lambda client: search.tasks(asker_of(client), {}))
    found = asking(shop, lambda client: view(client, "search", q=task_id))
    rows = [row for row in listing["tasks"] + found["ids"]["tasks"] if row["id"] == task_id]
    assert [row.get("offer") for row in rows] == [offer, offer]


def test_an_unknown_action_is_refused(shop):
    with pytest.raises(taskq.RequestRefused, match="action"):
        preview_of(shop, Intent(bytes(16), "retry"))


def test_a_cluster_without_previews_refuses_nothing_in_advance(shop):
    task_id = str(undone_order(shop).id)

    async def ask_older_cluster(client):
        async def send(command):
            if isinstance(command, PreviewActions):
                raise taskq.RequestRefused(ErrorCode.UNKNOWN_MESSAGE.value, "it needs level 7")
            return await client.send(command)

        older = SimpleNamespace(send=send)
        summary = await previews.preview(asker_of(older), {"ids": task_id, "action": "redrive"})
        return summary, await view(older, "task", id=task_id)

    summary, task_view = asking(shop, ask_older_cluster)
    assert summary == {"is_known": False}
    assert task_view["refused"] == {"actions": {}, "redrives": []}
