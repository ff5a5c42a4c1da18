"""From feature level 5 on, an app has the schedules of the code that is running."""

from itertools import permutations

import pytest

from cluster.server.access.scope import Scope
from taskq.commands import DeregisterWorker, Heartbeat, RaiseLevel, RegisterWorker, ReportDeploy
from taskq.machine.schedules import roster
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.programs import ROLLBACK_MS
from taskq.messages.catalogue import Function, ListFunctions, PublishFunctions
from taskq.messages.schedules import (
    DeclareWorker,
    PauseSchedule,
    PutSchedule,
    ResumeSchedule,
    ReviewWorker,
    Rival,
)
from tests.unit.schedules.leader import Leader
from tests.unit.schedules.test_releases import code

ONE = code("1", "ab")
TWO = code("2", "bc", cron="@hourly")


class Cluster(Leader):
    """Its workers declare again whenever they are asked to, as real ones do."""

    def __init__(self, level=5):
        super().__init__(level)
        self.reviewing = {}  # worker id -> its declaration, and when it started
        self.answer = None

    def register(self):
        self.wall += 10_000
        worker_id = self.wall.to_bytes(16)
        self.do(RegisterWorker(worker_id, "w", 1, 60_000))
        return worker_id

    def start(self, release, node_id="", **more):
        worker_id = self.register()
        if node_id:
            self.do(ReportDeploy(worker_id, node_id))
        command = DeclareWorker(*release, served=release.queues)
        command = command._replace(worker_id=worker_id, **more)
        self.reviewing[worker_id] = command, self.wall
        self.answer = self.do(command)
        self.review()
        return worker_id

    def start_released(self, release):
        """Starts a worker of version 0.4.0, which declares once."""
        worker_id = self.register()
        self.answer = self.do(release._replace(worker_id=worker_id))
        self.review()
        return worker_id

    def retire(self, worker_id):
        command, _ = self.reviewing[worker_id]
        self.do(DeclareWorker(command.app, [], worker_id=worker_id, stopping=True))
        self.review()

    def stop(self, worker_id):
        self.kill(worker_id)
        self.do(DeregisterWorker(worker_id))
        self.review()

    def kill(self, worker_id):
        self.reviewing.pop(worker_id, None)

    def ask(self, worker_id, scope=None):
        command, _ = self.reviewing[worker_id]
        return self.machine.ask(ReviewWorker(command.app, worker_id), scope)

    def review(self):
        self.wall += 5_000
        for _ in range(2):
            for worker_id, (command, began) in self.reviewing.items():
                if self.ask(worker_id).wanted:
                    self.do(command._replace(age_ms=self.wall - began))
        assert not any(self.ask(worker_id).wanted for worker_id in self.reviewing)

    @property
    def names(self):
        return "".join(self.machine.state.memory(Schedules).names)


@pytest.fixture
def cluster():
    return Cluster()


def test_a_deploy_a_rollback_and_a_roll_forward_on_two_machines(cluster):
    workers = [cluster.start(ONE), cluster.start(ONE)]
    for release, names, cron in (
        (TWO, "bc", "@hourly"),
        (ONE, "ab", "@daily"),
        (TWO, "bc", "@hourly"),
    ):
        for machine in (0, 1):
            cluster.stop(workers[machine])
            workers[machine] = cluster.start(release)
            assert cluster.names in ("ab", "bc")
        assert (cluster.names, cluster.get("b").cron) == (names, cron)


def test_a_straggler_that_restarts_undoes_nothing(cluster):
    straggler = cluster.start(ONE)
    cluster.start(TWO)
    revision = cluster.machine.state.memory(Schedules).revision
    cluster.stop(straggler)
    cluster.start(ONE)
    assert cluster.answer.outdated
    assert (cluster.names, cluster.machine.state.memory(Schedules).revision) == ("bc", revision)


def test_a_cancelled_rollout_needs_no_new_worker(cluster):
    cluster.start(ONE)
    cluster.stop(cluster.start(TWO))
    assert cluster.names == "ab"


