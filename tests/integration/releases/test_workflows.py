"""Workflows that a release has begun finish on the present code without repeating a step, and the
other way round. `workflows_program.py` has them: one for each kind of wait, and for cancels."""

import runpy
import shutil
from collections import defaultdict
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import taskq
from chaos.live.node import LiveNode
from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from taskq.commands import GetCluster, UpgradeCluster
from taskq.levels import LEVEL_MAX
from tests.integration.app.lab import Lab
from tests.integration.workflows.test_patterns import started
from tests.nodes import bring_up
from tests.waiting import until

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("workflows_program.py")
RELEASE = RELEASES["0.3.0"]

# By workflow: its last state, and its effects after "begin", sorted.
ENDS = {
    "sleep": "COMPLETED end",
    "signal": "COMPLETED end",
    "signal_in_time": "COMPLETED end",
    "signal_too_late": "COMPLETED end",
    "one_child": "COMPLETED a end",
    "gather": "COMPLETED a b c end",
    "first": "COMPLETED a end",
    "retry": "COMPLETED a end",
    "restart": "COMPLETED end",
    "branches": "COMPLETED a b c d end",
    "fallback": "COMPLETED a end",
    "graph": "COMPLETED a end",
    "cancel_unheard": "CANCELLED end undo-wait",
    "cancel_at_wait": "CANCELLED end undo-sleep",
    "cancel_in_except": "CANCELLED end undo-refund",
    "cancel_in_branch": "CANCELLED end undo",
    "cancel_in_listener": "CANCELLED undo",
}
# The versions raise these cancels at different places. The one that has raised it decides.
ENDS_IF_BEGUN_BY = {
    "old": {
        "cancel_in_undo": "CANCELLED end undo-refund",
        "cancel_at_now": "CANCELLED end undo-now",
    },
    "new": {
        "cancel_in_undo": "CANCELLED end refund undo-sleep",
        "cancel_at_now": "CANCELLED end undo-step",
    },
}
ENDS_IF_BEGUN_BY["0.4.0"] = ENDS_IF_BEGUN_BY["new"]
ENDS_IF_BEGUN_BY["0.5.0"] = ENDS_IF_BEGUN_BY["new"]


@pytest.fixture(scope="module")
def versions(tmp_path_factory):
    """The variables of a process of each version."""
    try:
        return {
            "old": environment(RELEASE.unpack(tmp_path_factory.mktemp("release"))),
            "0.4.0": environment(RELEASES["0.4.0"].unpack(tmp_path_factory.mktemp("release"))),
            "0.5.0": environment(RELEASES["0.5.0"].unpack(tmp_path_factory.mktemp("release"))),
            "new": {},
        }
    except NoHistory as error:
        pytest.skip(str(error))


