"""Does one round of work with the client of a release, and records what was acknowledged.

    python -m tests.formats.crashed.rounds RECORD ROUND [last]

TASKQ_URL names the cluster. Each round adds the same kinds of work, and continues that of the
round before. RECORD is a JSON file that the rounds fill:

| key | content |
|---|---|
| `tasks` | queue, state, number of runs, size of the payload and checksum of the result, by id |
| `leases` | the tokens of the runs that are under way, by id |
| `app` | the ids of the tasks and workflows of `shop.py`, by their order |
| `unique` | the ids of the tasks that hold unique keys, by key |
| `handled` | the ids of dead children whose workflows have handled the failure, by their order |
| `deleted` | the ids of the children of deleted workflows, by their order |
| `schedules`, `map`, `lanes` | the names of schedules, the content of a map, the lanes' weights |
"""

import itertools
import json
import sys
import time
import zlib
from contextlib import suppress
from pathlib import Path

import taskq
from taskq import commands
from taskq.levels import LEVEL_MAX
from taskq.results import TaskState
from tests.formats.crashed import shop

WORKER = b"w" * 16
HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
DAY_SECS = 86_400
# From levels 5 and 6, the log and the state keep such a payload in files beside LevelDB.
LARGE = b"large " * 11_000
WAIT_SECS = 60
IDLE_STATES = {TaskState.SCHEDULED, TaskState.COMPLETED, TaskState.DEAD}


def described_tasks(client):
    """Returns the `tasks` of a record."""
    tasks = {}
    for listed in client.call(commands.ListTasks(limit=500)).tasks:
        view = client.call(commands.QueryStatus(listed.task_id))
        state = TaskState(view.state).name.lower()
        checksum = zlib.crc32(view.result or b"")
        tasks[view.task_id.hex()] = [view.queue, state, view.attempt, view.size, checksum]
    return tasks


