"""A workflow that taskq stops has the same advice everywhere, and following it repeats nothing."""

import re
import shlex
import sys
from types import ModuleType

import pytest

import taskq as library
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


class SkippedHandler(Stop):
    last_words = "the first reversed step."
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


class SkippedFinally(Stop):
    last_words = "`."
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


STOPS = [SkippedHandler, SkippedFinally, ReorderedLoop]
STOPS_AFTER_A_DEPLOY = [SkippedHandler, ReorderedLoop]


def one_line(text):
    return " ".join(text.split())


def stop_workflow(scene, stop, *, is_child=False):
    """Runs the stop's workflow until it is dead, and returns its id."""
    if is_child:
        child = scene.app.workflow(name="child", max_retries=0)(lambda: stop.job())
        scene.start(lambda: child.submit().result())
        (task_id,) = [task.id for task in scene.app.client.search(name="child")]
    else:
        scene.start(lambda: stop.job())
        task_id = scene.handle.id
    stop.cause(task_id)
    assert scene.run().startswith("DEAD")
    return task_id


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
    assert advice.endswith(kind.last_words)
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
    stop_workflow(scene, kind(scene), is_child=is_child)

    advice = advice_in_web_ui(scene, scene.handle.id)
    assert advice["warning"] == ""
    for choice in advice["choices"]:
        assert f"{choice['task_id']} --from {shlex.quote(choice['step'])}`" in advice["stop"]
        assert not choice["keeps_keys"]


@pytest.mark.parametrize("is_child", [False, True])
@pytest.mark.parametrize("kind", STOPS)
def test_following_the_advice_continues_the_workflow(kind, is_child, scene, taskq):
    stop = kind(scene)
    stop_workflow(scene, stop, is_child=is_child)
    advice = advice_in_web_ui(scene, scene.handle.id)["stop"]

    stop.fix()
    assert follow(advice, scene.handle.id, taskq) == ""
    _, _, effects = scene.run().partition(":")
    assert kind.outcome.endswith(f":{effects}")
    if not is_child:
        assert scene.run() == kind.outcome


@pytest.mark.parametrize("kind", STOPS_AFTER_A_DEPLOY)
def test_check_has_the_whole_advice(kind, scene, taskq, monkeypatch):
    module = ModuleType("stopping_shop")
    module.app = scene.app
    monkeypatch.setitem(sys.modules, module.__name__, module)
    stop = kind(scene)
    scene.start(lambda: stop.job())

    scene.is_deployed = True
    assert kind.last_words in one_line(taskq("check", "stopping_shop:app").stdout)


def test_a_later_failure_does_not_get_the_advice_of_an_earlier_stop(scene):
    stop = ReorderedLoop(scene)
    task_id = stop_workflow(scene, stop)

    stop.job = lambda: 1 / 0
    assert scene.redrive().startswith("DEAD")
    assert advice_in_web_ui(scene, task_id)["stop"] == ""
