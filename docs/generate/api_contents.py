"""Lists the public names on each page of the Python API, and their order."""

import re
from typing import Any, NamedTuple

import taskq
from taskq import errors, outbox


class Subject(NamedTuple):
    """One page of the Python API."""

    title: str
    summary: str
    guide: str  # relative to docs/
    names: str  # separated by spaces; `Client` implies `AsyncClient`


# Type checkers do not see `taskq.__all__`, which is computed at its first use.
PACKAGE: Any = taskq
OUTBOX = [f"outbox.{name}" for name in sorted(outbox.__all__, key=str.lower)]

# The keys are file names. List each page in docs/README.md too.
SUBJECTS = {
    "app": Subject(
        title="Apps, tasks and handles",
        summary="Define tasks, submit them, and get their results.",
        guide="guides/app.md",
        names="App Task Submission Handle PendingSubmit",
    ),
    "context": Subject(
        title="Inside a task",
        summary="Inspect the current run, report progress, and control retries.",
        guide="guides/howto/retries.md",
        names="current_task TaskContext Retry NoRetry Pause RunStopped SoftTimeout raw",
    ),
    "output": Subject(
        title="Output streams",
        summary="Read the output, progress and logs of a task.",
        guide="guides/output.md",
        names="OutputStream Piece Again Gap Progress TaskLog LogLine server_sent_events",
    ),
    "workflows": Subject(
        title="Workflows",
        summary="Run steps, sleep, wait for children, and declare compensation.",
        guide="guides/workflows.md",
        names=(
            "step step_async sleep sleep_async gather gather_async first first_async now uuid"
            " undo commit rollback shield patched restart StepFailed CancelRequested Suspended"
        ),
    ),
    "signals": Subject(
        title="Signals and values",
        summary="Send signals to a workflow, and query its state.",
        guide="guides/talking.md",
        names="Signal each Value",
    ),
    "graphs": Subject(
        title="Graphs",
        summary="Combine tasks that need each other's results.",
        guide="guides/graphs.md",
        names="chain group Graph Part",
    ),
    "steps": Subject(
        title="Inspecting workflows",
        summary="Read a workflow's steps, signal it, or redrive it from a step.",
        guide="operations/workflows.md",
        names="Steps TaskSteps StepStatus",
    ),
    "schedules": Subject(
        title="Schedules",
        summary="Create and manage periodic tasks.",
        guide="guides/schedules.md",
        names="Schedules Schedule ScheduleStatus ScheduledRun",
    ),
    "flow-control": Subject(
        title="Flow control",
        summary="Manage rate limits, concurrency limits, lanes and blocks.",
        guide="guides/flow-control.md",
        names="Limits LimitStatus Lanes LaneStatus Blocks BlockStatus",
    ),
    "pipelines": Subject(
        title="Pipelines",
        summary="Submit many tasks without waiting for each reply.",
        guide="guides/howto/many-tasks.md",
        names="Pipeline PipelineFailed FailedSubmit",
    ),
    "outbox": Subject(
        title="The outbox",
        summary="Submit tasks and send signals as part of a database transaction.",
        guide="guides/outbox.md",
        names=" ".join(OUTBOX),
    ),
    "encryption": Subject(
        title="Encryption",
        summary="Encrypt an app's data, so that the cluster cannot read it.",
        guide="guides/encryption.md",
        names="Encrypted DecryptionError",
    ),
    "maps": Subject(
        title="Maps",
        summary="Store counters, locks and shared values in the cluster.",
        guide="guides/maps.md",
        names="Maps Map Pair MapView",
    ),
    "workers": Subject(
        title="Workers",
        summary="Run a worker from Python, or build your own on the low-level `WorkerSession`.",
        guide="guides/app.md",
        names=(
            "Worker WorkerError WorkerLost WorkerSession ClaimedTask HeartbeatReply CancelNotice"
        ),
    ),
    "client": Subject(
        title="Clients",
        summary="Submit tasks without an app, inspect them, and manage queues.",
        guide="guides/client.md",
        names="Client TaskSpec TaskHandle",
    ),
    "search": Subject(
        title="Search and actions",
        summary="Read the results of `Client.search`, and act on many tasks at once.",
        guide="operations/on-call.md",
        names="FoundTask TaskCount Actions ActionResult",
    ),
    "status": Subject(
        title="Status objects",
        summary="Queries about tasks, queues and workers return these objects.",
        guide="guides/client.md",
        names=(
            "TaskStatus TaskState TaskAttempt WaitReason CancelStatus QueueStatus"
            " WorkerStatus RunningTask Stats Failures Failure TaskNames TaskNameStatus"
        ),
    ),
    "errors": Subject(
        title="Errors",
        summary="These exceptions report that a request or a task has failed.",
        guide="guides/client.md",
        names=" ".join(name for name in vars(errors) if name in PACKAGE.__all__),
    ),
}

