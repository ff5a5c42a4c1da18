"""After a rollback, a redrive cannot keep the steps that precede an undo in its `shield()`."""

import asyncio

import pytest

import taskq
from tests.integration.workflows.scene import go


def roll_back(scene, pay):
    """Runs an order that calls `pay` between a mail and a shipment that fails."""

    def order():
        scene.step("mail")
        pay()
        scene.step("ship")

    return scene.start(order, broken={"ship"})


def declare_refund(scene):
    taskq.undo(scene.task.spec("refund"))


CHARGES = {
    "step": lambda scene: scene.step("charge"),
    "child": lambda scene: scene.child("charge").result(),
    "gather": lambda scene: taskq.gather("charge", [scene.task.spec("charge")]),
}


@pytest.mark.parametrize("kind", CHARGES)
@pytest.mark.parametrize("nesting", ["none", "around the charge", "around the undo"])
def test_a_redrive_cannot_keep_a_charge_before_its_undo_in_a_shield(scene, kind, nesting):
    def call(function, is_nested):
        if not is_nested:
            return function(scene)
        with taskq.shield():
            return function(scene)

    def pay():
        with taskq.shield():
            call(CHARGES[kind], nesting == "around the charge")
            call(declare_refund, nesting == "around the undo")

    assert roll_back(scene, pay) == "DEAD: mail charge refund"
    assert scene.redrive_from("ship") == "refused"
    assert scene.redrive_from("charge") == "COMPLETED: mail charge refund charge ship"


def test_an_undo_covers_the_steps_that_an_earlier_run_has_stored(scene):
    def pay():
        with taskq.shield():
            scene.step("charge")
            go.wait()
            scene.step("book")
            declare_refund(scene)

    roll_back(scene, pay)
    assert scene.wake() == "DEAD: mail charge book refund"
    assert scene.redrive_from("book") == "refused"
    assert scene.redrive_from("charge") == "COMPLETED: mail charge book refund charge book ship"


def test_an_undo_does_not_cover_an_earlier_block(scene):
    def pay():
        with taskq.shield():
            scene.step("hold")
        with taskq.shield():
            declare_refund(scene)
            scene.step("charge")

    roll_back(scene, pay)
    assert scene.redrive_from("ship") == "refused"
    assert scene.redrive_from("charge") == "COMPLETED: mail hold charge refund charge ship"


def test_an_undo_covers_only_the_innermost_block_with_earlier_steps(scene):
    def pay():
        with taskq.shield():
            scene.step("hold")
            with taskq.shield():
                scene.step("charge")
                declare_refund(scene)

    roll_back(scene, pay)
    assert scene.redrive_from("charge") == "COMPLETED: mail hold charge refund charge ship"


def test_without_a_shield_the_operator_may_keep_the_step_before_an_undo(scene):
    def pay():
        scene.step("check")
        declare_refund(scene)

    roll_back(scene, pay)
    assert scene.redrive_from("ship") == "COMPLETED: mail check refund ship"


def test_an_undo_with_always_does_not_limit_a_redrive(scene):
    def pay():
        with taskq.shield():
            scene.step("copy")
            taskq.undo(scene.task.spec("tidy"), always=True)

    roll_back(scene, pay)
    assert scene.redrive_from("ship") == "COMPLETED: mail copy tidy ship tidy"


@pytest.mark.parametrize("shields", ["each branch", "the gather"])
@pytest.mark.parametrize("is_replayed", [False, True])
def test_an_undo_covers_the_concurrent_step_that_has_ended_first(scene, shields, is_replayed):
    async def book_hotel(has_flight):
        await has_flight.wait()
        scene.do("hotel")

    async def book(name, has_flight):
        if name == "hotel":
            await taskq.step_async("hotel", book_hotel, has_flight)
        else:
            await scene.step_async("flight")
            has_flight.set()

    async def book_in_shield(name, has_flight):
        with taskq.shield():
            await book(name, has_flight)
            taskq.undo(scene.task.spec(f"cancel-{name}"))

    async def trip():
        has_flight = asyncio.Event()
        await scene.step_async("mail")
        if shields == "each branch":
            await asyncio.gather(
                *(book_in_shield(name, has_flight) for name in ("hotel", "flight"))
            )
        else:
            with taskq.shield():
                await asyncio.gather(*(book(name, has_flight) for name in ("hotel", "flight")))
                await taskq.sleep_async("settle", 1 if is_replayed else 0)
                taskq.undo(scene.task.spec("cancel"))
        await scene.step_async("ship")

    scene.start(trip, broken={"ship"})
    scene.broker.advance(1)
    assert scene.run().startswith("DEAD: mail flight hotel cancel")
    assert scene.redrive_from("ship") == "refused"
    assert scene.redrive_from("hotel") == "refused"
    scene.effects.clear()
    scene.redrive_from("flight")
    scene.broker.advance(1)
    assert scene.run() == "COMPLETED: flight hotel ship"
