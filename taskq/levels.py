"""Feature levels: `apply` does something new only when all members can do it (A14).

A cluster has a level, which is part of its replicated state. A version runs a range of levels, and
reads every entry and state of these. While old and new versions work side by side, the level stays
as it is. `taskq cluster upgrade` raises it when all members can run the next one. Nothing lowers
it.

To change what an entry does, give the change a name and the next number here. The machine does the
new thing only if `state.runs(levels.NAME)`. If the old rule is more than leaving that out, it goes
into the `legacy.py` of its feature, and is called if `state.lacks(levels.NAME)`.

A new command names its level in the registry (`since`), and is not proposed before. Never add a
field to a command that goes through the log: make a new command, with a code of its own.
"""

from __future__ import annotations

from typing import NamedTuple

# The levels that this version runs, with what each brought. A level is dropped, the lowest first,
# only when no cluster that runs it may be upgraded to this version any more.
FEATURES = {
    1: "the first version",
    2: "the cluster's wall time can be set back after all clocks were wrong; empty queues are"
    " replaced at the maximum; indexed listings; schedules, unique tasks, limits, lanes,"
    " webhooks and maps",
    3: "a submit joins only a task that will do its work; fair shares for short-lived lanes;"
    " reservations for tasks that need several limits; the schedules of the latest deploy take"
    " precedence; tags, kept arguments, and search in the order of time; actions on many tasks,"
    " stopping workers, and counts by task name; rates of lanes; workflows; output, progress and"
    " kept logs",
    4: "caps of queues and lanes; a bound of their own for delayed tasks; new workflows wait at"
    " steps_max_bytes; names and releases of former workers; workflows by what they wait for;"
    " short tasks with lanes or limits are claimed ahead; a restart keeps unread"
    " signals in place; a repeated change of a map may have another TTL; shielded children;"
    " a workflow goes on while one of its steps awaits a retry; a restart keeps earlier"
    " output, and encrypts the workflow; encrypted output is limited by its clear size; unread"
    " signals are shown, and their keys count across restarts; a workflow that has lost its first"
    " run can undo it; values of tasks; signals that close, start a workflow or get an answer;"
    " tasks that keep their slots until they end; the catalogue of functions",
    5: "schedules and functions follow the workers that are running; a pause outlasts a deploy that"
    " deletes its schedule; workers learn of other apps that serve their tasks; declared undos;"
    " generated keys of signals expire; a backlog of signals is handed on in portions; refused"
    " sends wait; deadlocks of workflows are ended;"
    " repeated step names; a redrive retries all failed children; one size limit for results,"
    " steps, signals and values; large tasks and map values have retention budgets of their own;"
    " a cheaper index for listings over many queues",
}
LEVEL_MIN = min(FEATURES)
LEVEL_MAX = max(FEATURES)
# The level of a state that names none. The first byte of an entry is its level.
LEVEL_FIRST = 1
# The highest level that fits this byte.
LEVEL_LIMIT = 255

# The changes of what an entry does, each with the level that brought it. One more, which workers
# must know too, is `sealed.RESTART_LEVEL`.

# The log's wall time may go back, and its moves are noted.
WALL_GOES_BACK = 2
# Ended tasks grow old by cluster time, and not by wall time.
AGE_BY_CLUSTER_TIME = 2
# If there are as many queues as there may be, an empty one gives way to a new one.
QUEUES_GIVE_WAY = 2
# Clients cannot submit to the queue of webhooks.
WEBHOOK_QUEUE_RESERVED = 2
# Tasks are indexed by state, queue and name.
TASK_INDEX = 2
# A node may hold records back, so they are not in the digest that nodes compare.
LATE_WRITES = 2
# Ids of removed tasks share the records that say when they are forgotten.
IDS_FORGOTTEN_TOGETHER = 2

# A submit joins only a task that will still do its work.
JOIN_ONLY_LIVING = 3
# A debounced submit gives the waiting task all its options, and keeps what held that task back.
DEBOUNCE_TAKES_OVER = 3
# A run that was replaced by a later submit of its unique key is not tried again.
SUCCESSOR_REPLACES_RETRY = 3
# The id of a submit that joined a task is known for as long as that task's id.
JOINED_IDS_LAST = 3
# Idempotency keys and schedules get ids that no other tenant can take, and repeats are compared.
KEYED_IDS = 3
# Lanes keep their sums while they are idle, and new lanes do not all start at the front.
FAIR_SHORT_LANES = 3
# Starts mark the lines that they overtake, and weights count behind a full limit.
RESERVATIONS = 3
# Each receiver of webhooks has a lane and a bound, and deliveries take no room from tasks.
RECEIVER_LANES = 3
# A schedule's due times cannot put its debounced task off for ever.
SCHEDULE_DEBOUNCE_BOUNDED = 3
# Versions of an app are compared as in PEP 440.
PEP_440_VERSIONS = 3
# A write to a map that is refused evicts nothing.
REFUSED_WRITES_EVICT_NOTHING = 3
# A script that claims through REST is alive while it holds a lease.
SCRIPT_WORKERS = 3
# The reason of a task that no worker knows names its encryption key.
KEY_IN_REASON = 3
# Tasks and run times are counted by task name.
NAME_COUNTS = 3
# Tasks can be found in the order of time.
TIMELINE = 3
# The digest has payloads, deadlines of leases and requests to cancel again.
PARTS_IN_DIGEST = 3
# The limits of workflows and of output are settings.
WORKFLOW_SETTINGS = 3

