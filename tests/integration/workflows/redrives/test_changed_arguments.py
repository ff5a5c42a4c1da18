"""What happens if a replay passes other arguments to a step or child."""

import asyncio
import itertools
import time
from dataclasses import dataclass

import pytest

import taskq
from taskq.limits import UNKNOWN_RELEASES_MAX
from taskq.testing import Broker
from taskq.workflows.runs.host import Host
from tests.integration.workflows.conftest import error_of
from tests.integration.workflows.scene import Scene, go


def pay_across_deploy(scene, before, paid_count, after, **new_keywords):
    """Pays some of the people in `before`, and then deploys code that pays those in `after`."""

    def payouts():
        for person in after if scene.is_deployed else before:
            scene.step(person, "pay", **(new_keywords if scene.is_deployed else {}))
            go.wait()

    scene.start(payouts)
    scene.wake(paid_count - 1)
    return scene.deploy(wakes=len(after) + 1)


@pytest.mark.parametrize("people", ["abcd", "aabc"])
@pytest.mark.parametrize("paid_count", [1, 2, 3])
def test_no_reordered_loop_pays_twice_or_skips_a_person(people, paid_count):
    for order in sorted(set(itertools.permutations(people))):
        with Broker() as broker, taskq.App(broker.url) as app:
            outcome = pay_across_deploy(Scene(app, broker), people, paid_count, order)
        paid = people[:paid_count]
        if order[:paid_count] == tuple(paid):
            assert outcome == f"COMPLETED: {' '.join(order)}"
        else:
            assert outcome == f"DEAD: {' '.join(paid)}"


@pytest.mark.parametrize(
    ("before", "paid_count", "after", "new_keywords", "outcome"),
    [
        pytest.param("aaaa", 2, "aaaa", {"detail": 1}, "DEAD: a a", id="new keyword"),
        pytest.param("abc", 2, "bc", {}, "DEAD: a b", id="first removed after two"),
        pytest.param("abc", 1, "bc", {}, "DEAD: a", id="first removed after one"),
        pytest.param("ab", 1, "ba", {"detail": 1}, "DEAD: a", id="other order and new keyword"),
    ],
)
def test_a_changed_loop_stops_before_another_payment(
    scene, before, paid_count, after, new_keywords, outcome
):
    assert pay_across_deploy(scene, before, paid_count, after, **new_keywords) == outcome
    assert "check_arguments=False" in error_of(scene.handle)


@dataclass
class Customer:
    name: str
    bank: object


@pytest.mark.parametrize(("order", "outcome"), [("ab", "COMPLETED: a b"), ("ba", "DEAD: a")])
def test_a_client_among_the_arguments_does_not_hide_the_customer(scene, order, outcome):
    def pay(customer, _session):
        scene.do(customer.name)

    def payouts():
        for name in order if scene.is_deployed else "ab":
            taskq.step("pay", pay, Customer(name, bank=object()), object())
            go.wait()

    scene.start(payouts)
    assert scene.deploy(wakes=2) == outcome


def test_a_stopped_loop_continues_in_its_old_order(scene):
    assert pay_across_deploy(scene, "abc", 1, "bca") == "DEAD: a"
    scene.is_deployed = False
    scene.redrive()
    assert scene.wake(4) == "COMPLETED: a b c"


@pytest.mark.parametrize("replay", [False, True])
def test_a_loop_that_reads_its_unpaid_people_outside_a_step_stops(scene, replay):
    @scene.app.workflow
    def payouts():
        for person in [person for person in "abcd" if person not in scene.effects]:
            scene.step(person, "pay")
            if not replay:
                go.wait()

    scene.handle = payouts.submit()
    scene.broker.run(scene.app, replay=replay)
    assert scene.wake(5) == "DEAD: a"


def test_a_name_that_does_not_repeat_may_have_other_arguments(scene):
    def job():
        if scene.is_deployed:
            scene.step("audit")
        taskq.step("stamp", bool, time.monotonic())
        go.wait()
        scene.step("end")

    scene.start(job)
    assert scene.deploy() == "COMPLETED: audit end"


def test_a_status_in_finally_is_set_again_after_a_bug(scene):
    def job():
        outcome = "failed"
        try:
            assert scene.is_deployed, "a bug"
            outcome = "done"
        finally:
            scene.step(outcome, "status")

    scene.start(job)
    scene.is_deployed = True
    assert scene.redrive() == "DEAD: failed"
    assert scene.redrive_from("status") == "COMPLETED: failed done"


@pytest.mark.parametrize("fails_again", [False, True])
def test_a_name_that_two_runs_have_used_once_does_not_repeat(scene, fails_again):
    runs = itertools.count(1)

    def job():
        run_number = next(runs)
        try:
            if run_number == 1 or (fails_again and run_number == 3):
                raise LookupError
        except LookupError:
            scene.step("bill", detail=run_number)
        else:
            scene.step("bill", detail=run_number)
        go.wait()
        go.wait()

    scene.start(job)
    assert scene.wake(times=2) == "COMPLETED: bill+1 bill+2"


def chat_of(scene, kind, options_of):
    """Returns a chat of four turns, whose prompt changes with the deploy."""

    def prompt():
        return "new" if scene.is_deployed else "old"

    def chat():
        answers = []
        for turn in "abcd":
            if kind == "step":
                answer = taskq.step.options(**options_of())("model", scene.do, turn, prompt())
            else:
                model = scene.task.options(**options_of()).options(step="model")
                answer = model.submit(turn, prompt()).result()
            answers.append(answer)
            go.wait()
        return answers

    async def async_chat():
        answers = []
        for turn in "abcd":
            if kind == "async step":
                step = taskq.step_async.options(**options_of()).options(max_retries=1)
                answer = await step("model", scene.do, turn, prompt())
            else:
                answer = await (
                    await scene.task.options(**options_of()).submit_async(turn, prompt())
                )
            answers.append(answer)
            await go.wait_async()
        return answers

    return async_chat if kind.startswith("async") else chat


