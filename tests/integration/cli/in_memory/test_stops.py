"""A workflow that taskq stops has the same advice everywhere, and following it repeats nothing."""

import re
import shlex
import sys
from contextlib import nullcontext
from types import ModuleType

import pytest

import taskq as library
from taskq.workflows.runs.host import Host
from tests.integration.gateway.page.test_workflow_views import asking
from tests.integration.workflows.scene import Scene, go
from tests.unit.gateway.page.rig import view


@pytest.fixture
def scene(broker):
    with library.App(broker.url) as app:
        yield Scene(app, broker)


class Stop:
    """A workflow, `job`, that stops. `fix` makes the edit for which its advice asks."""

    # The last words of the advice, which a truncated text would lack.
    last_words = ""
    # The state and the effects after the advice was followed.
    outcome = ""

    def __init__(self, scene):
        self.scene = scene
        self.is_fixed = False

    def cause(self, task_id):
        """Makes the workflow stop, after its first run."""
        self.scene.is_deployed = True
        go.send(task_id, app=self.scene.app)

    def fix(self):
        self.is_fixed = True


class ReorderedLoop(Stop):
    last_words = 'f"pay {user.id}".'
    outcome = "COMPLETED: ann bob ship"

    def job(self):
        people = ["ann", "bob"]
        if self.scene.is_deployed and not self.is_fixed:
            people.reverse()
        for person in people:
            self.scene.step(person, "pay")
        go.wait()
        self.scene.step("ship")


class MovedStep(Stop):
    last_words = "check_arguments=False. Then redrive the task."
    outcome = "COMPLETED: mail+old ship"

    def job(self):
        if not self.scene.is_deployed:
            self.scene.step("mail", detail="old")
        go.wait()
        if self.scene.is_deployed:
            step = library.step.options(check_arguments=not self.is_fixed)
            step("mail", self.scene.do, "mail", detail="new")
        self.scene.step("ship")


class ChangedGather(Stop):
    last_words = "options(check_arguments=False). Then redrive the task."
    outcome = "COMPLETED: ann bob ship"

    def job(self):
        has_new_items = self.scene.is_deployed and (not self.is_fixed or library.patched("cy"))
        people = ["ann", "cy"] if has_new_items else ["ann", "bob"]
        library.gather("pay", map(self.scene.task.spec, people))
        go.wait()
        self.scene.step("ship")


class ChangedUndo(Stop):
    last_words = "ahead of it. Then redrive the task."
    outcome = "COMPLETED: charge ship"

    def job(self):
        self.scene.step("charge")
        refund = self.scene.task.options(check_arguments=not self.is_fixed)
        library.undo(refund.spec("refund", "reworded" if self.scene.is_deployed else "old"))
        go.wait()
        self.scene.step("ship")


class CaughtCancellation(Stop):
    last_words = "again. Then redrive the task."
    outcome = "CANCELLED: charge refund"

    def job(self):
        self.scene.step("charge")
        try:
            go.wait()
        except library.CancelRequested as error:
            cancellation = error
        with library.shield() if self.is_fixed else nullcontext():
            self.scene.step("refund")
        raise cancellation

    def cause(self, task_id):
        self.scene.app.client.cancel(task_id)


class BrokenShield(Stop):
    last_words = "Fix the code, and redrive the task."
    outcome = "COMPLETED: charge ship"

    def job(self):
        go.wait()
        with library.shield():
            self.scene.step("charge")
            if not self.is_fixed:
                raise KeyError("receipt")
            library.undo(self.scene.task.spec("refund"))
        self.scene.step("ship")


class SkippedHandler(Stop):
    last_words = "avoids this stop."
    outcome = "COMPLETED: charge mark ship"

    def job(self):
        self.scene.step("charge")
        try:
            assert self.scene.is_deployed, "a bug"
            self.scene.step("ship")
        except AssertionError:
            self.scene.step("mark")
            go.wait()
            raise


class SkippedByRollback(Stop):
    last_words = "Then run `taskq dead redrive ID`."
    outcome = "COMPLETED: lock unlock"

    def job(self):
        self.scene.step("lock")
        go.wait()
        try:
            if not self.is_fixed:
                library.rollback()
        finally:
            self.scene.step("unlock")
        library.rollback()


class SkippedHandlerWithUndo(SkippedHandler):
    def job(self):
        library.undo(self.scene.task.spec("refund"))
        super().job()


