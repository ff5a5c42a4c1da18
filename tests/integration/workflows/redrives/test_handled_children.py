"""A bulk redrive skips a child whose failure its workflow has handled."""

import asyncio
from contextlib import suppress

import pytest

import taskq
from taskq.machine.steps import runs
from taskq.messages.steps import COMMAND_COUNT_MAX
from tests.integration.workflows.scene import go


def redrive_all(scene):
    """Ends the outage, and redrives all dead tasks. Returns the numbers of skipped tasks."""
    scene.broken = set()
    result = scene.app.client.actions.redrive(state="dead")
    scene.broker.run(scene.app)
    return result.skipped


def try_to_post(scene):
    with suppress(taskq.TaskFailed):
        scene.child("post").result()


def test_a_child_is_skipped_if_its_workflow_has_caught_the_error_and_returned(scene):
    assert scene.start(lambda: try_to_post(scene), broken={"post"}) == "COMPLETED:"
    assert redrive_all(scene) == {"handled": 1}
    assert scene.effects == []


def test_a_child_is_skipped_if_a_coroutine_has_caught_the_error(scene):
    async def post():
        with suppress(taskq.TaskFailed):
            await (await scene.task.submit_async("post")).result()

    assert scene.start(post, broken={"post"}) == "COMPLETED:"
    assert redrive_all(scene) == {"handled": 1}


async def in_gather(coroutines):
    await asyncio.gather(*coroutines)


async def in_task_group(coroutines):
    async with asyncio.TaskGroup() as group:
        for coroutine in coroutines:
            group.create_task(coroutine)


@pytest.mark.parametrize("run_all", [in_gather, in_task_group])
def test_all_failed_children_of_an_asyncio_group_are_skipped_if_its_error_was_caught(
    scene, run_all
):
    async def post():
        await (await scene.task.submit_async("post"))

    async def campaign():
        await scene.task.submit_async("mail")
        with suppress(Exception):
            await run_all([post(), post(), post()])
        await go.wait_async()

    scene.start(campaign, broken={"post", "mail"})
    assert scene.wake() == "COMPLETED:"
    assert redrive_all(scene) == {"handled": 3}
    assert scene.effects == ["mail"]


def test_a_child_is_skipped_after_its_workflow_has_restarted(scene):
    def post(is_first=True):
        if is_first:
            try_to_post(scene)
            taskq.restart(is_first=False)

    assert scene.start(post, broken={"post"}) == "COMPLETED:"
    assert redrive_all(scene) == {"handled": 1}


def test_a_child_is_skipped_after_its_workflow_has_cleaned_up(scene):
    def post():
        taskq.undo(scene.task.spec("unlock"), always=True)
        try_to_post(scene)

    assert scene.start(post, broken={"post"}) == "COMPLETED: unlock"
    assert redrive_all(scene) == {"handled": 1}


def test_a_child_is_skipped_after_its_workflow_was_cancelled(scene):
    def post():
        try_to_post(scene)
        go.wait()

    scene.start(post, broken={"post"})
    scene.handle.cancel()
    assert scene.run() == "CANCELLED:"
    assert redrive_all(scene) == {"handled": 1}


@pytest.mark.parametrize("fallback", ["step", "child"])
def test_a_child_is_skipped_if_its_workflow_was_ended_by_force_after_a_fallback(scene, fallback):
    def post():
        try_to_post(scene)
        getattr(scene, fallback)("mail")
        go.wait()

    scene.start(post, broken={"post"})
    scene.app.client.cancel(scene.handle.id, force=True)
    assert redrive_all(scene) == {"handled": 1}
    assert scene.effects == ["mail"]


@pytest.mark.lengthy
def test_all_failed_children_of_a_gather_are_skipped_if_its_error_was_caught(scene):
    count = COMMAND_COUNT_MAX + 1

    def post():
        with suppress(taskq.TaskFailed):
            taskq.gather("posts", [scene.task.spec("post")] * count)

    assert scene.start(post, broken={"post"}) == "COMPLETED:"
    assert redrive_all(scene) == {"handled": count}


def test_an_expired_child_is_skipped_if_its_error_was_caught(scene):
    def post():
        with suppress(taskq.TaskExpired):
            scene.task.options(queue="paused", ttl=1, keep_args=True).submit("post").result()

    scene.task.options(queue="paused").submit("creates the queue").cancel()
    scene.app.client.pause_queue("paused")
    scene.start(post)
    scene.broker.advance(2)
    assert scene.run() == "COMPLETED:"
    assert scene.app.client.actions.redrive(state="expired").skipped == {"handled": 1}


def test_a_child_that_nobody_awaited_is_redriven(scene):
    def order():
        scene.child("mail")
        scene.child("ship").result()

    assert scene.start(order, broken={"mail"}) == "COMPLETED: ship"
    assert redrive_all(scene) == {}
    assert scene.effects == ["ship", "mail"]


def test_a_child_whose_error_a_gather_has_returned_is_redriven(scene):
    def newsletter():
        taskq.gather("mails", [scene.task.spec("mail")], errors="return")
        scene.step("report")

    assert scene.start(newsletter, broken={"mail"}) == "COMPLETED: report"
    assert redrive_all(scene) == {}
    assert scene.effects == ["report", "mail"]


def test_a_child_is_redriven_if_nobody_has_awaited_the_asyncio_task_with_its_error(scene):
    background = []

    async def send_mail():
        await (await scene.task.submit_async("mail")).result()

    async def order():
        background.append(asyncio.create_task(send_mail()))
        await taskq.sleep_async("pause", 10)
        await scene.step_async("ship")

    scene.start(order, broken={"mail"})
    scene.broker.advance(10)
    assert scene.run() == "COMPLETED: ship"
    assert all(isinstance(task.exception(), taskq.TaskFailed) for task in background[-2:])
    assert redrive_all(scene) == {}
    assert scene.effects == ["ship", "mail"]


def test_a_child_whose_error_has_killed_its_workflow_runs_again_with_that_workflow(scene):
    assert scene.start(lambda: scene.child("post").result(), broken={"post"}) == "DEAD:"
    assert redrive_all(scene) == {"left_to_parent": 1}
    assert scene.run() == "COMPLETED: post"


def test_only_an_action_on_its_id_redrives_a_handled_child(scene):
    scene.start(lambda: try_to_post(scene), broken={"post"})
    scene.broken = set()
    client = scene.app.client
    (child,) = client.dead()

    (refusal,) = client.redrive([child.id])
    assert f"taskq dead redrive {child.id}" in str(refusal)
    assert client.actions.redrive([child.id], state="dead").skipped == {"handled": 1}
    assert client.actions.redrive([child.id]).done == 1
    assert scene.run() == "COMPLETED: post"


@pytest.mark.pure
def test_replays_do_not_report_a_handled_child_again(scene, monkeypatch):
    reported = []
    monkeypatch.setattr(runs, "note_handled", lambda state, head, name: reported.append(name))

    def post():
        try_to_post(scene)
        while True:
            scene.step("poll")
            go.wait()

    scene.start(post, broken={"post"})
    assert scene.wake(times=2) == "SCHEDULED: poll poll poll"
    assert reported == ["post"]
