"""`DeclareRelease`: the code that was deployed last counts, and nothing is deleted on a guess."""

from itertools import combinations

import pytest
from packaging.version import Version

from cluster.server.access.scope import Scope, refusal_of
from taskq.commands import DeregisterWorker, RegisterWorker
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.versions import compare
from taskq.messages.schedules import (
    DeclareRelease,
    DeclareSchedules,
    PauseSchedule,
    PutSchedule,
)
from tests.unit.schedules.leader import Leader

PEP_440 = [
    "0.9",
    "1.dev0",
    "1.0a1.dev1",
    "1.0a1",
    "1.0a1.post1",
    "1.0b2",
    "1.0rc1",
    "1.0rc10",
    "1.0",
    "1.0+abc",
    "1.0+abc.5",
    "1.0+5",
    "1.0.post1.dev2",
    "1.0.post1",
    "1.0-2",
    "1.0.1",
    "1.9",
    "v1.10",
    "2027.1",
    "1!0.1",
]
OTHER_ORDERS = [
    "v1.4rc1-9-g1a2b3c4 v1.4 v1.4-5-gffffff0 v1.4-12-g0000001-dirty v1.4.1 v1.4.1-1-g1234567",
    "1.4+build7 1.4+build10 1.4+5.g1a2b3c4 1.4+12.g0a2b3c4.dirty 1.5.dev3+gf00ba47.d20270101",
    "1.0.0-alpha.1 1.0.0-beta.2 1.0.0-rc.1 1.0.0 1.1.0-SNAPSHOT 1.1.0",
    "1.4.0-SNAPSHOT 1.4 1.4.1-SNAPSHOT",
    "shop-1.9 shop-1.9-3-gabcdef0 shop-1.10",
    "2026-12-31 2027-01-04-f00ba47 2027-01-05",
]


@pytest.mark.parametrize("versions", [PEP_440, *map(str.split, OTHER_ORDERS)])
def test_versions_in_order(versions):
    for old, new in combinations(versions, 2):
        assert (compare(old, new), compare(new, old)) == (-1, 1), (old, new)
    assert sorted(PEP_440, key=Version) == PEP_440


@pytest.mark.parametrize(
    "pair",
    [
        *("1.4 V1.4.0", "v1.4 v1.4-dirty", "v1.4 v1.4-0-g1a2b3c4", "1.4-5-gaaaaaaa 1.4-5-gbbbbbbb"),
        *("9381205 4410273", "1.4+9381205 1.4+4410273"),
        *("1a2b3c4 9f00ba4", "123456a 1.0", "main-1a2b3c4 main-9f00ba4", "latest 1.0", " 1.0"),
    ],
)
def test_versions_without_an_order(pair):
    assert compare(*pair.split(" ")) == 0


def older_form(command: DeclareRelease) -> DeclareSchedules:
    """Returns the declaration as it stands in a log of feature level 2."""
    return DeclareSchedules._make(command[: len(DeclareSchedules._fields)])


def code(fingerprint, names, *, tasks="xyz", queue="q", cron="@daily", home="shop", **more):
    """Each letter of `names` is a schedule. A capital is in a module of its own, `shop.A`."""
    modules = [f"shop.{name}" if name.isupper() else home for name in names]
    return DeclareRelease(
        "shop",
        [
            PutSchedule(name, queue, f"{one}.{name}", cron)
            for name, one in zip(names, modules, strict=True)
        ],
        queues=[queue],
        fingerprint=fingerprint.encode(),
        tasks=[f"{queue} {task}" for task in tasks],
        modules=modules,
        imported=[home, *modules],
    )._replace(**more)


