"""Every command and question costs the same in a small state and in one 100 times as large.

Keys and lines are counted, never timed. Work that must grow is cut into pieces of a fixed size.
These sizes are made small here (`PIECES`), so that the small state fills a piece, too.
"""

import sys

import pytest

from cluster.server.access.scope import Scope
from cluster.storage.state.gaps.revision import SAMPLE_COUNT
from taskq import commands as c
from taskq.levels import LEVEL_MAX, RUNNING_CODE
from taskq.machine.machine import HANDLERS, QUESTIONS
from taskq.machine.store import task_index
from taskq.machine.store.pages import cache, rows
from taskq.messages import (
    actions,
    catalogue,
    flow,
    mailbox,
    maps,
    needed,
    output,
    schedules,
    search,
    steps,
)
from taskq.messages.catalogue import PublishFunctions
from taskq.registry import LATER
from taskq.results import TaskState
from tests.unit.machine.growth.lane_rates import RateWorld
from tests.unit.machine.growth.output import PIECE, OutputWorld
from tests.unit.machine.growth.slots import SlotWorld
from tests.unit.machine.growth.states import DAY, WALL, WORKER, Cost, World, counted, uuid4, uuid7
from tests.unit.machine.growth.workflows import WorkflowWorld

pytestmark = pytest.mark.pure

SMALL, LARGE = 20, 2_000
TENANT = Scope("tenant.*")
STATES = [None, *(state.value for state in TaskState)]
LAST_ID = b"\xff" * 16
# A name -> what makes a filter for a world.
FILTERS = {
    "all": lambda w: {},
    "running": lambda w: {"state": TaskState.LEASED.value},
    "name": lambda w: {"name": "f", "state": TaskState.COMPLETED.value},
    "rare tag": lambda w: {"tag": w.one("lane")},
    "any label": lambda w: {"tag": "*:common"},
    "common tag": lambda w: {"tag": "common"},
    "tag and state": lambda w: {"tag": "common", "state": TaskState.DEAD.value},
    "time": lambda w: {"since_wall_ms": WALL, "until_wall_ms": WALL + 10},
    "failure": lambda w: {"error": "OSError"},
    "text": lambda w: {"text": "nowhere"},
}


DECLARER = b"d" * 16


def declaring(w):
    puts = [list(schedules.PutSchedule(w.new_name(), "ready", every_ms=DAY))]
    command = schedules.DeclareWorker("run", puts, modules=["m"], worker_id=DECLARER, served=["q"])
    return w.after(c.RegisterWorker(DECLARER), then=command)


def publishing(w):
    return catalogue.PublishFunctions("app", b"", [["ready", "f", "m", w.new_name().encode()]])


