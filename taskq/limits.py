"""Every limit of the protocol and the machine, each with its reason.

Limits that an operator may change live in the configuration and reach the machine as replicated
`Settings`; those here are fixed for a protocol version. Units: `_size` bytes, `_ms` milliseconds.
"""

from typing import Final

# What names are made of that go into addresses, certificates and files, as a regular expression.
NAME_PATTERN: Final = r"[A-Za-z0-9._-]{1,64}"

KIB: Final = 1024
MIB: Final = 1024 * KIB

# A frame is read whole before it is decoded: 16 MiB bounds what one connection can make us hold.
FRAME_SIZE_MAX: Final = 16 * MIB
# What a frame holds beside payloads: ids, names, headers. Claims are packed up to this margin.
FRAME_MARGIN: Final = 64 * KIB
# The highest value of the settings `payload_size_max` and `result_size_max`.
CONTENT_SIZE_MAX: Final = FRAME_SIZE_MAX - FRAME_MARGIN
# Their default. A reply with one such value fits the 4 MiB that gRPC clients accept by default.
CONTENT_SIZE_DEFAULT: Final = 3 * MIB
# An ended task or a value of a map above this size is large, and has another retention budget.
SMALL_SIZE_MAX: Final = MIB
# One entry is one disk write and one network message: small enough not to delay a heartbeat.
ENTRY_SIZE_MAX: Final = 4 * MIB
# Tasks in one SubmitTasks, TaskResults, ... frame: bounds the work of one entry (about 10 ms).
BATCH_COUNT_MAX: Final = 1_000
# The commands of one entry weigh at most this (`registry.message`), so that it is applied in a few
# milliseconds. A heavier command has an entry of its own.
ENTRY_WEIGHT: Final = 512

QUEUE_COUNT_MAX: Final = 10_000
QUEUE_NAME_PATTERN: Final = r"[A-Za-z0-9._:-]{1,200}"
TASK_NAME_SIZE_MAX: Final = 200
HEADER_COUNT_MAX: Final = 32
HEADER_SIZE_MAX: Final = 1 * KIB
# A task with this header keeps its payload from everybody but workers that claim it.
HIDE_ARGS_HEADER: Final = "taskq-hide-args"
# A claim adds these to a task that has a lane or limits, if they fit: the worker should start it
# at once, because its lease is what counts.
LANE_HEADER: Final = "taskq-lane"
LIMITS_HEADER: Final = "taskq-limits"
WORKER_NAME_SIZE_MAX: Final = 200
# Longer error texts are cut, not refused: losing the tail of a traceback must not lose an outcome.
ERROR_SIZE_MAX: Final = 64 * KIB
# How many ended attempts are kept with a task; older ones are forgotten.
ATTEMPT_HISTORY_MAX: Final = 20

PRIORITY_MAX: Final = 255
PRIORITY_DEFAULT: Final = 150
# Lowest priority of the tiers `high` and `normal`; `low` starts at 0.
TIER_HIGH_MIN: Final = 200
TIER_NORMAL_MIN: Final = 100

RETRIES_MAX: Final = 1_000
MAX_RETRIES_DEFAULT: Final = 3
BACKOFF_MS_DEFAULT: Final = 1_000
BACKOFF_MAX_MS_DEFAULT: Final = 3_600_000

