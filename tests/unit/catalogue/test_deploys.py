"""Which functions the cluster has. `Leader` checks the state, and a restart, after every entry."""

from hashlib import sha256

import pytest

from cluster.server.access.scope import Scope
from taskq.commands import DeregisterWorker, RegisterWorker
from taskq.machine.catalogue import memory
from taskq.messages.catalogue import (
    DeleteFunction,
    Function,
    ListFunctions,
    Published,
    PublishFunctions,
    digest_only,
)
from tests.unit.schedules.leader import Leader, mistakes


def release(code, names, app="shop", queue="q", module="shop", **more):
    """Each letter of `names` is a function, whose definition is `code`."""
    functions = [Function(queue, name, module, code.encode()) for name in names]
    digest = sha256(repr(functions).encode()).digest()
    return PublishFunctions(
        app, digest, functions, fingerprint=code.encode(), imported=[module], **more
    )


class Cluster(Leader):
    def start(self, command, worker=1):
        self.wall += 1_000
        command = command._replace(worker_id=bytes([worker]) * 16)
        self.apply(RegisterWorker(command.worker_id, "", 1, 1_000))
        answer = self.apply(digest_only(command))
        return self.apply(command) if answer.wanted else answer

    def stop(self, worker):
        self.apply(DeregisterWorker(bytes([worker]) * 16))

    def has(self, queue=None, scope=None):
        found, after = [], b""
        while after is not None:
            page, after = self.machine.ask(ListFunctions(queue, after, limit=2), scope)
            found += [one.name + one.definition.decode() for one in page]
        return " ".join(found)


@pytest.fixture
def cluster():
    return Cluster(4)


def test_a_deploy_and_its_rollback(cluster):
    old, new = release("1", "abc"), release("2", "abd")
    cluster.start(old)
    cluster.start(new, worker=2)
    cluster.start(new, worker=3)
    for worker in (2, 3):
        assert cluster.start(old) == Published(outdated=True, repeat=True)
        assert cluster.has() == "a2 b2 d2"
        cluster.stop(worker)
    assert (cluster.start(old).changed, cluster.has()) == (4, "a1 b1 c1")
    assert (cluster.start(new).changed, cluster.has()) == (4, "a2 b2 d2")


def test_a_running_worker_takes_over_from_a_cancelled_rollout(cluster):
    def is_wanted():
        return cluster.apply(digest_only(old)._replace(again=True)).wanted

    cluster.start(old := release("1", "a", worker_id=b"\1" * 16))
    assert not is_wanted()
    cluster.start(release("2", "b"), worker=2)
    assert not is_wanted()
    cluster.stop(2)
    assert is_wanted()
    cluster.apply(old)
    assert (cluster.has(), is_wanted()) == ("a1", False)


def test_a_lower_version_needs_force(cluster):
    cluster.start(release("2", "ab", version="2"))
    assert cluster.start(release("1", "a", version="1")) == Published(outdated=True)
    cluster.apply(release("1", "c", version="1", force=True))
    assert cluster.has() == "c1"


def test_only_a_change_is_sent_and_written(cluster):
    cluster.apply(command := release("1", "ab"))
    before = {key: one for key, one in cluster.view.values.items() if key[:1] == memory.FAMILY}
    assert cluster.apply(digest_only(command)) == cluster.apply(command) == Published()
    assert all(cluster.view.values[key] is one for key, one in before.items())
    cluster.apply(DeleteFunction("q", "b"))
    assert (cluster.has(), cluster.start(command).changed, cluster.has()) == ("a1", 1, "a1 b1")


def test_two_apps_with_a_common_function(cluster):
    cluster.start(release("1", "ax"))
    cluster.start(release("1", "bx", app="mail"))
    cluster.start(release("2", "b", app="mail"))
    assert cluster.has() == "a1 b2 x1"
    cluster.start(release("3", "a"))
    assert cluster.has() == "a3 b2"


def test_apps_of_one_name_and_one_code_in_two_queues(cluster):
    for code, names, queue in ("1", "ab", "default"), ("1", "ab", "test"), ("7", "xy", "default"):
        cluster.start(release(code, names, queue=queue))
    cluster.start(release("2", "a", queue="test"))
    assert (cluster.has("default"), cluster.has("test")) == ("a1 b1 x7 y7", "a2")


@pytest.mark.parametrize("is_first", [False, True])
def test_a_task_in_the_queue_of_a_namesake_does_not_replace_that_app(cluster, is_first):
    cluster.start(release("1", "ab", queue="mail"))
    if not is_first:
        cluster.start(release("7", "xy", queue="sms"), worker=2)
    new = release("8", "xy", queue="sms")
    cluster.start(new._replace(functions=[*new.functions, Function("mail", "z", "shop")]), worker=2)
    assert cluster.has() == "a1 b1 z x8 y8"


@pytest.mark.parametrize("module", ["shop", "moved"])
def test_a_deploy_that_renames_all_functions(cluster, module):
    cluster.start(old := release("1", "ab"))
    cluster.start(release("2", "xy", module=module), worker=2)
    assert (cluster.start(old).outdated, cluster.has()) == (True, "x2 y2")
    cluster.stop(2)
    assert (cluster.start(old).outdated, cluster.has()) == (False, "a1 b1")


def test_a_module_that_is_not_imported_keeps_its_functions(cluster):
    first = release("1", "ab")
    cluster.start(first._replace(functions=[*first.functions, Function("v", "c", "videos")]))
    cluster.start(release("2", "ab", unloaded=["videos"]))
    assert cluster.has() == "a2 b2 c"
    cluster.start(release("3", "ab"))
    assert cluster.has() == "a3 b3"


def test_a_tenant_sees_and_fills_only_its_share(cluster, monkeypatch):
    monkeypatch.setattr(memory, "SHARE_SIZE_MAX", 5_000)
    for tenant in "abc":
        cluster.start(release(tenant, "xyz", queue=f"{tenant}.q", tenant=f"{tenant}.*"))
    assert cluster.start(release("2", "vwxyz", queue="a.q", tenant="a.*")).code == "WRONG_STATE"
    assert cluster.has(scope=Scope("[ac].*")) == "xa ya za xc yc zc"
    monkeypatch.setattr(memory, "CATALOGUE_SIZE_MAX", 13_000)
    assert cluster.start(release("1", "abc")).code == "WRONG_STATE"


def test_a_lost_record_is_noticed_and_a_retired_app_leaves_none(cluster):
    def own():
        return [key for key in cluster.view.values if key[:1] == memory.FAMILY]

    cluster.start(release("1", "a"))
    assert len(own()) == 4
    for lost in own():
        assert mistakes({key: one for key, one in cluster.view.values.items() if key != lost})
    cluster.apply(DeleteFunction("q", "a"))
    assert own() == [memory.COUNTS]