class Site:
    """A node that a release has founded, workers, and the workflows by their names."""

    def __init__(self, folder, versions, stack, founder="old"):
        self.folder, self.versions, self.handles = folder, versions, {}
        self.node = LiveNode(folder / "node")
        stack.callback(self.node.kill)
        self.start_node(founder)
        self.lab = stack.enter_context(closing(Lab(folder, self.node.url)))
        self.client = self.lab.client
        shutil.copy(PROGRAM, folder / "flows.py")

    def start_node(self, version):
        self.node.environment = self.versions[version]
        bring_up(self.node)

    def upgrade(self, level):
        self.node.kill()
        self.start_node("new")
        if level > RELEASE.level:
            self.client.call(UpgradeCluster())
        assert self.client.call(GetCluster()).level == level

    def work(self, version, **variables):
        variables |= {"VERSION": version, **self.versions[version]}
        return self.lab.work("flows:app", "--executor=thread", *self.queues, **variables)

    def begin(self, version, program):
        """Lets a worker run each workflow up to its first wait."""
        names = [*ENDS, *ENDS_IF_BEGUN_BY[version]]
        self.queues = [f"--queue={name}" for name in ("open", *names)]
        for name in names:
            self.handles[name] = (program[name]() if name == "graph" else program[name]).submit()
        worker = self.work(version)
        until(
            lambda: len(self.effects()) == len(names) and not self.client.stats().states["leased"],
            within_secs=30,
        )
        worker.terminate()
        assert worker.wait(30) == 0
        self.handles["cancel_unheard"].cancel()
        assert not [name for name, handle in self.handles.items() if handle.status().finished]

    def finish(self, *versions):
        for name, handle in self.handles.items():
            taskq.Signal("go").send(handle)
            self.client.resume_queue(name)
        for version in versions:
            self.work(version, **{"TAKES_TURNS": "1"} if len(versions) > 1 else {})
        until(
            lambda: all(handle.status().finished for handle in self.handles.values()),
            within_secs=30,
        )

    def effects(self):
        """By workflow, the version and the name of each effect."""
        found, file = defaultdict(list), self.folder / "effects"
        for name, *effect in map(str.split, file.read_text().splitlines() if file.exists() else []):
            found[name].append(effect)
        return found

    def ends(self):
        ends = {}
        for name, (_, *later) in self.effects().items():
            status = self.handles[name].status()
            error = [status.error] if status.state.name == "DEAD" else []
            ends[name] = " ".join([status.state.name, *sorted(what for _, what in later), *error])
        return ends


@pytest.mark.parametrize(
    ("begins", "level", "finish"),
    [
        ("old", LEVEL_MAX, "new"),
        ("0.4.0", LEVEL_MAX, "new"),
        ("0.5.0", LEVEL_MAX, "new"),
        ("old", RELEASE.level, "new"),
        ("old", LEVEL_MAX, "old and new"),
        ("new", LEVEL_MAX, "old"),
        ("new", RELEASE.level, "old and new"),
    ],
)
def test_begun_workflows_finish_without_repeating_a_step(
    tmp_path, monkeypatch, versions, begins, level, finish
):
    with ExitStack() as stack:
        site = Site(tmp_path, versions, stack, "old" if begins == "new" else begins)
        monkeypatch.setenv("TASKQ_URL", site.node.url)
        program = runpy.run_path(str(PROGRAM))
        stack.enter_context(program["app"])
        if begins == "new":
            site.upgrade(level)
        site.begin(begins, program)
        if begins != "new":
            site.upgrade(level)
        site.finish(*finish.split(" and "))

        assert site.ends() == ENDS | ENDS_IF_BEGUN_BY[begins]
        effects = site.effects().values()
        assert all(one[0] == [begins, "begin"] for one in effects)
        enders = {version for one in effects for version, what in one if what == "end"}
        assert enders == set(finish.split(" and "))


def test_talking_names_the_upgrade_below_level_4_and_loses_nothing(tmp_path, versions):
    with ExitStack() as stack:
        site = Site(tmp_path, versions, stack)
        shop = started(site.lab, site.node.url)
        stack.enter_context(shop.app)
        shop.added.send(cart := shop.cart.submit("ann"), 3, key="first")
        greeting = shop.greeting.submit()
        until(lambda: "The values of task" in site.lab.log(), within_secs=30)
        for level in (3, LEVEL_MAX):  # the node of 0.3.0 answers first, and then ours at level 3
            for call in (
                lambda: cart.result(timeout=30),
                lambda: shop.added.send(shop.cart.spec("bob"), 1, start=True),
                lambda: shop.added.ask(greeting, 1),
                lambda: shop.text.get(greeting),
            ):
                with pytest.raises(taskq.TaskqError, match="taskq cluster upgrade"):
                    call()
            site.upgrade(level)
        site.client.actions.redrive([cart.id])
        assert shop.added.ask(cart, 4, timeout=30) == 7
        shop.go_on.send(greeting)
        assert list(shop.text.watch(greeting, timeout=30))[-1] == "goodbye"