KINDS = ["step", "child", "async step", "async child"]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("has_died", [False, True])
def test_a_chat_continues_if_the_deploy_stops_checking_arguments(scene, kind, has_died):
    options = {}
    scene.start(chat_of(scene, kind, lambda: options))
    scene.wake()
    if has_died:
        assert scene.deploy() == "DEAD: a+old b+old"
    scene.is_deployed = True
    options["check_arguments"] = False
    if has_died:
        scene.redrive()
    assert scene.wake(3) == "COMPLETED: a+old b+old c+new d+new"
    assert scene.handle.result(0) == list("abcd")


def test_a_gather_checks_its_arguments_in_spite_of_the_option(scene):
    def payouts():
        for person in "ba" if scene.is_deployed else "ab":
            taskq.gather("pay", [scene.task.options(check_arguments=False).spec(person)])
            go.wait()

    scene.start(payouts)
    assert scene.deploy(wakes=2) == "DEAD: a"


def test_check_arguments_must_be_a_boolean(scene):
    for function in (taskq.step, taskq.step_async, scene.task):
        with pytest.raises(TypeError, match="check_arguments: must be True or False, not str"):
            function.options(check_arguments="no")


@pytest.fixture
def among_workers(scene, monkeypatch):
    """Makes the test broker's runs behave like those of a real worker."""
    always_true = property(lambda _: True, lambda _host, _value: None)
    monkeypatch.setattr(Host, "has_other_workers", always_true, raising=False)


@pytest.mark.parametrize("kind", KINDS)
def test_a_worker_leaves_a_mismatch_to_workers_with_other_code(scene, among_workers, kind, caplog):
    scene.start(chat_of(scene, kind, dict))
    scene.wake()
    assert scene.deploy() == "SCHEDULED: a+old b+old"
    assert "is released, in case another worker has code that fits" in caplog.text
    assert "a repeated step has other arguments" in scene.handle.status().waits.text
    scene.is_deployed = False
    scene.broker.advance(1)
    assert scene.wake(3) == "COMPLETED: a+old b+old c+old d+old"


def test_a_mismatch_that_no_worker_fits_becomes_a_dead_letter(scene, among_workers):
    scene.start(chat_of(scene, "step", dict))
    states = [scene.deploy()]
    for _ in range(UNKNOWN_RELEASES_MAX - 1):
        scene.broker.advance(64)
        states.append(scene.run())
    assert states == ["SCHEDULED: a+old"] * (UNKNOWN_RELEASES_MAX - 1) + ["DEAD: a+old"]
    assert "'model' has other arguments than when it ran" in error_of(scene.handle)


def test_a_patched_prompt_survives_an_old_worker(scene, among_workers):
    async def chat():
        is_patched = scene.is_deployed and taskq.patched("prompt")
        for turn in "abc":
            await taskq.step_async("model", scene.do, turn, "new" if is_patched else "old")
            await asyncio.gather(go.wait_async())

    scene.is_deployed = True
    scene.start(chat)
    scene.wake()
    scene.is_deployed = False
    assert scene.wake() == "SCHEDULED: a+new b+new"
    scene.broker.advance(1)
    assert scene.deploy() == "COMPLETED: a+new b+new c+new"


@pytest.mark.parametrize("compensation", ["undo", "except"])
def test_a_cancelled_workflow_with_a_mismatch_compensates(scene, among_workers, compensation):
    def payouts():
        if compensation == "undo":
            taskq.undo(scene.task.spec("refund"))
        try:
            for person in "ba" if scene.is_deployed else "ab":
                scene.step(person, "pay")
            go.wait()
        except taskq.CancelRequested:
            scene.step("refund")
            raise

    scene.start(payouts)
    scene.is_deployed = True
    scene.handle.cancel()
    if compensation == "except":  # Only code that fits can reach the handler.
        assert scene.run() == "SCHEDULED: a b"
        scene.is_deployed = False
        scene.broker.advance(1)
    assert scene.run() == "CANCELLED: a b refund"


@pytest.mark.parametrize("change", ["arguments", "queue"])
def test_a_redrive_resumes_a_changed_child_workflow_with_its_old_arguments(scene, change):
    @scene.app.workflow(name="payment", max_retries=0)
    def payment(version):
        scene.step("hold", detail=version)
        scene.step("charge", detail=version)

    def order():
        if not scene.is_deployed:
            payment.submit("old").result()
        elif change == "queue":
            payment.options(queue="payments").submit("old").result()
        else:
            payment.submit("new").result()

    scene.start(order, broken={"charge"})
    scene.is_deployed = True
    assert scene.redrive() == "COMPLETED: hold+old charge+old"
    assert len(scene.keys["charge"]) == 1


def test_a_redrive_from_a_child_workflow_gives_it_the_new_arguments(scene):
    @scene.app.workflow(max_retries=0)
    def payment(version):
        scene.step("charge", detail=version)

    def order():
        payment.options(step="pay").submit("new" if scene.is_deployed else "old").result()

    scene.start(order, broken={"charge"})
    scene.is_deployed = True
    assert scene.redrive_from("pay") == "COMPLETED: charge+new"
