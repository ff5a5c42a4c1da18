"""The broker in memory answers every request as the server of a node does.

Both ends are real on both sides: the node's sessions and dispatcher over the same machine, without
a disk; the same bytes go to both.
"""

from typing import Any

import pytest

from cluster.config import Config
from cluster.config.webhooks import Webhooks
from cluster.config_translation import settings_of
from cluster.gateway.webhooks.guard import Guard
from taskq import commands
from taskq.commands import TaskResult
from taskq.errors import Refusal
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.schedules import DeclareRelease, PutSchedule
from taskq.messages.steps import Child, PutSteps, ReadSteps
from taskq.protocol.codec import NO_REQUEST, Push, Reply
from taskq.protocol.connection import ClientConnection
from taskq.registry import MESSAGE_OF, MESSAGES, Sort
from taskq.testing.engine import Engine
from taskq.testing.session import MemorySession
from tests.unit.server.memory_replica import WALL_MS
from tests.unit.server.rig import Peer, Rig, claim, submit, task_id

WORKER = b"w" * 16


class Memory:
    """A client of the broker in memory, with the face of the rig's `Peer`."""

    def __init__(self, *, greet: bool = True) -> None:
        self.answers: dict[int, Any] = {}
        self.pushes: list[Any] = []
        self.connection = ClientConnection()
        self.hung_up = False
        engine = Engine(WALL_MS, {}, lambda wanted: self.session.cancel(*wanted[:2]))
        self.engine = engine
        self.session = MemorySession(
            engine, lambda query: None, self._read, self._hang_up, lambda secs, act: None
        )
        if greet:
            self.session.receive(self.connection.greet("test", None))

    def _hang_up(self) -> None:
        self.hung_up = True

    def _read(self, data: bytes) -> None:
        for event in self.connection.receive(data):
            if isinstance(event, Push):
                self.pushes.append(event.command)
            else:
                assert isinstance(event, Reply)
                if event.request_id == NO_REQUEST and not isinstance(event.value, Refusal):
                    continue
                assert event.request_id not in self.answers, "answered twice"
                self.answers[event.request_id] = event.value

    def ask(self, command: Any) -> Any:
        request_id, frame = self.connection.request(command)
        self.session.receive(frame)
        return self.answers.get(request_id)


def outcome(number: int, token: int, ok: bool = True, **fields: Any) -> TaskResult:
    return TaskResult(task_id(number), token, ok, **fields)


# In this order: every state and refusal that needs no time.
REQUESTS: list[Any] = [
    commands.RegisterWorker(WORKER, "w", 2),
    commands.CreateQueue("q", 1_000, 20_000),
    commands.CreateQueue("q", 1_000, 20_000),
    commands.CreateQueue("q", 7),
    submit(1),
    submit(1),
    submit(2, priority=255, payload=b"2", headers={"a": "b"}),
    submit(3, delay_ms=5_000),
    submit(4, payload=b"x" * 4_000_000),
    submit(5, priority=999),
    submit(6, delay_ms=1, run_at_wall_ms=1),
    commands.SubmitTasks([submit(7, "r"), submit(8, "r", max_retries=0), submit(1)]),
    claim(1, wait_ms=0, max_tasks=1),
    claim(1, wait_ms=0, max_tasks=1),
    claim(2, "r", "q", max_tasks=5),
    claim(3, wait_ms=0),
    commands.Heartbeat(WORKER, [1, 2, 99], 3, 500, 1_000),
    commands.ExtendLease(task_id(2), 1),
    commands.ExtendLease(task_id(2), 77),
    commands.CancelTask(task_id(2)),
    outcome(2, 1, result=b"done"),
    outcome(2, 1, result=b"done"),
    outcome(7, 99),
    commands.Nack(task_id(7), 2),
    commands.RunAgain(task_id(7), 99),
    outcome(8, 3, ok=False, error="no"),
    commands.TaskResults([outcome(1, 4), outcome(1, 4)]),
    commands.Ack(task_id(55), 1),
    commands.QueryStatus(task_id(2)),
    commands.QueryStatus(task_id(1), 10_000),
    commands.QueryStatus(task_id(55), 10_000),
    commands.CancelTask(task_id(3)),
    commands.ListTasks(),
    commands.ListTasks("r", 2, None, 1),
    commands.ListDead(),
    commands.ListFailures(),
    commands.ExplainTasks([task_id(number) for number in range(1, 9)]),
    commands.ExplainQueues(["q", "r", "s"]),
    commands.DescribeTask(task_id(8), 100),
    commands.GetHistory(),
    commands.FindTasks(bytes(16), task_id(9)),
    commands.ListTasks(newest=True),
    commands.GetHistory(["q", "s"]),
    commands.RedriveDead([task_id(8), task_id(1)]),
    commands.PutQueue("r", max_waiting=100),
    commands.PauseQueue("r"),
    claim(4, "r", wait_ms=0),
    commands.ClaimTask(WORKER, 5, 6, ["q"]),
    commands.ResumeQueue("r"),
    commands.PauseQueue("nowhere"),
    commands.PurgeQueue("r"),
    commands.DeleteDead([task_id(8)]),
    commands.DeleteQueue("r"),
    commands.DeleteQueue("q"),
    commands.ListQueues(),
    commands.ListUnknownTasks(),
    commands.ReportDeploy(WORKER, "node1", retired=True, deploy_error="ImportError: cart"),
    commands.ListWorkers(),
    commands.DeregisterWorker(WORKER),
    commands.GetStats(),
    commands.TransferLeadership(),
    commands.UpgradeCluster(),
    commands.AddMember("node2", "127.0.0.1:6380"),
    commands.RemoveMember("node1"),
    commands.Ping(),
    commands.Withdraw(1),
]