# A name -> what makes the request of a world; or that, and the scope of a limited key.
# The rows run in this order on the same world.
ROWS = {
    "QueryStatus": lambda w: c.QueryStatus(w.one("later")),
    "QueryStatus dead": lambda w: c.QueryStatus(w.one("dead")),
    "QueryStatus done": lambda w: c.QueryStatus(w.one("done")),
    "DescribeTask": lambda w: c.DescribeTask(w.one("ready"), 100),
    "GetStats": lambda w: c.GetStats(),
    "GetStats limited": lambda w: (c.GetStats(), TENANT),
    **{
        f"ListTasks {state} {newest}": lambda w, state=state, newest=newest: c.ListTasks(
            None, state, limit=5, newest=newest
        )
        for state in STATES
        for newest in (False, True)
    },
    "ListTasks queue": lambda w: c.ListTasks("later", limit=5),
    "ListTasks queue newest": lambda w: c.ListTasks("dead", limit=5, newest=True),
    "ListTasks nothing": lambda w: c.ListTasks(name="nothing", limit=5),
    "ListTasks nothing newest": lambda w: c.ListTasks(name="nothing", limit=5, newest=True),
    "ListTasks next page": lambda w: c.ListTasks(after=w.one("ready"), limit=5, newest=True),
    "ListTasks ready among running": lambda w: c.ListTasks("busy", TaskState.READY.value, limit=5),
    "ListTasks running of a name": lambda w: c.ListTasks(None, TaskState.LEASED.value, name="g"),
    "ListTasks limited": lambda w: (c.ListTasks(limit=5), TENANT),
    "FindTasks": lambda w: c.FindTasks(w.one("dead"), w.one("dead")),
    "FindTasks limited": lambda w: (c.FindTasks(bytes(16), LAST_ID), TENANT),
    "ListDead": lambda w: c.ListDead(limit=5),
    "ListDead queue": lambda w: c.ListDead("ready", limit=5),
    "ListDead limited": lambda w: (c.ListDead(limit=5), TENANT),
    "ListFailures": lambda w: c.ListFailures(),
    "ListFailures dead": lambda w: c.ListFailures(after=b"d"),
    **{
        f"{shape.__name__} {name} {scope and scope.pattern}": lambda w, one=one, scope=scope: (
            one(w),
            scope,
        )
        for shape in (search.SearchTasks, search.CountTasks)
        for name, fields in FILTERS.items()
        for one in [lambda w, shape=shape, fields=fields: shape(**fields(w))]
        for scope in (None, TENANT)
    },
    "ListQueues": lambda w: c.ListQueues(w.one("queue").encode(), 5),
    "ListQueues limited": lambda w: (c.ListQueues(limit=5), TENANT),
    "ListWorkers": lambda w: c.ListWorkers(limit=5),
    "ListWorkers limited": lambda w: (c.ListWorkers(limit=5), TENANT),
    "ExplainTasks": lambda w: c.ExplainTasks([w.one(kind) for kind in ("ready", "later", "busy")]),
    "ExplainTasks flow": lambda w: c.ExplainTasks([w.one("in lane"), w.one("in queue")]),
    "ExplainQueues": lambda w: c.ExplainQueues(["ready", "later", "done", "busy"]),
    "ExplainQueues lanes": lambda w: c.ExplainQueues(["lanes"]),
    "ExplainQueues limits": lambda w: c.ExplainQueues(["limits"]),
    "ListUnknownTasks": lambda w: c.ListUnknownTasks(),
    "ListArguments": lambda w: search.ListArguments([w.one("ready"), w.one("later")]),
    "ListTaskNames": lambda w: actions.ListTaskNames(limit=5),
    "ListTaskNames queue": lambda w: actions.ListTaskNames("ready", limit=5),
    "ListTaskNames limited": lambda w: (actions.ListTaskNames(limit=5), TENANT),
    "ListLimits": lambda w: flow.ListLimits(limit=5),
    "ListLanes": lambda w: flow.ListLanes(limit=5),
    "ListLanes queue": lambda w: flow.ListLanes("lanes", limit=5),
    "ListBlocks": lambda w: flow.ListBlocks(limit=5),
    "GetKeys": lambda w: maps.GetKeys("big", [w.one("key"), "none"]),
    "ListKeys": lambda w: maps.ListKeys("big", limit=5),
    "ListKeys prefix": lambda w: maps.ListKeys("big", "a", limit=5),
    "ListMaps": lambda w: maps.ListMaps(limit=5),
    "ListMaps limited": lambda w: (maps.ListMaps(limit=5), TENANT),
    "ListSchedules": lambda w: schedules.ListSchedules(limit=5),
    "ListSchedules queue": lambda w: schedules.ListSchedules("tenant.a", limit=5),
    "ListSchedules limited": lambda w: (schedules.ListSchedules(limit=5), TENANT),
    "ListFunctions": lambda w: w.after(publishing(w), then=catalogue.ListFunctions(limit=1)),
    "GetFunction": lambda w: w.after(publishing(w), then=catalogue.GetFunction("ready", "f")),
    "PublishFunctions": publishing,
    "DeleteFunction": lambda w: w.after(publishing(w), then=catalogue.DeleteFunction("ready", "f")),
    "GetSchedule": lambda w: schedules.GetSchedule(w.one("schedule")),
    "SubmitTask": lambda w: c.SubmitTask(*w.task("ready")),
    "SubmitTask new queue": lambda w: c.SubmitTask(*w.task(w.new_name())),
    "SubmitTasks": lambda w: c.SubmitTasks([w.task("ready"), w.task("later", delay_ms=DAY)]),
    "Enqueue lane": lambda w: flow.Enqueue([w.task("lanes", {"lane": w.new_name()})]),
    "Enqueue tags": lambda w: flow.Enqueue([w.task("ready", w.tags("common"))]),
    "Enqueue limit": lambda w: flow.Enqueue([w.task("limits", {"limits": "all"})]),
    "Enqueue unique": lambda w: flow.Enqueue([w.task("lanes", {"unique": w.one("lane")})]),
    "Enqueue debounce": lambda w: flow.Enqueue(
        [w.task("lanes", {"unique": w.one("lane"), "debounce_ms": "1"})]
    ),
    "ClaimTask": lambda w: w.claim("ready"),
    "ClaimById": lambda w: needed.ClaimById(*w.claim("ready")[:4], w.one("ready")),
    "ClaimTask drained": lambda w: w.claim("done"),
    "ClaimTask lanes": lambda w: w.claim("lanes"),
    "ClaimTask limits": lambda w: w.claim("limits"),
    "TaskResult": lambda w: c.TaskResult(*w.lease(), False),
    "TaskResult lane": lambda w: c.TaskResult(*w.lease("extra", {"lane": w.one("lane")}), True),
    "TaskResult limit": lambda w: c.TaskResult(*w.lease("extra", {"limits": "all"}), True),
    "TaskResults": lambda w: c.TaskResults([list(c.TaskResult(*w.lease(), True))]),
    "Ack": lambda w: c.Ack(*w.lease()),
    "Nack": lambda w: c.Nack(*w.lease(), DAY),
    "RunAgain": lambda w: c.RunAgain(*w.lease(), DAY),
    "RetryAfter": lambda w: flow.RetryAfter(*w.lease(), "later", DAY),
    "PauseRun": lambda w: flow.PauseRun(
        *w.lease(w.new_name(), {"limits": w.one("limit")}), w.one("limit"), 1
    ),
    "ReturnTasks": lambda w: flow.ReturnTasks(WORKER, [w.lease("extra", {"limits": "all"})[1]]),
    "NoteWait": lambda w: flow.NoteWait(
        w.one("in lane"), [w.lease("extra", {"lane": w.new_name()})[1]]
    ),
    "ExtendLease": lambda w: c.ExtendLease(*w.lease()),
    "Heartbeat": lambda w: c.Heartbeat(WORKER, [w.lease()[1]]),
    "RegisterWorker": lambda w: c.RegisterWorker(w.new_id(), "", 1, DAY),
    "ReportDeploy": lambda w: c.ReportDeploy(w.one("worker"), "node1"),
    "ReportShutdownTimeout": lambda w: actions.ReportShutdownTimeout(w.one("worker"), 60_000),
    "PreviewActions": lambda w: actions.PreviewActions([actions.Intent(w.one("dead"), "redrive")]),
    "StopWorker": lambda w: actions.StopWorker(w.one("worker")),
    "DeregisterWorker": lambda w: c.DeregisterWorker(w.take("worker")),
    "CancelTask": lambda w: c.CancelTask(w.take("later")),
    "CancelTask lane": lambda w: c.CancelTask(w.take("in lane")),
    "CancelTask limit": lambda w: c.CancelTask(w.take("in queue")),
    "CreateQueue": lambda w: c.CreateQueue(w.new_name()),
    "PutQueue": lambda w: c.PutQueue("lanes", lane_max_waiting=10**6),
    "PauseQueue": lambda w: c.PauseQueue("lanes"),
    "ResumeQueue": lambda w: c.ResumeQueue("lanes"),
    "PurgeQueue": lambda w: c.PurgeQueue("ready", 2),
    "PurgeQueue scheduled": lambda w: c.PurgeQueue("dated", 2),
    "PurgeQueue drained": lambda w: c.PurgeQueue("done", 2),
    "PurgeQueue lanes": lambda w: c.PurgeQueue("lanes", 1),
    "DeleteQueue": lambda w: c.DeleteQueue(w.take("queue")),
    "RedriveDead": lambda w: c.RedriveDead([w.take("dead")]),
    "DeleteDead": lambda w: c.DeleteDead([w.take("dead")]),
    "ActOnIds cancel": lambda w: actions.ActOnIds("cancel", [w.take("behind")]),
    "ActOnIds run now": lambda w: actions.ActOnIds("run_now", [w.take("retrying")]),
    "ActOnIds redrive": lambda w: actions.ActOnIds("redrive", [w.take("dead")]),
    "ActOnIds delete": lambda w: actions.ActOnIds("delete", [w.take("done"), w.take("behind")]),
    "Advance": lambda w: w.after(c.SubmitTask(*w.task("ready", delay_ms=1)), then=c.Advance(5)),
    "PutLimit": lambda w: flow.PutLimit(w.new_name(), 5),
    "PutLimit shared": lambda w: flow.PutLimit("all", concurrency=6),
    "CloseLimit": lambda w: flow.CloseLimit(w.one("limit"), 1),
    "CloseLimit shared": lambda w: flow.CloseLimit("all", 1),
    "Advance shared limit opens": lambda w: c.Advance(),
    "DeleteLimit": lambda w: flow.DeleteLimit(w.take("limit")),
    "WeighLane": lambda w: flow.WeighLane(w.one("lane"), 3),
    "BlockTasks": lambda w: flow.BlockTasks("f"),
    "UnblockTasks": lambda w: flow.UnblockTasks("f"),
    "BlockTasks lane": lambda w: flow.BlockTasks(lane=w.one("lane")),
    "UnblockTasks lane": lambda w: flow.UnblockTasks(lane=w.one("lane")),
    "SetKey": lambda w: maps.SetKey("big", w.new_name(), b"1", DAY, None, True, w.new_id()),
    "SetKey full": lambda w: w.after(w.full_maps(), then=maps.SetKey("big", w.new_name(), b"")),
    "Configure": lambda w: c.Configure({"retention_size_max": 1 << 30}),
    "AddToKey": lambda w: maps.AddToKey("big", w.one("key")),
    "DeleteKey": lambda w: maps.DeleteKey("big", w.take("key")),
    "ClearMap": lambda w: maps.ClearMap(w.take("map")),
    "PutSchedule": lambda w: schedules.PutSchedule(w.new_name(), "ready", every_ms=DAY),
    "PauseSchedule": lambda w: schedules.PauseSchedule(w.one("schedule")),
    "ResumeSchedule": lambda w: schedules.ResumeSchedule(w.one("schedule")),
    "Fire": lambda w: w.firing(),
    "TriggerSchedule": lambda w: schedules.TriggerSchedule("tenant", w.new_id()),
    "BackfillSchedule": lambda w: schedules.BackfillSchedule([w.wall - DAY], "tenant"),
    "DeleteSchedule": lambda w: schedules.DeleteSchedule(w.take("schedule")),
    "DeclareSchedules": lambda w: schedules.DeclareSchedules(
        "app", [list(schedules.PutSchedule(w.new_name(), "ready", every_ms=DAY))]
    ),
    "DeclareRelease": lambda w: schedules.DeclareRelease(
        "release", [list(schedules.PutSchedule(w.new_name(), "ready", every_ms=DAY))], modules=["m"]
    ),
    "DeclareWorker": declaring,
    "ReviewWorker": lambda w: w.after(declaring(w), then=schedules.ReviewWorker("run", DECLARER)),
    "Retain": lambda w: w.after(c.Configure({"retention_ms": 0}), then=c.Retain(2)),
    "Retain dead": lambda w: w.after(c.Configure({"dead_retention_ms": 0}), then=c.Retain(1)),
    "SkipTokens": lambda w: c.SkipTokens(1),
    "RaiseLevel": lambda w: c.RaiseLevel(w.machine.level),
}
# The same for workflows. In the large state, the task of a row has 50 times as many steps.
STEP_ROWS = {
    "ReadSteps": lambda w: steps.ReadSteps(w.suspended_parent(), limit=5),
    "ListWaits": lambda w: search.ListWaits(limit=1),
    "LoadSteps": lambda w: steps.LoadSteps(*w.workflow()),
    "FindKey": lambda w: steps.FindKey("lanes", w.new_key("lanes")),
    "FindNeededTask": lambda w: needed.FindNeededTask([w.one("sleeping")], ["ready"]),
    "ExplainTasks suspended": lambda w: c.ExplainTasks([w.one("sleeping")]),
    "PutSteps": lambda w: steps.PutSteps(*w.workflow(), [["new"]], [["child", w.task("children")]]),
    "Wait": lambda w: steps.Wait(*w.workflow(), 0, 1, timers=[["nap", DAY]]),
    "Signal": lambda w: steps.Signal(w.take("sleeping"), "go", "1"),
    "SendSignal": lambda w: steps.SendSignal(*w.workflow(), w.take("sleeping"), "go", "1"),
    "Deliver": lambda w: mailbox.Deliver("go", "1", task_id=w.take("sleeping")),
    "Deliver start": lambda w: mailbox.Deliver(
        "go", "1", start=w.task("lanes", {"unique": w.new_name()})
    ),
    "DeliverFromRun": lambda w: mailbox.DeliverFromRun(
        *w.workflow(), "go", "1", task_id=w.take("sleeping"), ask=["answer", DAY]
    ),
    "ReadAnswer": lambda w: mailbox.ReadAnswer(
        w.apply(steps.Signal(w.take("sleeping"), "go", "1"))[0].task_id, "go", "1"
    ),
    "FindReceiver": lambda w: steps.FindReceiver(*w.workflow(), "lanes", w.new_key("lanes")),
    "TaskResult child": lambda w: c.TaskResult(*w.last_child(), True),
    "CancelTask parent": lambda w: c.CancelTask(w.suspended_parent()),
    "Advance cancels children": lambda w: c.Advance(),
    "Restart": lambda w: steps.Restart(*w.workflow()),
    "RedriveFrom": lambda w: steps.RedriveFrom(w.dead_workflow(), "part"),
    "RedriveKeepingKeys": lambda w: steps.RedriveKeepingKeys(w.dead_workflow(), "part"),
    "DeleteDead workflow": lambda w: c.DeleteDead([w.dead_workflow()]),
    "Advance deletes steps": lambda w: c.Advance(),
}
# The same for lanes with a rate.
RATE_ROWS = {
    "ListLanes throttled": lambda w: flow.ListLanes("throttled", limit=5),
    "ExplainTasks throttled": lambda w: c.ExplainTasks([w.one("throttled")]),
    "ExplainQueues throttled": lambda w: c.ExplainQueues(["throttled"]),
    "ClaimTask throttled": lambda w: w.claim("throttled"),
    "Enqueue idle lane": lambda w: flow.Enqueue(w.in_each_lane("idle", "1/h")[-1:]),
    "TaskResult lane gets idle": lambda w: c.TaskResult(
        *w.lease("extra", {"lane": w.new_name(), "lane_rate": "1/h"}), True
    ),
    "Advance all lanes recover": lambda w: w.all_recover(),
    "ClaimTask while they do": lambda w: w.claim("throttled"),
    "Advance forgets idle lanes": lambda w: w.all_are_forgotten(),
}
# The same for tasks with `until_end`.
SLOT_ROWS = {
    "ListLanes ordered": lambda w: flow.ListLanes("ordered", limit=5),
    "ExplainTasks behind": lambda w: c.ExplainTasks([w.one("behind")]),
    "ExplainQueues ordered": lambda w: c.ExplainQueues(["ordered"]),
    "ClaimTask while all sleep": lambda w: w.claim("ordered"),
    "Enqueue ordered": lambda w: flow.Enqueue([w.one_more()]),
    "Signal keeper": lambda w: steps.Signal(w.take("asleep"), "go", "1"),
    "CloseLimit kept": lambda w: flow.CloseLimit("all", DAY),
    "CloseLimit opens": lambda w: flow.CloseLimit("all", 0),
    "TaskResult keeper": lambda w: c.TaskResult(*w.next_run(), True),
    "Nack first run": lambda w: c.Nack(*w.next_run()),
    "ClaimTask keeper": lambda w: w.claim("ordered"),
    "CancelTask keeper": lambda w: c.CancelTask(w.take("asleep"), True),
}
# The same for output. In the large state, the task of a row has 25 times as much.
OUTPUT_ROWS = {
    "ReadOutput": lambda w: output.ReadOutput(w.writer()[0]),
    "ReadOutput behind": lambda w: output.ReadOutput(w.writer()[0], 1),
    "ReadValues": lambda w: output.ReadValues(w.writer()[0]),
    "WriteValues": lambda w: output.WriteValues(
        [[*w.writer(), 1, [], [], 1, 2, [["stage", PIECE]]]]
    ),
    "ReadLog": lambda w: output.ReadLog(w.writer()[0], 2),
    "DescribeTask writer": lambda w: c.DescribeTask(w.writer()[0]),
    "WriteOutput": lambda w: output.WriteOutput(
        [[*w.writer(), 1, [["step 0", [PIECE]], ["new", [PIECE]]], [PIECE], 1]]
    ),
    "PutSteps writer": lambda w: steps.PutSteps(*w.writer(), [["step 1"]]),
    "TaskResult writer": lambda w: w.last_outcome(),
    "DeleteDead writer": lambda w: c.DeleteDead([w.take("killed")]),
    "Advance deletes output": lambda w: c.Advance(10),
}
ROWS_OF = {
    OutputWorld: OUTPUT_ROWS,
    World: ROWS,
    WorkflowWorld: STEP_ROWS,
    RateWorld: RATE_ROWS,
    SlotWorld: SLOT_ROWS,
}