# The thirty names that most programs need, by what they are for.
COMMON = {
    "define tasks": ["App", "App.task"],
    "submit a task": ["Task.submit", "Task.submit_async", "Task.options"],
    "submit many tasks, or in a transaction": ["App.pipeline", "outbox.add"],
    "get a result": ["Handle.result", "TaskFailed"],
    "find, inspect and cancel a task": ["App.handle", "Handle.status", "Handle.cancel"],
    "control retries inside a task": ["current_task", "Retry", "NoRetry"],
    "run a task on a schedule": ["App.periodic", "Task.s"],
    "write a workflow": ["App.workflow", "step", "sleep", "gather"],
    "talk to a workflow": ["Signal", "Signal.send", "Signal.wait"],
    "combine tasks": ["Task.spec", "chain", "group"],
    "add hooks": ["App.on_process_start", "App.on_failure"],
    "run a worker from Python": ["App.worker"],
}

# These members of a class come first. The others follow in the order of their definition.
LEADING_MEMBERS = {
    "App": (
        "task workflow periodic handle async_handle by_name submit submit_async"
        " submit_many submit_many_async pipeline graph worker on_process_start"
        " on_process_stop on_failure around_submit around_run tasks client schedules"
        " sync_schedules"
        " limits lanes blocks"
    ),
    "Submission": "submit submit_async options",
    "Handle": "id result status cancel stream logs",
    "TaskHandle": "id result status cancel stream logs",
    "Signal": "send send_async wait wait_async each ask ask_async answer",
    "Encrypted": "create_key",
    "outbox.Relay": "run drain",
    "Worker": "run serve",
    "Client": (
        "submit submit_spec submit_many submit_atomic pipeline task result status"
        " statuses cancel find search count tasks task_names explain explain_queues"
        " failures dead redrive delete_dead stats queues create_queue pause_queue"
        " resume_queue purge_queue delete_queue workers stop_worker worker schedules maps"
        " limits lanes blocks steps actions ping call"
    ),
}

# Methods that only other modules of taskq call.
INTERNAL = {
    "App.submit_spec",
    "App.submit_spec_async",
    "App.worker_functions",
    "App.worker_queues",
    "App.worker_url",
    "App.worker_catalogue",
    "App.worker_graph",
    "App.worker_rules",
    "App.worker_hooks",
    "App.worker_schedules",
    "Submission.bare_spec",
    "Submission.spec_of_data",
    "TaskContext.cancel",
    "Worker.run_ended",
    "Worker.run_given_back",
    "Worker.room_made",
    "Worker.ask_directly",
    "Worker.executor_broke",
    "Worker.extend",
    "Worker.ask",
    "AsyncClient.send",
    "AsyncClient.pages",
    "TaskSpec.command",
    "TaskSpec.delay",  # an option, which the signature shows
    "AsyncWorkerSession.pushed",
    "AsyncWorkerSession.claim_by_id",
    "AsyncWorkerSession.lowest_unanswered",
    "TaskContext.wait_begins",
    "TaskContext.wait_ends",
    "TaskContext.set_stuck",
    "TaskContext.raise_if_hopeless",
    "TaskContext.holds_up",
    "TaskContext.stuck_error",
    "TaskContext.deadlock_error",
}


def names_on(page: str) -> list[str]:
    """Returns the names on a page. Each asyncio class follows its blocking counterpart."""
    names = []
    for name in SUBJECTS[page].names.split():
        names.append(name)
        if f"Async{name}" in PACKAGE.__all__:
            names.append(f"Async{name}")
    return names


def link_to(name: str) -> str:
    """Returns a link to the entry of a public name, or of a member such as `App.task`."""
    heading = name
    if name.startswith("Task."):  # `Task` inherits its methods
        heading = name.replace("Task.", "Submission.")
    owner = heading.rpartition(".")[0]
    (page,) = (page for page in SUBJECTS if {heading, owner} & set(names_on(page)))
    if heading not in names_on(page):
        heading = member_heading(heading)
    return f"[`{name}`](reference/api/{page}.md#{_anchor(heading)})"


def member_heading(name: str) -> str:
    """Returns the heading of a method or property, such as `App.task`.

    Anchors ignore dots and case. A member gets a suffix if it would take the anchor of another name
    on its page, as `Schedule.status` would take that of `ScheduleStatus`.
    """
    owner = name.rpartition(".")[0]
    (page,) = (page for page in SUBJECTS if owner in names_on(page))
    if _anchor(name) in map(_anchor, names_on(page)):
        return f"`{name}` (member)"
    return f"`{name}`"


def _anchor(heading: str) -> str:
    """Returns the anchor that the site and git hosts give a heading."""
    return re.sub(r"[^\w -]", "", heading).replace(" ", "-").lower()