class Cluster(Leader):
    def __init__(self):
        super().__init__(3)
        self.started = 0

    def start(self, command):
        """A worker starts, a second after whatever was before."""
        self.started += 1
        self.wall += 1000
        worker_id = bytes([self.started]) * 16
        self.do(RegisterWorker(worker_id, "w", 1, 60_000))
        return self.do(command._replace(worker_id=worker_id))

    def stop(self, number):
        self.do(DeregisterWorker(bytes([number]) * 16))

    @property
    def names(self):
        return "".join(self.machine.state.memory(Schedules).names)


@pytest.fixture
def cluster():
    return Cluster()


@pytest.mark.parametrize("written", [1, 5, 9])
@pytest.mark.parametrize("versions", [("", ""), ("1", "1"), ("1", "2"), ("f00ba47", "1a2b3c4")])
def test_a_rolling_deploy_whatever_the_dates(cluster, versions, written):
    old = code("old", "ab", version=versions[0], written_wall_ms=5)
    cluster.start(old)
    cluster.do(PauseSchedule("b"))
    answer = cluster.start(code("new", "bc", version=versions[1], written_wall_ms=written))
    assert (answer.changed, answer.dropped, answer.warnings) == (["c"], ["a"], [])
    assert cluster.start(old).outdated
    assert cluster.do(older_form(old)).outdated
    assert (cluster.names, cluster.get("b").paused) == ("bc", True)


def test_the_first_schedule_survives_a_worker_from_before(cluster):
    for command in (code("old", ""), code("new", "a"), code("old", "")):
        cluster.start(command)
    assert cluster.names == "a"


def test_an_earlier_release_with_the_same_schedules_is_not_outdated(cluster):
    answers = [cluster.start(code(fingerprint, "a")) for fingerprint in ("old", "new", "old")]
    assert (answers[-1].outdated, answers[-1].repeat) == (False, False)


def test_a_rollback_counts_when_the_later_workers_have_ended(cluster):
    old, new = code("old", "a"), code("new", "ab", cron="@hourly")
    cluster.start(old)
    cluster.start(new)
    assert cluster.start(old).repeat
    cluster.stop(2)
    assert cluster.do(old).outdated  # no worker
    answer = cluster.do(old._replace(worker_id=bytes([3]) * 16))
    assert (answer.changed, answer.kept, len(answer.warnings)) == (["a"], ["b"], 2)
    assert cluster.start(old).kept == ["b"]
    assert cluster.start(new).changed == ["a"]


def test_a_forced_rollback_stays(cluster):
    old, new = code("old", "a"), code("new", "b")
    cluster.start(old)
    cluster.start(new)
    assert cluster.do(old._replace(force=True)).dropped == ["b"]
    assert cluster.start(new).outdated


def test_a_lower_version_needs_force(cluster):
    cluster.start(code("new", "b", version="1.4.post1"))
    cluster.stop(1)
    answer = cluster.start(code("old", "a", version="1.4"))
    assert (answer.outdated, answer.repeat, cluster.names) == (True, False, "b")


def test_a_revert_is_a_new_deploy(cluster):
    for written, (fingerprint, names) in enumerate([("old", "a"), ("new", "b"), ("old", "a")]):
        cluster.start(code(fingerprint, names, written_wall_ms=written))
    assert cluster.names == "a"


def test_workers_with_other_modules(cluster):
    def kinds(fingerprint):
        mails = code(fingerprint, "A", queue="mails", unloaded=["shop.B"])
        return mails, code(fingerprint, "B", queue="videos", unloaded=["shop.A"])

    assert [cluster.start(one).warnings for one in kinds("1")] == [[], []]
    first, second = map(cluster.start, kinds("2"))
    assert "does not import their modules: B" in first.warnings[0]
    assert (second.warnings, cluster.names) == ([], "AB")
    assert cluster.start(code("3", "A", queue="mails")).dropped == ["B"]  # its file is gone