# What tells the nodes apart.
_NODE = {"node_id": "", "leader": "", "applied_index": 0, "members": [], "cluster_id": ""}
_NODE |= {"commit_index": 0}


def without_names(value: Any) -> Any:
    if isinstance(value, Refusal) and value.code == "WRONG_STATE":
        return value._replace(message="")
    if hasattr(value, "_replace"):
        return value._replace(**{n: v for n, v in _NODE.items() if n in value._fields})
    return value


def test_every_request_is_answered_as_by_a_node() -> None:
    rig = Rig()
    rig.replica.machine.state.settings = settings_of(Config())
    peer = rig.peer()
    memory = Memory()
    for number, request in enumerate(REQUESTS):
        theirs, ours = peer.ask(request), memory.ask(request)
        assert without_names(ours) == without_names(theirs), (number, request)
        assert theirs is not None, (number, request)
    assert memory.pushes == peer.pushes != []


def lenient_node() -> Peer:
    """A node whose settings allow every receiver here. It has no gateway, so nothing is sent."""
    rig = Rig()
    settings = Webhooks(allowed_hosts=("http://127.0.0.1", "http://*"), own_networks=("127.0.0.1",))
    rig.server.dispatcher.why_not_notify = Guard(settings).why_not
    return rig.peer()


INVALID_URLS = [
    "127.0.0.1/done",
    "ftp://127.0.0.1/",
    "http://",
    "http://*/",
    "http://ann:secret@127.0.0.1/",
    "http://127.0.0.1:0/",
    "http://127.0.0.1/a\nb",
    "http://127.1/",
    "http://bücher.test/",
    "http://0.0.0.0/",
]


def notifying(url: str) -> list[Any]:
    terms = {"notify": url}
    put = PutSchedule("s", "q", cron="* * * * *", terms=terms)
    batch = [NewTask(task_id(1), "q"), NewTask(task_id(2), "q", terms=terms)]
    return [Enqueue(batch), put, DeclareRelease("app", [put], modules=["app"])]


@pytest.mark.parametrize(
    "command",
    [
        *(command for url in INVALID_URLS for command in notifying(url)),
        PutSchedule("s", "q", cron="61 * * * *"),
        PutSchedule("s", "q", cron="0 0 30 2 *"),
        PutSchedule("s", "q", cron="* * * * *", timezone="Mars/Olympus"),
        DeclareRelease("app", [PutSchedule("s", "q", cron="never")], modules=["app"]),
        Enqueue([NewTask(task_id(1), "q", terms={"unknown": "1"})], atomic=True),
        commands.ClaimTask(WORKER, 1, 2, ["q"]),
        submit(1, "no spaces"),
        commands.Advance(),
        commands.RaiseLevel(1),
    ],
)
def test_an_invalid_request_is_refused_as_by_a_node(command: Any) -> None:
    theirs = lenient_node().ask(command)
    assert isinstance(theirs, Refusal)
    assert Memory().ask(command) == theirs


@pytest.mark.parametrize("command", notifying("http://127.0.0.1/done?order=7"))
def test_a_webhook_that_settings_can_allow_is_accepted(command: Any) -> None:
    assert not isinstance(lenient_node().ask(command), Refusal)
    assert not isinstance(Memory().ask(command), Refusal)