# Queues and lanes have caps. Woken workflows do not count against them, and a submit may pass them.
CAPS = 4
# Tasks that are scheduled far ahead have bounds of their own.
DELAYED_BOUND = 4
# The commands of an entry share one bound on what they clear out of their way.
SHARED_SPARE_WORK = 4
# Tasks that a worker claims ahead cost their lanes less time, and their starts can be taken back.
CLAIMS_AHEAD = 4
# A repeated change of a map may have another TTL.
REPEAT_IGNORES_TTL = 4
# New workflows are held while those that have begun pass `steps_max_bytes`.
HELD_WORKFLOWS = 4
# A run can say that its task is a workflow, without storing a step (`StepKind.WORKFLOW`).
WORKFLOW_ANNOUNCED = 4
# A workflow whose first run has failed or was lost runs again when it is cancelled, to undo it.
# No signal overtakes a cancel that came during the first step.
UNDO_FIRST_RUN = 4
# A note does not reset the counts of a task's failures.
NOTES_ARE_NO_PROGRESS = 4
# Once a run has stored a result, later runs are no longer told when the wait before it began.
RESULTS_END_WAITED = 4
# A parent whose children find no room waits for it. Children that are cancelled at once need none.
PARENTS_WAIT_FOR_ROOM = 4
# The cancel of a workflow spares its shielded children.
SHIELDED_CHILDREN = 4
# A workflow is `retrying` while one of its steps awaits a retry (`StepKind.BACKOFF`).
STEP_BACKOFF = 4
# A wait can say how far its run has come (`StepKind.PASSED`).
PASSED_STEPS = 4
# Neither the machine nor a worker reads unread signals again after a restart.
SIGNAL_BACKLOG = 4
# The machine knows which signals were read, and keeps the keys of dropped ones.
UNREAD_SIGNALS = 4
# No step takes back output from before a restart.
OUTPUT_OUTLASTS_RESTART = 4
# The limits of a task's output leave out what encryption adds.
OUTPUT_BY_CLEAR_SIZE = 4
# After every entry, flow control watches the same tasks as on a node that has just started.
WATCH_AS_AFTER_START = 4
# A signal can be closed, start its receiver, and get an answer.
MAILBOX = 4
# A step that its workflow has interrupted never runs again, so it keeps its output.
INTERRUPTED_OUTPUT = 4
# Tasks have named values.
VALUES = 4
# A dead child cannot be redriven once a redrive of its parent has dropped its step.
REPLACED_CHILDREN = 4
# A dead workflow keeps a cancel for its redrive.
CANCEL_OF_DEAD = 4
# Workers have a release, and their names are kept after they have gone.
FORMER_WORKERS = 4
# The reason of a dead task has the message of a stack of Node.js, and not its last frame.
STACK_REASONS = 4
# Suspended workflows are indexed by what they wait for.
WAIT_INDEX = 4
# Ready tasks are counted by the second in which they became ready.
READY_TIMES = 4
# Workers publish their functions.
CATALOGUE = 4

# A node stores large log entries in files. This changes its disk format, and no entry's effect.
ENTRY_FILES = 5
# Schedules and functions are those of the latest release that has running workers.
RUNNING_CODE = 5
# Notes about the turns of an async workflow don't count among the steps that a task may have.
FREE_TURN_NOTES = 5
# Workflows have an undo log, and do not end before their undos have run.
DECLARED_UNDOS = 5
# Workflows may repeat the names of steps, which are stored with a digest of their arguments.
REPEATED_NAMES = 5
# A workflow that has filled the space for its steps gets a reserve for its compensation.
STEP_RESERVE = 5
# A redrive also retries the children whose errors the workflow has not got.
SAFE_REDRIVES = 5
# The generated keys of signals are known only for the repeat window after a restart.
GENERATED_KEYS_EXPIRE = 5
# The unread signals of a completed workflow move to the next one only as that reads them.
BACKLOG_STAYS = 5
# A workflow waits if the receiver of its signal cannot take it yet.
SENDS_WAIT = 5
# Of workflows that wait for each other without a timeout, the youngest fails.
WORKFLOW_DEADLOCKS = 5
# A worker whose runs all wait can claim the tasks that they need, out of turn.
CLAIMS_BY_ID = 5
# Steps, results of children, signals, answers and named values may have `result_size_max` bytes.
ONE_SIZE_LIMIT = 5
# Large ended tasks and large values of maps have retention budgets of their own.
LARGE_BUDGETS = 5
# Leaders propose `limits.CONTENT_SIZE_DEFAULT` for the size limits that their configuration omits.
LARGE_DEFAULTS = 5
# A claim ends with its first large task, so one answer never keeps the leader for long.
LARGE_TASK_ENDS_CLAIM = 5
# The run of a busy workflow may wait briefly for its next signal, without being suspended.
RUNS_LINGER = 5
# In a set of the index that gets few tasks, the ids of four seconds share a record.
SPARSE_SETS = 5
# A generation of noted tasks is moved to its sets by several entries.
GRADUAL_FILING = 5


class Build(NamedTuple):
    """What a node runs: the package's version, and the levels that it can run."""

    version: str
    level_min: int = LEVEL_MIN
    level_max: int = LEVEL_MAX

    def runs(self, level: int) -> bool:
        """Whether it can be a member of a cluster of this level."""
        return self.level_min <= level <= self.level_max

    def text(self) -> str:
        """Such as "taskq 0.1.0, which runs feature level 1"."""
        levels = f"{self.level_min} to {self.level_max}"
        if self.level_min == self.level_max:
            levels = str(self.level_max)
        return f"taskq {self.version}, which supports feature level {levels}"