class Round:
    def __init__(self, client, record, number):
        self.client = client
        self.record = record
        self.number = number
        self.task_numbers = itertools.count(1_000 * number)
        self.claim_numbers = itertools.count(1_000 * number)

    def submit(self, queue, payload, **fields):
        task_id = next(self.task_numbers).to_bytes(16, "big")
        self.client.call(commands.SubmitTask(task_id, queue, "plain", payload, **fields))
        return task_id

    def claim(self, queue):
        number = next(self.claim_numbers)
        claiming = commands.ClaimTask(WORKER, number, number, [queue], 1, 0, DAY_MS)
        (task,) = self.client.call(claiming).tasks
        return task

    def complete(self, task_id, token):
        self.client.call(commands.TaskResult(task_id, token, True, b"result of %d" % token))

    def add_plain_tasks(self):
        call = self.client.call
        call(commands.RegisterWorker(WORKER, "by hand", 10, HOUR_MS))
        self.submit("work", b"delayed", delay_ms=DAY_MS)
        call(commands.CancelTask(self.submit("work", b"cancelled")))
        self.submit("large", LARGE)
        for priority in (3, 9, 5, 5):
            self.submit("work", b"priority %d" % priority, priority=priority)

        self.submit("failing", b"retrying", backoff_ms=DAY_MS, backoff_max_ms=DAY_MS)
        call(commands.TaskResult(*self.claim("failing")[:2], False, None, "again"))
        self.submit("failing", b"dead")
        call(commands.TaskResult(*self.claim("failing")[:2], False, None, "never", False))

    def add_lanes(self):
        """Which task a claim gets from lanes depends on the feature level."""
        self.client.lanes.weight("heavy", 3)
        self.record["lanes"]["heavy"] = 3
        self.client.limits.put("api", concurrency=100)
        for lane in ("heavy", "heavy", "light", "light", f"new in round {self.number}"):
            self.client.submit("lanes", lane.encode(), lane=lane, limits=["api"])

    def run_tasks(self, queue):
        """Completes two tasks, and leaves a third one leased."""
        for _ in range(2):
            self.complete(*self.claim(queue)[:2])
        task = self.claim(queue)
        self.record["leases"][task.task_id.hex()] = task.token

    def end_oldest_lease(self):
        leases = self.record["leases"]
        if leases:
            task_id = min(leases, key=leases.get)
            self.complete(bytes.fromhex(task_id), leases.pop(task_id))

    def add_unique_keys(self):
        kept = f"completed {self.number}"
        self.hold_key("unique", kept, unique_for=DAY_SECS)
        self.complete(*self.claim("unique")[:2])
        waiting = f"waiting {self.number}"
        self.hold_key("unique", waiting, delay=DAY_SECS)
        assert self.client.submit("unique", b"repeated", unique=waiting).joined

    def hold_key(self, queue, key, **options):
        handle = self.client.submit(queue, b"", unique=key, **options)
        self.record["unique"][key] = handle.id.hex

    def add_schedule(self):
        name = f"daily-{self.number}"
        self.client.schedules.put(name, taskq.TaskSpec(queue="ticks"), every=DAY_SECS)
        self.client.schedules[name].trigger()
        self.record["schedules"].append(name)

    def change_map(self):
        stock = self.client.maps["stock"]
        key = f"round {self.number}"
        stock.set(key, b"done")
        self.record["map"][key] = "done"
        self.record["map"]["rounds"] = str(stock.add("rounds"))

    def start(self, function, kind):
        order = f"{kind} {self.number}"
        handle = function.submit(order)
        self.record["app"][order] = handle.id.hex
        return handle

    def add_app_tasks(self):
        self.start(shop.mail, "mailed").result(timeout=WAIT_SECS)
        self.start(shop.pack, "unpacked")

    def add_workflows(self):
        self.start(shop.signal_first, "unapproved")
        packing = self.start(shop.child_first, "packing")
        self.start(shop.concurrent, "concurrent")
        shipped = self.start(shop.signal_first, "shipped")
        refunding = self.start(shop.signal_first, "refunding")
        self.wait_for_worker()

        refunding.cancel()
        shop.approved.send(shipped, "before")
        shop.approved.send(packing, "before")
        shipped.result(timeout=WAIT_SECS)
        self.wait_for_worker()

    def add_work_of_level_7(self):
        overdue = self.client.submit("overdue", b"kept for a redrive", total_timeout=0.1)
        with suppress(taskq.TaskFailed):
            overdue.result(timeout=WAIT_SECS)
        self.client.actions.run_now([self.submit("work", b"moved ahead")])
        self.start(shop.exact, "exact")
        self.fall_back("handled")
        self.client.actions.delete([self.fall_back("deleted").id])
        self.wait_for_worker()

    def fall_back(self, kind):
        """Runs a workflow whose child dies, and records that child."""
        order = f"{kind} {self.number}"
        handle = shop.fallback.submit(order)
        handle.result(timeout=WAIT_SECS)
        dead = self.client.tasks(queue=shop.SHOP, state="dead")
        (child,) = (task for task in dead if self.client.status(task.id).parent == handle.id)
        self.record.setdefault(kind, {})[order] = child.id.hex
        return handle

    def interrupt_workflow(self):
        handle = self.start(shop.interrupted, "interrupted")

        def step_names():
            return [step.name for step in self.client.steps.read(handle.id).steps]

        wait_until(lambda: "charge" in step_names())

    def wait_for_worker(self):
        def is_idle():
            tasks = self.client.call(commands.ListTasks(shop.SHOP, limit=500)).tasks
            return {task.state for task in tasks} <= IDLE_STATES

        wait_until(is_idle)
        time.sleep(0.5)  # `child_first` may be in its short sleep
        wait_until(is_idle)


def wait_until(condition):
    deadline = time.monotonic() + WAIT_SECS
    while not condition():
        assert time.monotonic() < deadline, "the worker is stuck"
        time.sleep(0.05)


def play(work, is_last):
    work.end_oldest_lease()
    work.add_plain_tasks()
    work.run_tasks("work")
    work.add_app_tasks()
    if LEVEL_MAX >= 2:
        work.add_lanes()
        work.run_tasks("lanes")
        work.add_unique_keys()
        work.add_schedule()
        work.change_map()
    if LEVEL_MAX >= 3:
        work.add_workflows()
    if LEVEL_MAX >= 7:
        work.add_work_of_level_7()
    if LEVEL_MAX >= 3 and is_last:
        work.interrupt_workflow()


def main(path, number, last=None):
    record = {"leases": {}, "app": {}, "unique": {}, "schedules": [], "map": {}, "lanes": {}}
    if Path(path).exists():
        record = json.loads(Path(path).read_text("utf-8"))
    with taskq.Client() as client:
        wait_until(lambda: client.call(commands.GetCluster()).level == LEVEL_MAX)
        play(Round(client, record, int(number)), is_last=last is not None)
        record["tasks"] = described_tasks(client)
    Path(path).write_text(json.dumps(record), "utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