class SkippedByRestart(Stop):
    last_words = "Then run `taskq dead redrive ID`."
    outcome = "COMPLETED: lock unlock"

    def job(self, is_first=True):
        if not is_first:
            return
        go.wait()
        self.scene.step("lock")
        try:
            if not self.is_fixed:
                library.restart(is_first=False)
        finally:
            self.scene.step("unlock")
        library.restart(is_first=False)


STOPS_BEFORE_THE_WAIT = [ReorderedLoop, ChangedGather, ChangedUndo]
STOPS = [
    *STOPS_BEFORE_THE_WAIT,
    MovedStep,
    CaughtCancellation,
    BrokenShield,
    SkippedHandler,
    SkippedHandlerWithUndo,
    SkippedByRestart,
    SkippedByRollback,
]


def one_line(text):
    return " ".join(text.split())


def stop_workflow(scene, stop, *, is_child=False):
    """Runs the stop's workflow until it is dead, and returns its id."""
    if is_child:
        child = scene.app.workflow(name="child", max_retries=0)(stop.job)
        scene.start(lambda: child.submit().result())
        (task_id,) = [task.id for task in scene.app.client.search(name="child")]
    else:
        scene.start(stop.job)
        task_id = scene.handle.id
    stop.cause(task_id)
    scene.run()
    assert scene.app.client.status(task_id).state is library.TaskState.DEAD
    return task_id


def outermost_dead(scene, task_id):
    """Returns the id of a stopped workflow's parent if that has died too, or else its own id."""
    return scene.handle.id if scene.handle.status().finished else task_id


def advice_in_web_ui(scene, task_id):
    return asking(scene, lambda client: view(client, "task", id=str(task_id)))["redrives"]


def follow(advice, task_id, taskq):
    """Runs the commands in an advice, or else a plain redrive. Returns what they have warned of."""
    commands = re.findall(r"`taskq (dead redrive [^`]+)`", advice) or [f"dead redrive {task_id}"]
    results = [taskq(*shlex.split(command)) for command in commands]
    assert results[-1].exit_code == 0
    return results[-1].stderr


@pytest.mark.parametrize("kind", STOPS)
def test_the_status_the_log_and_the_web_ui_have_the_whole_advice(kind, scene, taskq, caplog):
    task_id = stop_workflow(scene, kind(scene))

    advice = advice_in_web_ui(scene, task_id)["stop"]
    assert advice.endswith(kind.last_words.replace("ID", str(task_id)))
    (logged,) = [line for line in caplog.messages if "failed permanently" in line]
    assert advice in logged
    for command in ("status", "dead show"):
        fields = one_line(taskq(*command.split(), str(task_id)).stdout)
        assert f"stopped {advice}" in fields
        assert "to continue" not in fields
        assert "to run again" not in fields


@pytest.mark.parametrize("is_child", [False, True])
@pytest.mark.parametrize("kind", STOPS)
def test_the_web_ui_offers_no_redrive_that_the_advice_does_not_name(kind, is_child, scene):
    task_id = stop_workflow(scene, kind(scene), is_child=is_child)

    advice = advice_in_web_ui(scene, outermost_dead(scene, task_id))
    assert advice["warning"] == ""
    for choice in advice["choices"]:
        assert f"{choice['task_id']} --from {shlex.quote(choice['step'])}`" in advice["stop"]
        assert not choice["keeps_keys"]


@pytest.mark.parametrize("is_child", [False, True])
@pytest.mark.parametrize("kind", STOPS)
def test_following_the_advice_continues_the_workflow(kind, is_child, scene, taskq):
    stop = kind(scene)
    task_id = stop_workflow(scene, stop, is_child=is_child)
    shown_id = outermost_dead(scene, task_id)
    advice = advice_in_web_ui(scene, shown_id)["stop"]

    stop.fix()
    assert follow(advice, shown_id, taskq) == ""
    scene.run()
    state = scene.app.client.status(task_id).state
    assert " ".join([f"{state.name}:", *scene.effects]) == kind.outcome
    if state is library.TaskState.COMPLETED:
        assert scene.handle.status().state is state