def test_a_release_that_comes_and_goes_between_two_reviews(cluster):
    cluster.start(ONE)
    worker_id = cluster.register()
    cluster.do(TWO._replace(worker_id=worker_id))
    cluster.stop(worker_id)
    assert cluster.names == "ab"


@pytest.mark.parametrize(("lasts_ms", "names"), [(0, "bc"), (ROLLBACK_MS, "ab")])
def test_a_rollback_that_has_lasted_is_safe_from_stragglers(cluster, lasts_ms, names):
    cluster.start(ONE)
    cluster.stop(cluster.start(TWO))
    cluster.wall += lasts_ms
    cluster.start(TWO)
    assert cluster.names == names


@pytest.mark.parametrize("order", list(permutations(range(2))))
def test_the_latest_of_the_remaining_releases_counts(cluster, order):
    workers = [cluster.start(ONE), cluster.start(TWO)]
    last = cluster.start(code("3", "d"))
    cluster.reviewing = {workers[place]: cluster.reviewing[workers[place]] for place in order}
    cluster.stop(last)
    assert cluster.names == "bc"


def test_a_worker_that_is_stopping_declares_nothing(cluster):
    cluster.start(ONE)
    retiring = cluster.start(TWO)
    cluster.retire(retiring)
    cluster.do(cluster.reviewing[retiring][0])  # it was under way
    assert cluster.names == "ab"
    assert not cluster.do(Heartbeat(retiring, [])).stop  # that would limit its last tasks


def test_the_schedules_stay_while_all_workers_are_down(cluster):
    cluster.stop(cluster.start(ONE))
    cluster.stop(cluster.start(TWO))
    assert cluster.names == "bc"
    cluster.start(ONE)
    assert cluster.names == "ab"
    assert "earlier release again" in cluster.answer.warnings[0]


@pytest.mark.parametrize("is_killed", [False, True])
def test_under_taskq_up_each_worker_counts_at_once(cluster, is_killed):
    off = code("1", "")
    renamed = code("3", "z", tasks="u", queue="other", home="store")
    for release in ONE, TWO, ONE, off, ONE, TWO, renamed, ONE:
        worker_id = cluster.start(release, is_local=True)
        assert cluster.names == "".join(put.name for put in release.schedules)
        if is_killed:
            cluster.kill(worker_id)


def test_under_taskq_up_the_old_worker_counts_again_if_the_new_one_ends(cluster):
    cluster.start(ONE, is_local=True)
    cluster.stop(cluster.start(TWO, is_local=True))
    assert cluster.names == "ab"


def test_under_taskq_up_a_reload_ends_the_wait_for_a_synced_release(cluster):
    cluster.start(ONE, is_local=True)
    cluster.do(TWO)
    cluster.review()
    assert cluster.names == "bc"
    cluster.start(ONE, is_local=True)
    assert cluster.names == "ab"


def test_under_taskq_up_a_machine_that_missed_a_deploy_does_not_undo_it():
    cluster = Cluster(level=6)
    for node_id in "node1", "node2":
        cluster.start(ONE, node_id, is_local=True)
    cluster.start(TWO, "node1", is_local=True)
    cluster.start(ONE, "node2", is_local=True)
    assert cluster.answer.outdated
    assert cluster.names == "bc"


def test_under_taskq_up_a_rollback_takes_effect_with_the_last_machine():
    cluster = Cluster(level=6)
    for release in ONE, TWO:
        for node_id in "node1", "node2":
            cluster.start(release, node_id, is_local=True)
    cluster.start(ONE, "node1", is_local=True)
    assert cluster.names == "bc"
    cluster.start(ONE, "node2", is_local=True)
    assert "earlier release again" in cluster.answer.warnings[0]
    assert cluster.names == "ab"


@pytest.mark.parametrize("node_id", ["", "node1"])
def test_under_taskq_up_on_one_machine_a_rollback_after_a_kill_takes_effect_at_once(node_id):
    cluster = Cluster(level=6)
    for release in ONE, TWO:
        cluster.kill(cluster.start(release, node_id, is_local=True))
    cluster.start(ONE, node_id, is_local=True)
    assert cluster.names == "ab"