# Constants of the machine that bound a piece of work.
PIECES = {
    "LIST_SCAN_MAX": 8,
    "_PASSED_COUNT": 1,
    "_READ_STEPS": 1,
    "_SORTED_SHARE": 1,
    "FAILURE_SCAN_MAX": 8,
    "HEADS_AT_ONCE": 8,
    "_FIND_SCAN_COUNT": 8,
    "AHEAD_COUNT_MAX": 10,
    "_AHEAD_COUNT_MAX": 10,
    "DELAYED_SEEN_MAX": 8,
    "_LINES_SEEN": 8,
    "REFILL_COUNT": 8,
    "RECORD_COUNT_MAX": 16,
    "SPARSE_COUNT_MAX": 4,
    "GENERATION_COUNT": 8,
    "ROW_COUNT_MAX": 16,
    "ROWS_PER_PAGE_MAX": 4,
    "REST_COUNT_MAX": 8,
    "READ_COUNT": 8,
    "WORK_MAX": 8,
    "LOAD_COUNT": 8,
    "_PARTS_SEEN": 8,
    "BLOCK_WEIGHT": 512,
    "MARK_COUNT": 8,
    "_OPENED_MAX": 4,
}
# Runs of deleted keys that are not known yet are short, but a listing may pass one in each of the
# seven sets that it reads. They end at a sample, so their lengths vary by chance.
DELETED_SPARE = 7 * 2 * SAMPLE_COUNT
# With random ids a listing of tasks passes from 0 to about 1,000 by chance; without gaps, 15,000.
LISTING_SPARE = 7 * 3 * SAMPLE_COUNT
LISTINGS = ("ListTasks", "FindTasks")


