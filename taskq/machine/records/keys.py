"""Defines the keys of the ordered key-value store that holds the state.

The first byte of a key is its *family*, and identifies the kind of record. Features declare further
families in `Feature.families`. Integers are big-endian, so that they sort correctly. In the table,
`<due 8>` is a field of 8 bytes, and `00` is a zero byte.

    Cluster
    g                              the settings
    n                              the counters
    m                              the clocks
    v                              the feature level and `State.age_offset`
    h                              the last jump of the wall clock
    4                              the number of deletions that users have requested
    e                              the voting members (used only by replication)
    q <queue>                      a queue's settings and counts
    k <worker>                     a worker
    c <worker> <claim number 8>    the leases of one claim
    8 ...                          the names of former workers (`former_workers.py`)

    Tasks
    t <id>                         a task's main record, called its head
    b <millisecond 6>              a bundle of the heads of completed tasks (`bundles.py`)
    p <id>                         a payload that is large, or is kept after the task has ended
    o <id>                         a large result
    a <id> <attempt 4>             an attempt that has ended

    Pages (`store/pages/`)
    { <page 8>                     the rows of up to 64 tasks of a backlog
    ~ <page 8>                     their payloads
    } <queue> 00 <priority 1>      the page that takes new tasks
    | <16 ms of ids 6>             the pages of the rows whose ids begin with that time

    Waiting tasks
    r <queue> 00 <rank 8> <seq 8>  the id of a ready task; the smallest key is claimed first
    7 <queue> 00 <second 8>        the number of tasks ready since that second (`ready_times.py`)
    s <due 8> <seq 8>              the id of a task that is due at a cluster time
    w <due 8> <seq 8>              the id of a task that is due at a wall time
    u <queue> 00 <id>              a scheduled or retrying task, for purging its queue
    x <deadline 8> <id>            the end of a task's TTL
    x <deadline 8> <id> 00         the end of the total timeout of a waiting or running task

    Retention (an "age time" is a time on the clock of retention, see `State.age_time`)
    f <age time 8> <number 8>      the ids of tasks that ended at that time
    d <age time 8> <id>            a task that died at that time
    * ...                          large ended or dead tasks (`large_tasks.py`)
    z <id>                         a removed task, or a submit that was merged into another task
    Z <millisecond 6>              the ids of removed tasks that were in a bundle
    y <due 8> <id>                 the time at which an id in `z` or `Z` is dropped

    Indexes
    i <set 9> <id prefix>          the task index: ids by state, queue and name (`id_sets.py`)
    j <generation 8> <number 8>    the ids of tasks whose changes are not in the task index yet
    l                              the progress of adding older tasks to the task index
    ln                             the task names that are in fewer sets (`separate_names.py`)
    I <set 9> <position prefix>    tasks whose ids do not sort by time (`position.py`)
    L                              the progress of adding older tasks to family `I` (`timeline.py`)
    G <value> <queue> 00 <label> <position>    a task with a tag (`tag_index.py`)
    9 ...                          suspended workflows by what they wait for (`wait_index.py`)
    A <queue> 00 <name>            the counts and run times of a task name (`live/names.py`)
    B                              the progress of adding older tasks to `A`
    + ...                          each task name's retries and dead letters (`live/usage.py`)
"""

from struct import Struct
from typing import Final

SETTINGS: Final = b"g"
COUNTERS: Final = b"n"
CLOCKS: Final = b"m"
LEVEL: Final = b"v"
WALL_MOVED: Final = b"h"
DELETIONS: Final = b"4"
QUEUE: Final = b"q"
TASK: Final = b"t"
BUNDLE: Final = b"b"
PAYLOAD: Final = b"p"
RESULT: Final = b"o"
ATTEMPT: Final = b"a"
READY: Final = b"r"
READY_TIMES: Final = b"7"
DUE_ELAPSED: Final = b"s"
DUE_WALL: Final = b"w"
WAITING: Final = b"u"
TTL: Final = b"x"
WORKER: Final = b"k"
FORMER_WORKER: Final = b"8"
CLAIM: Final = b"c"
FINISHED: Final = b"f"
DEAD: Final = b"d"
LARGE: Final = b"*"
FORGOTTEN: Final = b"z"
FORGOTTEN_TOGETHER: Final = b"Z"
FORGET_DUE: Final = b"y"
MEMBERS: Final = b"e"
LISTED: Final = b"i"
NOTED: Final = b"j"
INDEXED_TO: Final = b"l"
LISTED_BY_TIME: Final = b"I"
TIMELINE: Final = b"L"
TAGGED: Final = b"G"
WAITS: Final = b"9"
NAME: Final = b"A"
NAMED_TO: Final = b"B"
USAGE: Final = b"+"
PAGE: Final = b"{"
PAGE_PAYLOADS: Final = b"~"
OPEN_PAGE: Final = b"}"
LOCATORS: Final = b"|"
# The families of the core: all constants above.
FAMILIES: Final = tuple(value for value in list(globals().values()) if isinstance(value, bytes))

SEPARATE_NAMES: Final = INDEXED_TO + b"n"  # a single key, not a family

# These families belong to features, but the core reads the counts stored in them.
STEP_COUNTS: Final = b"X"
OUTPUT_COUNTS: Final = b"E"

FORMAT: Final = 3  # the format version, which is the first element of every record

_u32 = Struct(">I").pack
_u64 = Struct(">Q")
_place = Struct(">QQ")

u64: Final = _u64.pack


def from_u64(data: bytes) -> int:
    """Decodes an integer from 8 big-endian bytes."""
    value: int = _u64.unpack(data)[0]
    return value


def ready_prefix(queue: str, line: int = 0) -> bytes:
    """Returns the key prefix of a queue's ready tasks.

    A nonzero `line` selects one of the sub-queues that flow control maintains.
    """
    name = f"{queue}/{line}" if line else queue
    return READY + name.encode() + b"\0"


# A "place" packs two integers into 16 bytes that sort in the same order as the pair.
# Ready tasks use (rank, sequence), and ended tasks use (age time, number).
place: Final = _place.pack
PLACE_SIZE: Final = _place.size
FIRST_PLACE: Final = bytes(PLACE_SIZE)


def from_place(data: bytes) -> tuple[int, int]:
    """Decodes a place into its two integers."""
    rank, sequence = _place.unpack(data)
    return rank, sequence


def before(data: bytes) -> bytes:
    """Returns the preceding place. `FIRST_PLACE` is returned unchanged."""
    number = int.from_bytes(data, "big")
    return max(number - 1, 0).to_bytes(PLACE_SIZE, "big")


def waiting_prefix(queue: str) -> bytes:
    """Returns the key prefix of a queue's scheduled and retrying tasks."""
    return WAITING + queue.encode() + b"\0"


def total_timeout_suffix(task_id: bytes) -> bytes:
    """Returns what follows the time in the key of a total timeout. A TTL has only the id there."""
    return task_id + b"\0"


def attempt_key(task_id: bytes, number: int) -> bytes:
    """Returns the key of one ended attempt of a task."""
    return ATTEMPT + task_id + _u32(number)


def claim_key(worker_id: bytes, number: int) -> bytes:
    """Returns the key under which the leases of a claim are stored."""
    return CLAIM + worker_id + u64(number)