def test_under_taskq_up_on_two_machines_a_renamed_app_replaces_its_schedules():
    cluster = Cluster(level=6)
    for node_id in "node1", "node2":
        cluster.start(ONE, node_id, is_local=True)
    renamed = code("3", "z", tasks="u", queue="other", home="store")
    cluster.start(renamed, "node1", is_local=True)
    assert cluster.names == "z"


def test_a_setting_switches_a_schedule_off_when_no_worker_has_it_on(cluster):
    workers = [cluster.start(ONE), cluster.start(ONE)]
    cluster.start(code("1", "a"))
    assert "other settings still declares them: b" in cluster.answer.warnings[0]
    cluster.stop(workers[0])
    assert cluster.names == "ab"
    cluster.stop(workers[1])
    assert cluster.names == "a"


def test_a_straggler_with_old_settings_does_not_change_a_timing_back(cluster):
    old = cluster.start(ONE)
    new = cluster.start(code("1", "ab", cron="@hourly"))
    cluster.stop(old)
    cluster.start(ONE)
    assert cluster.get("a").cron == "@hourly"
    cluster.stop(new)
    assert cluster.get("a").cron == "@daily"


def test_a_schedule_stays_unless_a_worker_sees_its_module(cluster):
    videos = cluster.start(code("1", "B", queue="videos", unloaded=["shop.A"]))
    cluster.start(code("1", "A", queue="mails", unloaded=["shop.B"]))
    cluster.stop(videos)
    assert cluster.names == "AB"
    cluster.start(code("1", "", queue="videos", imported=["shop.B"], unloaded=["shop.A"]))
    assert cluster.names == "A"


def test_an_image_for_one_service_leaves_the_schedules_of_the_others(cluster):
    shared = ["q x", "q y", "q z"]
    cluster.stop(cluster.start(code("A", "A", queue="mails")._replace(tasks=shared)))
    cluster.start(code("B", "B", queue="videos")._replace(tasks=shared))
    assert cluster.names == "AB"


def test_other_schedules_are_never_touched(cluster):
    cluster.put("h", cron="@weekly")
    cluster.stop(cluster.start(code("9", "m", app="mail")))
    cluster.stop(cluster.start(code("8", "n", tasks="uvw")))  # unrelated, but of the same name
    for release in ONE, code("2", "hm"), ONE:
        cluster.start(release, is_local=True)
    assert (cluster.names, cluster.get("h").cron) == ("abhmn", "@weekly")


@pytest.mark.parametrize("is_local", [False, True])
def test_a_lower_version_counts_only_by_force(cluster, is_local):
    low = ONE._replace(version="1")
    cluster.stop(cluster.start(TWO._replace(version="2"), is_local=is_local))
    cluster.start(low, is_local=is_local)
    assert (cluster.answer.outdated, cluster.names) == (True, "bc")


def test_running_workers_do_not_undo_a_forced_rollback(cluster):
    low = ONE._replace(version="1")
    cluster.start(TWO._replace(version="2"))
    cluster.do(low._replace(force=True))
    cluster.review()
    cluster.start(low)
    assert cluster.names == "ab"


def test_a_pause_outlasts_the_removal_of_its_schedule(cluster):
    cluster.start(ONE)
    cluster.do(PauseSchedule("a", "audit"))
    later = cluster.start(TWO)
    cluster.stop(later)
    assert (cluster.get("a").paused, cluster.get("a").note) == (True, "audit")
    cluster.do(ResumeSchedule("a"))
    cluster.stop(cluster.start(TWO))
    assert not cluster.get("a").paused


def test_a_pause_follows_a_new_name(cluster):
    def named(name):
        return code(name, "a")._replace(schedules=[PutSchedule(name, "q", "shop.a", "@daily")])

    cluster.start(named("old"))
    cluster.do(PauseSchedule("old"))
    later = cluster.start(named("new"))
    assert cluster.get("new").paused
    assert "Still paused" in cluster.answer.warnings[0]
    cluster.do(ResumeSchedule("new"))
    cluster.stop(later)
    assert not cluster.get("old").paused