def make_pieces_small(patch):
    modules = [one for name, one in sys.modules.items() if name.startswith("taskq.machine.")]
    for name, value in PIECES.items():
        having = [module for module in modules if hasattr(module, name)]
        assert having, name
        for module in having:
            patch.setattr(module, name, value)


def costs(world):
    """Row -> its cost."""
    found = {}
    for name, row in ROWS_OF[type(world)].items():
        if name.startswith("ListTaskNames") and not world.machine.runs(actions.LEVEL):
            continue
        if "Function" in name and not world.machine.runs(LATER[PublishFunctions]):
            continue
        if name in ("DeclareWorker", "ReviewWorker") and not world.machine.runs(RUNNING_CODE):
            continue
        made = row(world)
        request, scope = made if type(made) is tuple else (made, None)
        assert type(request).__name__ == name.split()[0]
        found[name] = world.cost(request, scope)
    return found


def measure(world, patch):
    """Moment -> row -> its cost. A start reads all queues, workers and schedules, so only the
    deleted keys that it passes count."""
    found = {}
    for moment in ("fresh", "fresh, restarted", "emptied", "emptied, restarted"):
        if moment == "emptied":
            world.delete_most()
        world.settle()
        with patch.context() as inner:
            # Else the row that happens to fill a generation pays for it. A start needs the same
            # number, or it would leave records of the rows' generation behind.
            inner.setattr(task_index, "GENERATION_COUNT", 1_000)
            start = Cost(0, world.restart() if moment.endswith("restarted") else 0, 0)
            found[moment] = {"start": start, **costs(world)}
    return found


