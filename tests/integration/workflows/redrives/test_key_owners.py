"""After a redrive that keeps the idempotency keys, no call gets the key of another call."""

import pytest

import taskq
from taskq.messages import steps
from tests.integration.workflows.scene import Scene, go

FAILURES = (taskq.StepFailed, taskq.TaskFailed)


@pytest.fixture(params=["step", "child"])
def call(request, scene):
    """Returns a function that does some work under a step name, in a step or in a child."""

    def call_step(name, what, **options):
        return taskq.step.options(**options)(name, scene.do, what)

    def call_child(name, what, **options):
        return scene.task.options(step=name, **options).submit(what).result()

    return call_step if request.param == "step" else call_child


def has_one_key_per_call(scene):
    keys = [key for keys_of_call in scene.keys.values() for key in keys_of_call]
    return len(keys) == len(set(keys)) == len(scene.keys)


def key_notes(scene):
    page = scene.app.client.call(steps.ReadSteps(scene.handle.id.bytes))
    return [step.name for step in page.steps if steps.is_key_note(step.kind, step.name)]


def mailing_order(call):
    def order():
        try:
            call("charge", "charge")
        except FAILURES:
            call("mail", "apology")
            raise
        call("mail", "receipt")
        try:
            call("ship", "ship")
        except FAILURES:
            call("mark", "mark")
            raise

    return order


def payouts(call, sellers):
    def pay_all():
        has_failed = False
        for seller in sellers:
            try:
                call("invoice", f"invoice-{seller}")
            except FAILURES:
                has_failed = True
            else:
                call("pay", f"pay-{seller}")
        if has_failed:
            raise taskq.NoRetry("an invoice has failed")

    return pay_all


def test_a_call_does_not_get_the_key_of_a_skipped_handler(scene, call):
    scene.start(mailing_order(call), broken={"charge"})
    outcome = scene.redrive_from("charge", keep_keys=True)
    assert outcome == "COMPLETED: apology charge receipt ship"
    assert has_one_key_per_call(scene)


def test_a_coroutine_does_not_get_the_key_of_a_skipped_handler(scene):
    async def order():
        try:
            await scene.step_async("charge")
        except taskq.StepFailed:
            await taskq.step_async("mail", scene.do, "apology")
            raise
        await taskq.step_async("mail", scene.do, "receipt")

    scene.start(order, broken={"charge"})
    assert scene.redrive_from("charge", keep_keys=True) == "COMPLETED: apology charge receipt"
    assert has_one_key_per_call(scene)


@pytest.mark.parametrize("step", ["", "charge", "mail", "ship"])
def test_each_call_keeps_its_key_through_further_redrives(scene, call, step):
    scene.start(mailing_order(call), broken={"charge"})
    scene.redrive_from("charge", broken={"charge"}, keep_keys=True)
    scene.redrive_from("charge", broken={"ship"}, keep_keys=True)
    assert scene.redrive_from(step, keep_keys=True).startswith("COMPLETED")
    assert has_one_key_per_call(scene)


def test_a_redrive_with_new_keys_deletes_the_key_notes_and_keeps_earlier_steps(scene, call):
    scene.start(mailing_order(call), broken={"charge"})
    scene.redrive_from("charge", broken={"ship"}, keep_keys=True)
    assert key_notes(scene) == ["(key) charge", "(key) mail"]
    assert scene.redrive_from("ship") == "COMPLETED: apology charge receipt mark ship"
    assert key_notes(scene) == []


def test_a_restart_deletes_the_key_notes(scene, call):
    def order(has_restarted=False):
        if not has_restarted:
            mailing_order(call)()
            taskq.restart(True)

    scene.start(order, broken={"charge"})
    assert scene.redrive_from("charge", keep_keys=True).startswith("COMPLETED")
    assert key_notes(scene) == []


def test_key_notes_do_not_count_towards_the_step_limit(scene, call):
    scene.start(mailing_order(call), broken={"charge"})
    scene.app.client.steps.redrive(scene.handle.id, from_step="", keep_keys=True)
    page = scene.app.client.call(steps.ReadSteps(scene.handle.id.bytes))
    assert len(page.steps) == 2
    assert page.count == 0


def test_a_shifted_repeated_name_stops_the_workflow_before_the_call(scene, call):
    scene.start(payouts(call, ["ann", "bob", "cy"]), broken={"invoice-ann"})
    assert scene.redrive_from("invoice", keep_keys=True).startswith("DEAD")
    assert "'pay' has other arguments than before the redrive" in scene.handle.status().reason
    assert scene.redrive().startswith("DEAD")
    assert scene.redrive_from("invoice", keep_keys=True).startswith("DEAD")
    assert "pay-ann" not in scene.keys
    assert has_one_key_per_call(scene)
    assert scene.redrive_from("invoice").startswith("COMPLETED")


def test_a_name_that_repeats_only_after_the_redrive_stops_at_its_second_call(scene, call):
    scene.start(payouts(call, ["ann", "bob"]), broken={"invoice-ann"})
    assert scene.redrive_from("invoice", keep_keys=True).startswith("DEAD")
    assert "'pay' has run again with its old key" in scene.handle.status().reason
    assert scene.redrive().startswith("DEAD")
    assert scene.redrive_from("invoice", keep_keys=True).startswith("DEAD")
    assert scene.effects.count("pay-bob") == 1


def test_a_repeated_name_keeps_its_keys_if_calls_are_only_added_at_the_end(scene, call):
    scene.start(payouts(call, ["ann", "bob", "cy"]), broken={"invoice-cy"})
    assert scene.redrive_from("invoice", keep_keys=True).startswith("COMPLETED")
    assert "pay-cy" in scene.effects
    assert has_one_key_per_call(scene)


@pytest.mark.parametrize(("count", "options"), [(1, {}), (2, {"check_arguments": False})])
def test_a_single_or_unchecked_call_keeps_its_key_with_other_arguments(scene, call, count, options):
    def order():
        for number in range(count):
            call("charge", f"{'new' if scene.is_deployed else 'old'}-{number}", **options)
        call("ship", "ship")

    scene.start(order, broken={"ship"})
    scene.is_deployed = True
    assert scene.redrive_from("charge", keep_keys=True).startswith("COMPLETED")
    for number in range(count):
        assert scene.keys[f"new-{number}"] == scene.keys[f"old-{number}"]


@pytest.mark.parametrize(("keep_keys", "id_count"), [(True, 2), (False, 6)])
def test_a_uuid_keeps_its_value_only_together_with_the_keys(scene, keep_keys, id_count):
    ids = set()

    def trip():
        scene.step("quote")
        ids.add(taskq.uuid("id"))
        ids.add(taskq.uuid("id"))
        scene.step("book")
        go.wait()

    scene.start(trip, broken={"book"})
    scene.redrive_from("quote", broken={"book"}, keep_keys=keep_keys)
    scene.redrive_from("quote", keep_keys=keep_keys)
    assert scene.wake().startswith("COMPLETED")
    assert len(ids) == id_count


def test_an_encrypted_uuid_keeps_its_value(broker):
    ids = set()

    def trip():
        ids.add(taskq.uuid("id"))
        scene.step("book")

    with taskq.App(broker.url, codec=taskq.Encrypted([taskq.Encrypted.create_key()])) as app:
        scene = Scene(app, broker)
        scene.start(trip, broken={"book"})
        assert scene.redrive_from("id", keep_keys=True) == "COMPLETED: book"
    assert len(ids) == 1