def test_a_pause_that_cannot_move_gets_a_warning(cluster):
    def with_function(name):
        schedule = PutSchedule(name, "q", f"shop.{name}", "@daily")
        return code(name, "a")._replace(schedules=[schedule])

    cluster.start(with_function("old"))
    cluster.do(PauseSchedule("old"))
    cluster.start(with_function("new"))
    assert not cluster.get("new").paused
    assert "Deleted while paused: old." in cluster.answer.warnings[0]


def test_workers_of_earlier_versions_take_part(cluster):
    released = cluster.start_released(ONE)
    cluster.start(code("1", "a"))
    assert cluster.names == "ab"
    later = cluster.start_released(TWO)
    assert cluster.names == "bc"
    cluster.stop(released)
    cluster.stop(later)
    assert cluster.names == "a"


def test_a_worker_from_before_the_upgrade_keeps_its_schedules():
    cluster = Cluster(4)
    released = cluster.start_released(ONE)
    assert cluster.machine.ask(ReviewWorker("shop", released)).code == "UNKNOWN_MESSAGE"
    assert not any(key.startswith(roster.ROSTER) for key in cluster.view.values)
    cluster.level = 5
    cluster.do(RaiseLevel(5))
    worker_id = cluster.register()
    off = code("1", "a", worker_id=worker_id)
    assert cluster.do(off).kept == ["b"]
    cluster.stop(released)
    assert cluster.machine.ask(ReviewWorker("shop", worker_id)).wanted
    assert cluster.do(off).dropped == ["b"]


def test_the_roster_is_bounded_and_comes_to_rest(cluster, monkeypatch):
    monkeypatch.setattr(roster, "GROUP_COUNT_MAX", 3)
    monkeypatch.setattr(roster, "WORKER_COUNT_MAX", 2)
    for number in range(5):
        for _ in range(3):
            cluster.start(code(str(number), "a"))
    groups = cluster.machine.state.memory(Schedules).rosters.load("shop").groups
    assert [len(group.workers) for group in groups] == [2, 2, 2]


def test_the_functions_follow_the_same_deploys(cluster):
    def deploy(release, name):
        worker_id = cluster.start(release, is_local=True)
        functions = [Function("default", name, "shop")]
        command = PublishFunctions("shop", name.encode(), functions, worker_id=worker_id)
        cluster.do(command._replace(fingerprint=release.fingerprint))
        return [function.name for function in cluster.machine.ask(ListFunctions()).functions]

    assert [deploy(ONE, "f"), deploy(TWO, "g"), deploy(ONE, "f")] == [["f"], ["g"], ["f"]]


def test_both_apps_learn_that_they_serve_the_same_tasks(cluster):
    production = cluster.start(code("1", "", app="production"))
    staging = cluster.start(code("1", "", app="staging"))
    cluster.replace()
    assert cluster.ask(production).rivals == [Rival("staging", "q")]
    assert cluster.ask(staging).rivals == [Rival("production", "q")]
    assert cluster.ask(staging, Scope("other")).rivals == []
    cluster.retire(production)
    assert cluster.ask(staging).rivals == []


@pytest.mark.parametrize(
    "other", [{"app": "shop"}, {"served": ["elsewhere"]}, {"tasks": ["q u", "q v"]}]
)
def test_no_rival_without_another_name_the_same_queue_and_a_common_task(cluster, other):
    first = cluster.start(code("1", ""))
    second = cluster.start(code("2", "", app="blog"), **other)
    assert cluster.ask(first).rivals == cluster.ask(second).rivals == []


def test_an_app_that_gets_a_name_at_a_reload_is_not_its_own_rival(cluster):
    cluster.start(ONE, is_local=True)
    assert cluster.ask(cluster.start(ONE, app="store", is_local=True)).rivals == []


def test_a_withdrawal_without_a_worker_does_not_block_sync(cluster):
    cluster.do(ONE)
    cluster.do(DeclareWorker("shop", [], stopping=True))
    assert cluster.do(TWO).dropped == ["a"]