@pytest.mark.parametrize("url", INVALID_URLS)
def test_a_child_with_an_invalid_webhook_fails_its_step_as_on_a_node(url: str) -> None:
    child = Child("c", NewTask(task_id(2), "q", terms={"notify": url}))
    script = [submit(1), claim(), PutSteps(task_id(1), 1, children=[child]), ReadSteps(task_id(1))]
    theirs, ours = ([end.ask(one) for one in script] for end in (lenient_node(), Memory()))
    assert "notify: " in repr(theirs[-1])
    assert ours == theirs


def test_a_child_gets_the_id_that_its_client_leaves_out() -> None:
    for end in (Rig().peer(), Memory()):
        end.ask(submit(1))
        end.ask(claim())
        end.ask(PutSteps(task_id(1), 1, children=[Child("c", NewTask(None, "q"))]))
        assert len(end.ask(commands.ListTasks()).tasks) == 2


@pytest.mark.parametrize("versions", [[99], "all"])
def test_an_invalid_hello_ends_the_connection_as_on_a_node(versions: Any) -> None:
    peer, memory = Rig().peer(greet=False), Memory(greet=False)
    hello = commands.Hello(versions, "test", None)
    assert memory.ask(hello) == peer.ask(hello)
    assert memory.hung_up
    assert peer.pipe.closing


@pytest.mark.parametrize("sign_of_life", [claim(wait_ms=0), commands.Heartbeat(WORKER, [])])
def test_a_worker_that_was_taken_for_dead_gets_its_name_back(sign_of_life: Any) -> None:
    memory = Memory()
    memory.ask(commands.RegisterWorker(WORKER, "mailer", 2))
    memory.engine.advance(3_600_000)
    assert memory.ask(commands.ListWorkers()).workers == []
    memory.ask(sign_of_life)
    assert "mailer" in memory.ask(commands.ListWorkers()).workers[0]


BACKUPS = (commands.BeginBackup, commands.ReadBackup, commands.EndBackup)


def test_there_is_no_disk_to_back_up() -> None:
    memory = Memory()
    assert memory.ask(commands.BeginBackup()).code == "WRONG_STATE"
    assert memory.ask(commands.ReadBackup(1)).code == "NOT_FOUND"
    assert memory.ask(commands.EndBackup(1)).code == "NOT_FOUND"


def test_every_request_is_compared() -> None:
    asked = {MESSAGE_OF[type(request)].code for request in REQUESTS}
    alone = (commands.Hello, commands.GetCluster, *BACKUPS)
    asked |= {MESSAGE_OF[shape].code for shape in alone}
    sent = {code for code, row in MESSAGES.items() if row.sort not in (Sort.INTERNAL, Sort.PUSH)}
    # Features are tested in the folders of their names.
    core = {code for code in sent if MESSAGES[code].shape.__module__ == commands.__name__}
    missing = sorted(MESSAGES[code].name for code in core ^ asked)
    assert not missing, f"add {missing} to REQUESTS in tests/unit/testing/test_like_a_node.py"


def test_the_cluster_is_one_leader() -> None:
    status = Memory().ask(commands.GetCluster())
    assert status.leader == status.node_id == status.members[0][0]
    assert [member[2] for member in status.members] == ["leader"]


def test_hello_tells_the_limits_of_a_node() -> None:
    rig, memory = Rig().peer().connection.hello, Memory().connection.hello
    assert rig is not None
    assert memory is not None
    for name in ("protocol_version", "frame_size_max", "max_batch_claim"):
        assert getattr(memory, name) == getattr(rig, name)
    configured = Config().broker
    assert memory.payload_size_max == configured.payload_size_max
    assert memory.result_size_max == configured.result_size_max


@pytest.mark.parametrize("garbage", [b"GET / HTTP/1.1\r\n\r\n", b"\0" * 100])
def test_garbage_is_told_and_closed(garbage: bytes) -> None:
    memory = Memory()
    memory.session.receive(garbage)
    assert memory.hung_up
    assert memory.answers[NO_REQUEST].code == "INVALID_REQUEST"


def test_nodes_make_the_ids_that_clients_leave_to_them() -> None:
    memory = Memory()
    first = memory.ask(submit(1)._replace(id=None))
    many = memory.ask(commands.SubmitTasks([submit(1)._replace(id=None)] * 2))
    ids = {first.task_id, *(fields[0] for _, fields in many.answers)}
    assert len(ids) == 3


def test_a_month_of_nothing_costs_a_few_entries() -> None:
    memory = Memory()
    memory.ask(commands.RegisterWorker(WORKER, "w", 2))
    memory.ask(submit(1, ttl_ms=60_000))
    before = memory.engine.entry_count
    memory.engine.advance(40 * 86_400_000)
    assert memory.engine.entry_count - before < 10
    assert memory.ask(commands.GetStats()).totals["removed"] == 1