LEVEL_5_PROGRAM = """
import taskq

app = taskq.App(queue="shop")
go = taskq.Signal("go")
refund = app.task(name="refund")(lambda: None)

@app.workflow(name="order")
def order():
    taskq.undo(refund.spec())
    go.wait()
    taskq.rollback("refunded")

@app.workflow(name="mails")
def mails():
    go.wait()
    return [taskq.step("mail", str, user) for user in "ab"]
"""


def test_undos_and_repeated_names_need_level_5_and_a_new_worker(tmp_path, monkeypatch, versions):
    with ExitStack() as stack:
        site = Site(tmp_path, versions, stack, "0.4.0")
        site.queues = []
        (tmp_path / "flows.py").write_text(LEVEL_5_PROGRAM)
        monkeypatch.setenv("TASKQ_URL", site.node.url)
        program = runpy.run_path(str(tmp_path / "flows.py"))
        stack.enter_context(program["app"])
        worker = site.work("new")
        order = program["order"].submit()
        early = program["mails"].submit()
        with pytest.raises(taskq.TaskFailed, match="taskq cluster upgrade"):
            order.result(timeout=30)
        until(lambda: early.status().suspended, within_secs=30)

        site.upgrade(LEVEL_MAX)
        late = program["mails"].submit()
        for handle in (early, late):
            program["go"].send(handle)
        assert late.result(timeout=30) == ["a", "b"]
        with pytest.raises(taskq.TaskFailed, match="'mail' is used twice"):
            early.result(timeout=30)

        site.client.actions.redrive([order.id])
        until(lambda: order.status().suspended, within_secs=30)
        worker.terminate()
        worker.wait(30)
        worker = site.work("0.4.0")
        program["go"].send(order)
        until(lambda: order.status().waits.code == "unknown_name", within_secs=30)
        worker.terminate()
        site.work("new")
        assert order.result(timeout=30) == "refunded"


SHIELDED_PROGRAM = """
import pathlib
import taskq

app = taskq.App(queue="shop")
go = taskq.Signal("go")

def record(effect):
    with open("effects", "a") as file:
        file.write(f"order {effect}\\n")

refund = app.task(name="refund")(lambda: record("refund"))

@app.workflow(name="order", max_retries=0)
def order():
    taskq.step("mail", record, "mail")
    with taskq.shield():
        taskq.step("charge", record, "charge")
        taskq.undo(refund.spec())
    go.wait()
    taskq.step("ship", lambda: record(pathlib.Path("parcel").read_text()))
"""


@pytest.mark.parametrize(("begins", "ends"), [("new", "new"), ("0.5.0", "new"), ("new", "0.5.0")])
def test_an_undo_in_a_shield_works_on_a_node_of_0_5(tmp_path, monkeypatch, versions, begins, ends):
    with ExitStack() as stack:
        site = Site(tmp_path, versions, stack, "0.5.0")
        site.queues = []
        (tmp_path / "flows.py").write_text(SHIELDED_PROGRAM)
        monkeypatch.setenv("TASKQ_URL", site.node.url)
        program = runpy.run_path(str(tmp_path / "flows.py"))
        stack.enter_context(program["app"])
        worker = site.work(begins)
        order = program["order"].submit()
        until(lambda: order.status().suspended, within_secs=30)
        assert order.status().redrive_from == ""
        worker.terminate()
        worker.wait(30)

        site.work(ends)
        program["go"].send(order)
        until(lambda: order.status().finished, within_secs=30)
        (tmp_path / "parcel").write_text("ship")
        if begins == ends:
            with pytest.raises(taskq.RequestRefused, match="up to charge"):
                site.client.steps.redrive(order.id, from_step="go")
        with pytest.raises(taskq.TaskqError, match="taskq cluster upgrade"):
            site.client.steps.redrive(order.id, from_step="charge", keep_keys=True)
        site.client.steps.redrive(order.id, from_step="charge")
        order.result(timeout=30)
        effects = [effect for (effect,) in site.effects()["order"]]
        assert effects == ["mail", "charge", "refund", "charge", "ship"]