# Ten years: further away is a unit mistake (seconds taken for milliseconds), not a plan.
DURATION_MS_MAX: Final = 10 * 365 * 86_400_000
# Wall times up to the year 9999, so that every date library can show them.
WALL_MS_MAX: Final = 253_402_300_799_999
# A task that no worker of its queue knows by name ends after so many releases.
UNKNOWN_RELEASES_MAX: Final = 10
# The first word of the reason of such a task.
UNKNOWN_TASK: Final = "UNKNOWN_TASK"
# Each of these delays is twice the one before, up to the last; 1 s to 64 s are four minutes in all:
# longer than a rolling deploy stays between two versions.
UNKNOWN_DELAY_MS_DEFAULT: Final = 1_000
UNKNOWN_DELAY_MS_MAX: Final = 64_000
# A shorter lease would end between two heartbeats of a busy worker.
LEASE_MS_MIN: Final = 1_000
LEASE_MS_MAX: Final = 86_400_000
LEASE_MS_DEFAULT: Final = 30_000
HEARTBEAT_INTERVAL_MS_DEFAULT: Final = 15_000
# A worker is dead after this many heartbeat intervals without any contact.
DEAD_WORKER_INTERVALS: Final = 2
# Claims wait in memory at the leader: a longer wait is a new claim.
WAIT_MS_MAX: Final = 300_000
CLAIM_QUEUE_COUNT_MAX: Final = 100
CLAIM_COUNT_MAX: Final = 1_000
# Claims of one worker whose answers it has not yet confirmed.
CLAIMS_REMEMBERED_MAX: Final = 1_000
HEARTBEAT_TOKEN_COUNT_MAX: Final = 10_000
# A lease that no heartbeat can name would run out; each costs about 1 KiB of memory.
LEASES_PER_WORKER_MAX: Final = HEARTBEAT_TOKEN_COUNT_MAX
WORKER_COUNT_MAX: Final = 100_000
# What a list of workers shows of each: a thousand of them are one answer.
WORKER_QUEUES_SHOWN: Final = 10
WORKER_TASKS_SHOWN: Final = 3
LIST_LIMIT_MAX: Final = 1_000
# Records one listing looks at before it hands back a cursor, however few matched.
LIST_SCAN_MAX: Final = 2_000
# Failures that one answer looks at: their errors are read as well, some 20 ms for so many.
FAILURE_SCAN_MAX: Final = 1_000
# Minutes that an answer about the past may have: a day. Nodes keep fewer.
HISTORY_COUNT_MAX: Final = 1_440
# Queues of which one question asks what went on.
HISTORY_QUEUE_COUNT_MAX: Final = 10
# Tasks or queues of which one question asks why they wait: two pages of a screen.
EXPLAIN_COUNT_MAX: Final = 100
# Deadlines one Advance, and records one purge or Retain, act upon: bounds the work of one entry.
ADVANCE_LIMIT: Final = 1_000
DEADLINE_MS_DEFAULT: Final = 30_000
# Longest time to say Hello on a new connection.
HELLO_SECS: Final = 10
# Default of how long repeats of an ended task's id are recognised at least (cluster time).
DEDUP_WINDOW_MS_DEFAULT: Final = 600_000

# Terms of a task (`terms.py`). The longest is a URL, or all names of limits.
TERM_COUNT_MAX: Final = 16
TERM_SIZE_MAX: Final = 2_000
UNIQUE_SIZE_MAX: Final = 500
LANE_SIZE_MAX: Final = 200
TAG_SIZE_MAX: Final = 200
# Each is a key in the state.
TAGS_PER_TASK_MAX: Final = 16
# Each is looked at when a run starts and when it ends.
LIMITS_PER_TASK_MAX: Final = 8
CONCURRENCY_MAX: Final = 1_000_000
RATE_MAX: Final = 1_000_000_000
WEIGHT_MAX: Final = 1_000
NOTE_SIZE_MAX: Final = 500
# Limits, weights and blocks are all in memory, and read at a start: so many of each.
RULE_COUNT_MAX: Final = 10_000
# So are lines (`machine/flow/lines/`), of which each lane with tasks has at least one.
LINE_COUNT_MAX: Final = 100_000
# A start and an end of a run look at all lines of its lane.
LINES_PER_LANE_MAX: Final = 200
# Waits of runs for other tasks that are noted. They are in memory, too.
WAIT_COUNT_MAX: Final = 100_000
# The machine puts a task into this queue for each task with the term `notify` that ends.
WEBHOOK_QUEUE: Final = "taskq.webhooks"
# Deliveries to one host and port that run at once, and how many receivers have lanes of their own.
RECEIVER_CONCURRENCY: Final = 16
RECEIVER_COUNT_MAX: Final = 1_000
# A worker whose id begins like this is a part of a gateway. It is not counted or listed.
GATEWAY_WORKER_MARK: Final = b"taskq.gw"
# A gateway registers with this name and interval for a script that claims without registering.
SCRIPT_NAME_PREFIX: Final = "rest@"
SCRIPT_INTERVAL_MS: Final = 3_600_000

# Upper bounds in seconds of the buckets of `tq_task_processing_duration_seconds`, in milliseconds.
DURATION_BUCKETS_MS: Final = (
    5, 10, 25, 50, 100, 250, 500,
    1_000, 2_500, 5_000, 10_000, 30_000, 60_000,
    300_000, 900_000, 3_600_000,
)  # fmt: skip

# Tokens that a restore skips: more claims than any cluster makes between a backup and its loss. It
# is small enough for eight million restores, because tokens have 63 bits.
SKIPPED_TOKEN_COUNT: Final = 1 << 40


def backoff_delay_ms(first_ms: int, max_ms: int, retry: int, lot: int) -> int:
    """The delay before a retry, counted from 1. It doubles with each, and the number `lot` moves it
    by up to a fifth, so that tasks which have failed together do not return together."""
    delay = min(first_ms << min(retry - 1, 40), max_ms)
    return min(delay * (800 + lot % 401) // 1000, max_ms)
