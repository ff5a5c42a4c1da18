"""Which request of REST is which command: the one place that maps them.

Fields that are neither in the path nor in `given` come from the query (GET, DELETE) or the body.
A test fails if a command of the registry is neither here nor in `LEFT_OUT`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from taskq import commands
from taskq.fields import kinds_of
from taskq.messages import flow, maps, schedules


class Way(Enum):
    """How the command is made and answered, if not by its fields alone."""

    PLAIN = "plain"
    SUBMIT = "submit"  # one task, or many at once
    CLAIM = "claim"  # for a worker that has not registered
    LEASE = "lease"  # `claim` in the path is task id and token
    ONE_OF_MANY = "one of many"  # a batch of the one task in the path
    ONE_KEY = "one key"  # of a map; 404 if it is missing


@dataclass(frozen=True)
class Act:
    """One row. `path` has parameters by their names in JSON. `given`: fields with fixed values."""

    method: str
    path: str
    command: type
    summary: str
    way: Way = Way.PLAIN
    given: Mapping[str, Any] = field(default_factory=dict)

    @property
    def in_query(self) -> bool:
        """Whether the fields come from the query."""
        return self.method in ("GET", "DELETE")

    @property
    def waits(self) -> bool:
        """Whether the answer may be held back until there is something to say."""
        return "wait_ms" in kinds_of(self.command)


ACTS = (
    Act(
        "POST",
        "/v1/queues/{queue}/tasks",
        commands.SubmitTask,
        "Submit a task, or up to 1000 as `tasks`",
        Way.SUBMIT,
    ),
    Act("GET", "/v1/tasks", commands.ListTasks, "List tasks by id"),
    Act("GET", "/v1/tasks/{task_id}", commands.QueryStatus, "Show a task, or wait for its end"),
    Act("GET", "/v1/tasks/{task_id}/details", commands.DescribeTask, "Show why a task waits"),
    Act("POST", "/v1/tasks/{task_id}/cancel", commands.CancelTask, "Cancel a task"),
    Act(
        "POST",
        "/v1/tasks/{task_id}/redrive",
        commands.RedriveDead,
        "Run a dead task again",
        Way.ONE_OF_MANY,
    ),
    Act(
        "DELETE",
        "/v1/tasks/{task_id}",
        commands.DeleteDead,
        "Delete a dead task",
        Way.ONE_OF_MANY,
    ),
    Act("GET", "/v1/ids", commands.FindTasks, "Find tasks whose ids lie between two"),
    Act("GET", "/v1/causes/tasks", commands.ExplainTasks, "Say why tasks wait"),
    Act("GET", "/v1/causes/queues", commands.ExplainQueues, "Say why queues wait"),
    Act(
        "POST",
        "/v1/queues/{queue}/claims",
        commands.ClaimTask,
        "Take the next tasks of a queue under a lease",
        Way.CLAIM,
    ),
    Act(
        "POST",
        "/v1/claims/{claim}/complete",
        commands.TaskResult,
        "End a run that went well",
        Way.LEASE,
        {"ok": True, "error": "", "retry": True},
    ),
    Act(
        "POST",
        "/v1/claims/{claim}/fail",
        commands.TaskResult,
        "End a run that failed",
        Way.LEASE,
        {"ok": False, "result": None},
    ),
    Act("POST", "/v1/claims/{claim}/retry", flow.RetryAfter, "Fail, with own delay", Way.LEASE),
    Act("POST", "/v1/claims/{claim}/extend", commands.ExtendLease, "Keep a task", Way.LEASE),
    Act("POST", "/v1/claims/{claim}/release", commands.Nack, "Give a task back", Way.LEASE),
    Act(
        "POST", "/v1/claims/{claim}/pause", flow.PauseRun, "Give it back, close a limit", Way.LEASE
    ),
    Act("POST", "/v1/outcomes", commands.TaskResults, "End many runs"),
    Act("GET", "/v1/queues", commands.ListQueues, "List queues by name"),
    Act("PUT", "/v1/queues/{queue}", commands.CreateQueue, "Make a queue"),
    Act("DELETE", "/v1/queues/{queue}", commands.DeleteQueue, "Delete an empty queue"),
    Act("POST", "/v1/queues/{queue}/pause", commands.PauseQueue, "Pause a queue"),
    Act("POST", "/v1/queues/{queue}/resume", commands.ResumeQueue, "Resume a queue"),
    Act("POST", "/v1/queues/{queue}/purge", commands.PurgeQueue, "Cancel what waits in a queue"),
    Act("GET", "/v1/dead", commands.ListDead, "List dead tasks, the oldest first"),
    Act("POST", "/v1/dead/redrive", commands.RedriveDead, "Run dead tasks again"),
    Act("POST", "/v1/dead/delete", commands.DeleteDead, "Delete dead tasks"),
    Act("GET", "/v1/failures", commands.ListFailures, "List failures by their cause"),
    Act("GET", "/v1/schedules", schedules.ListSchedules, "List schedules by name"),
    Act("GET", "/v1/schedules/{name}", schedules.GetSchedule, "Show a schedule and its due times"),
    Act("PUT", "/v1/schedules/{name}", schedules.PutSchedule, "Make or change a schedule"),
    Act("DELETE", "/v1/schedules/{name}", schedules.DeleteSchedule, "Delete a schedule"),
    Act("POST", "/v1/schedules/{name}/pause", schedules.PauseSchedule, "Pause a schedule"),
    Act("POST", "/v1/schedules/{name}/resume", schedules.ResumeSchedule, "Resume a schedule"),
    Act("POST", "/v1/schedules/{name}/trigger", schedules.TriggerSchedule, "Submit its task now"),
    Act("POST", "/v1/schedules/{name}/backfill", schedules.BackfillSchedule, "Run past due times"),
    Act("PUT", "/v1/apps/{app}/schedules", schedules.DeclareSchedules, "Set an app's schedules"),
    Act("PUT", "/v1/apps/{app}/release", schedules.DeclareRelease, "Declare a release's schedules"),
    Act("GET", "/v1/limits", flow.ListLimits, "List limits and how much of them is used"),
    Act("PUT", "/v1/limits/{name}", flow.PutLimit, "Make or change a limit"),
    Act("DELETE", "/v1/limits/{name}", flow.DeleteLimit, "Delete a limit"),
    Act("POST", "/v1/limits/{name}/close", flow.CloseLimit, "Close a limit for a time"),
    Act(
        "POST",
        "/v1/limits/{name}/open",
        flow.CloseLimit,
        "Open a limit",
        given={"pause_ms": 0, "note": ""},
    ),
    Act("GET", "/v1/lanes", flow.ListLanes, "List lanes"),
    Act("PUT", "/v1/lanes/{lane}", flow.WeighLane, "Set the weight of a lane"),
    Act("GET", "/v1/blocks", flow.ListBlocks, "List blocks"),
    Act("POST", "/v1/blocks", flow.BlockTasks, "Block tasks of a name, of a lane, or of both"),
    Act("DELETE", "/v1/blocks", flow.UnblockTasks, "Lift a block"),
    Act("GET", "/v1/maps", maps.ListMaps, "List maps by name"),
    Act("DELETE", "/v1/maps/{map}", maps.ClearMap, "Delete the keys of a map"),
    Act("GET", "/v1/maps/{map}/keys", maps.ListKeys, "List keys with their values"),
    Act("POST", "/v1/maps/{map}/keys", maps.SetKey, "Append a value", given={"key": None}),
    Act(
        "GET", "/v1/maps/{map}/keys/{key}", maps.GetKeys, "Read a key, or wait for it", Way.ONE_KEY
    ),
    Act("PUT", "/v1/maps/{map}/keys/{key}", maps.SetKey, "Store a value"),
    Act("DELETE", "/v1/maps/{map}/keys/{key}", maps.DeleteKey, "Delete a key"),
    Act("GET", "/v1/maps/{map}/values", maps.GetKeys, "Read several keys at one moment"),
    Act("POST", "/v1/maps/{map}/add", maps.AddToKey, "Add to the number under a key"),
    Act("GET", "/v1/workers", commands.ListWorkers, "List workers"),
    Act("PUT", "/v1/workers/{worker_id}", commands.RegisterWorker, "Register a worker"),
    Act("DELETE", "/v1/workers/{worker_id}", commands.DeregisterWorker, "Forget a worker"),
    Act(
        "POST",
        "/v1/workers/{worker_id}/heartbeat",
        commands.Heartbeat,
        "Keep the tasks that a worker holds",
    ),
    Act("GET", "/v1/stats", commands.GetStats, "Counts over the cluster"),
    Act("GET", "/v1/history", commands.GetHistory, "Show the last hours of queues"),
    Act("GET", "/v1/cluster", commands.GetCluster, "Show members and leader"),
    Act("POST", "/v1/cluster/transfer", commands.TransferLeadership, "Hand the lead over"),
    Act("POST", "/v1/cluster/upgrade", commands.UpgradeCluster, "Raise the feature level"),
    Act("PUT", "/v1/cluster/members/{node_id}", commands.AddMember, "Add a member"),
    Act("DELETE", "/v1/cluster/members/{node_id}", commands.RemoveMember, "Remove a member"),
)

_BACKUP = "a backup belongs to one connection: `taskq backup`"
# Commands that no request stands for, and why.
LEFT_OUT = {
    commands.Hello: "it opens a connection; here each request has its key",
    commands.Ping: "it keeps a connection",
    commands.SubmitTasks: "`tasks` in the body of a submit",
    flow.Enqueue: "a submit with terms such as `unique`, or with `atomic`",
    flow.NoteWait: "only clients inside a worker's run send it",
    commands.Ack: "complete without a result",
    commands.BeginBackup: _BACKUP,
    commands.ReadBackup: _BACKUP,
    commands.EndBackup: _BACKUP,
}