@pytest.mark.parametrize(("version", "queues"), [("", ("mails", "videos")), ("1", ("q", "q"))])
def test_images_that_have_only_their_own_modules(cluster, version, queues):
    shared = {"tasks": ["q x", "q y", "q z"], "version": version}
    images = [
        code(name, name, queue=queue)._replace(**shared)
        for name, queue in zip("AB", queues, strict=True)
    ]
    answers = [cluster.start(image) for image in (*images, *images)]
    assert (cluster.names, answers[1].kept) == ("AB", ["A"])


def test_two_modules_with_one_name_for_their_schedules(cluster):
    cluster.start(code("1", "a", home="shop.mails", unloaded=["shop.videos"]))
    assert cluster.start(code("1", "a", home="shop.videos", unloaded=["shop.mails"])).taken == ["a"]


def test_the_same_code_with_other_settings(cluster):
    cluster.start(code("1", "ab"))
    answer = cluster.start(code("1", "a", cron="@hourly"))
    assert (answer.changed, answer.kept) == (["a"], ["b"])
    assert "App(version=...)" in answer.warnings[1]
    assert cluster.do(code("1", "a", tasks=["shop.b"])).dropped == ["b"]  # by `sync`


@pytest.mark.parametrize("queue", ["q", "other"])
def test_two_apps_of_one_name(cluster, queue):
    def blog(fingerprint, names):
        return code(fingerprint, names, tasks="uvw", queue=queue, version="1")

    cluster.start(code("shop 1", "ab", version="7"))
    assert cluster.start(blog("blog 0", "")).dropped == []
    answer = cluster.start(blog("blog 1", "acd"))
    assert (answer.taken, "App(name=...)" in answer.warnings[0]) == (["a"], True)
    assert cluster.start(blog("blog 2", "c")).dropped == ["d"]
    assert cluster.start(code("shop 2", "a", version="8")).dropped == ["b"]
    assert cluster.names == "ac"


def test_schedules_from_before_the_upgrade(cluster):
    cluster.do(older_form(code("", "abB", written_wall_ms=9)))
    answer = cluster.start(code("new", "a", unloaded=["shop.B"]))
    assert (answer.dropped, answer.kept) == (["b"], ["B"])


@pytest.mark.parametrize("order", [1, -1])
def test_workers_of_two_releases_declare_again_after_the_upgrade(cluster, order):
    old, new = code("old", "a", age_ms=90_000), code("new", "ab", cron="@hourly", age_ms=9_000)
    cluster.do(older_form(new))
    assert [cluster.start(one).dropped for one in (old, new)[::order]] == [[], []]
    assert cluster.start(old._replace(age_ms=0)).outdated
    assert (cluster.names, cluster.get("a").cron) == ("ab", "@hourly")


@pytest.mark.parametrize(("level", "outdated"), [(2, True), (3, False)])
def test_the_older_command_orders_versions_anew_at_level_3(level, outdated):
    leader = Leader(level)
    leader.do(older_form(code("", "a", version="1.4")))
    assert leader.do(older_form(code("", "b", version="1.4.post1"))).outdated == outdated


def test_a_limited_key_declares_only_for_its_queues(cluster):
    cluster.start(code("1", "a"))
    refusal = refusal_of(Scope("mail.*"), cluster.machine, code("2", "", queue="mail.out"))
    assert refusal.code == "PERMISSION_DENIED"


def test_a_probe_changes_nothing(cluster):
    cluster.start(code("1", "a"))
    before = cluster.view.values[b"Ushop"]
    assert cluster.do(DeclareRelease(code("2", "b").app, [], probe=True)).dropped == []
    assert (cluster.names, cluster.view.values[b"Ushop"]) == ("a", before)


def test_each_schedule_needs_its_module(cluster):
    assert cluster.do(code("1", "a", modules=[])).code == "INVALID_REQUEST"


def test_a_higher_version_may_rename_the_queue():
    leader = Leader(level=3)
    leader.do(code("old", "a", queue="old", version="1.0"))
    leader.do(code("new", "a", tasks="uvw", queue="new", version="2.0"))
    assert leader.get("a").queue == "new"