def growing(make_id, level, patch, kind=World):
    """(moment, row) -> both costs, if the cost is higher in the large state."""
    make_pieces_small(patch)
    small, large = (measure(kind(count, make_id, level), patch) for count in (SMALL, LARGE))
    both = {
        (when, row): (small[when][row], large[when][row]) for when in small for row in small[when]
    }
    return {
        place: (low, high)
        for place, (low, high) in both.items()
        if high.keys > 2 * low.keys + 100
        or high.deleted
        > low.deleted + (LISTING_SPARE if place[1].startswith(LISTINGS) else DELETED_SPARE)
        or high.lines > 2 * low.lines + 1_000
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make_id", "level"), [(uuid7, LEVEL_MAX), (uuid4, LEVEL_MAX), (counted, LEVEL_MAX), (uuid7, 2)]
)
def test_no_request_grows_with_the_state(make_id, level, monkeypatch):
    found = growing(make_id, level, monkeypatch)
    lines = [f"{when}: {row}: {both}" for (when, row), both in found.items()]
    assert not lines, "\n".join(lines)


@pytest.mark.slow
@pytest.mark.parametrize("make_id", [uuid7, uuid4])
def test_no_request_grows_with_a_state_that_has_pages(make_id, monkeypatch):
    monkeypatch.setattr(rows, "CLUSTER_READY_MIN", 0)
    monkeypatch.setattr(rows, "PAGED_QUEUE_COUNT_MAX", 1 << 30)
    # Otherwise the small state would fit into the cache, and cost no reads.
    monkeypatch.setattr(cache, "CACHED_ROW_COUNT_MAX", 0)
    assert growing(make_id, LEVEL_MAX, monkeypatch) == {}