@pytest.mark.parametrize("kind", [*STOPS_BEFORE_THE_WAIT, SkippedHandler])
def test_check_has_the_whole_advice(kind, scene, taskq, monkeypatch):
    module = ModuleType("stopping_shop")
    module.app = scene.app
    monkeypatch.setitem(sys.modules, module.__name__, module)
    stop = kind(scene)
    scene.start(stop.job)

    scene.is_deployed = True
    assert kind.last_words in one_line(taskq("check", "stopping_shop:app").stdout)


def test_a_later_failure_does_not_get_the_advice_of_an_earlier_stop(scene):
    stop = ReorderedLoop(scene)
    task_id = stop_workflow(scene, stop)

    stop.fix()
    assert scene.redrive(broken={"ship"}) == "DEAD: ann bob"
    assert advice_in_web_ui(scene, task_id) is None


def test_a_plain_redrive_of_a_workflow_that_needs_a_step_repeats_the_advice(scene, taskq):
    task_id = stop_workflow(scene, SkippedHandler(scene))
    advice = advice_in_web_ui(scene, task_id)["stop"]

    warnings = one_line(taskq("dead", "redrive", str(task_id)).stderr)
    assert advice in warnings
    assert "stored error" not in warnings


def test_the_advice_for_the_child_of_a_refunded_order_warns_of_the_refund(scene):
    stop = ReorderedLoop(scene)
    child = scene.app.workflow(name="child")(stop.job)

    def order():
        library.undo(scene.task.spec("refund"))
        child.submit().result()

    scene.start(order)
    (task,) = scene.app.client.search(name="child")
    stop.cause(task.id)
    scene.run()
    scene.handle.cancel()
    assert scene.run() == "CANCELLED: ann bob refund"
    assert "only if its work is still wanted" in advice_in_web_ui(scene, task.id)["stop"]


def test_the_advice_for_a_child_does_not_name_a_parent_that_has_died_of_another_error(scene):
    stop = ReorderedLoop(scene)
    child = scene.app.workflow(name="child")(stop.job)

    def order():
        child.submit()
        scene.step("audit")

    scene.start(order, broken={"audit"})
    (task,) = scene.app.client.search(name="child")
    stop.cause(task.id)
    assert scene.run() == "DEAD: ann bob"
    assert advice_in_web_ui(scene, task.id)["stop"].endswith(stop.last_words)


def test_the_status_says_how_to_give_a_resumed_child_its_new_arguments(scene, taskq):
    @scene.app.workflow(name="fulfil", max_retries=0)
    def fulfil(carrier):
        scene.step(carrier, "book")

    scene.start(lambda: fulfil.submit("van" if scene.is_deployed else "post").result(), {"post"})
    scene.is_deployed = True
    assert scene.redrive(broken={"post"}) == "DEAD:"

    status = one_line(taskq("status", str(scene.handle.id)).stdout)
    assert f"`taskq dead redrive {scene.handle.id} --from fulfil`" in status
    assert "(in the child 'fulfil')" in scene.handle.status().reason


@pytest.fixture
def other_workers(scene, monkeypatch):
    """Makes the test broker's worker release a workflow that does not fit its code."""
    scene.broker.run(scene.app)
    monkeypatch.setattr(Host, "has_other_workers", property(lambda _: True), raising=False)


@pytest.mark.usefixtures("other_workers")
def test_a_workflow_that_waits_for_code_that_fits_has_the_advice_in_its_status(scene, taskq):
    stop = ReorderedLoop(scene)
    scene.start(stop.job)
    stop.cause(scene.handle.id)
    assert scene.run() == "SCHEDULED: ann bob"

    advice = advice_in_web_ui(scene, scene.handle.id)["stop"]
    assert stop.last_words in advice
    assert advice in one_line(taskq("status", str(scene.handle.id)).stdout)


@pytest.mark.usefixtures("other_workers")
def test_a_released_workflow_still_knows_where_it_has_waited(scene):
    stop = ReorderedLoop(scene)

    def job():
        for person in ["bob", "ann"] if scene.is_deployed and not stop.is_fixed else ["ann", "bob"]:
            scene.step(person, "pay")
        if stop.is_fixed and library.patched("invoice"):
            scene.step("invoice")
        go.wait()

    scene.start(job)
    stop.cause(scene.handle.id)
    assert scene.run() == "SCHEDULED: ann bob"
    stop.fix()
    scene.broker.advance(1)
    assert scene.run() == "COMPLETED: ann bob"