@pytest.mark.slow
@pytest.mark.parametrize("make_id", [uuid7, uuid4])
def test_no_request_grows_with_steps_or_sleepers(make_id, monkeypatch):
    assert growing(make_id, LEVEL_MAX, monkeypatch, WorkflowWorld) == {}


@pytest.mark.slow
def test_no_request_grows_with_throttled_or_idle_lanes(monkeypatch):
    assert growing(uuid7, LEVEL_MAX, monkeypatch, RateWorld) == {}


@pytest.mark.slow
def test_no_request_grows_with_kept_slots(monkeypatch):
    assert growing(uuid7, LEVEL_MAX, monkeypatch, SlotWorld) == {}


@pytest.mark.slow
def test_no_request_grows_with_output(monkeypatch):
    for name, value in {"PAGE_COUNT_MAX": 8, "OUTPUT_SIZE_MAX": 250 * len(PIECE)}.items():
        monkeypatch.setattr(output, name, value)
    assert growing(uuid4, LEVEL_MAX, monkeypatch, OutputWorld) == {}


def test_every_command_and_question_has_a_row():
    wanted = {shape.__name__ for shape in (*HANDLERS, *QUESTIONS)}
    assert wanted == {name.split()[0] for name in ROWS | STEP_ROWS | OUTPUT_ROWS}, (
        "every message needs its row in ROWS of tests/unit/machine/growth/test_growth.py"
    )


@pytest.mark.slow
def test_the_table_finds_a_store_that_knows_no_gaps(monkeypatch):
    monkeypatch.setattr("cluster.storage.state.gaps.keeper.samples_of", lambda *_: ())
    found = {
        row for when, row in growing(uuid4, LEVEL_MAX, monkeypatch) if when.startswith("emptied")
    }
    assert {"ListTasks nothing", "ListDead", "ListKeys", "start"} <= found
