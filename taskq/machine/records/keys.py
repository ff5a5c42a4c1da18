"""Keys of the state's ordered map. All order comes from them; integers are big-endian.

g                                  settings                 n   counters         m   clocks
v                                  feature level, once it was raised, and the offset of age time
h                                  when the log's wall time moved last, and by how much
q <queue>                          queue: settings and counts
t <id>                             task head                p <id>  payload      o <id>  result
b <millisecond 6>                  heads of completed tasks, together (`bundles.py`)
a <id> <attempt 4>                 one ended attempt        (p, o: what is large, or kept)
r <queue> 00 <rank 8> <seq 8>      ready -> id              smallest key is claimed first
7 <queue> 00 <second 8>            how many became ready then (`ready_times.py`)
s <due 8> <seq 8>                  due in cluster time -> id
w <due 8> <seq 8>                  due in wall time -> id
u <queue> 00 <id>                  waits for its time       what a purge finds
x <deadline 8> <id>                end of the TTL
k <worker>                         worker
8 ...                              names of workers that have gone (`former_workers.py`)
c <worker> <claim number 8>        claim: its leases; while it has any, or may be repeated
f <age time 8> <number 8>          ids of tasks that ended  d <age time 8> <id>    dead (`age_time`)
* ...                              those of both that are large (`large_tasks.py`)
i <set 9> <place>                  ids of tasks by state, queue and name (`id_sets.py`)
j <generation 8> <number 8>        ids of tasks that changed and are not in their sets yet
l                                  up to which id older tasks are in those sets
I <set 9> <place>                  positions of those tasks whose ids tell no time (`position.py`)
L                                  up to which id older tasks are in `I` (`timeline.py`)
G <value> <queue> 00 <label> <position>    a task with a tag (`tag_index.py`)
9 ...                              suspended workflows by what they wait for (`wait_index.py`)
z <id>                             id of a removed task     y <due 8> <id>  when to forget it
                                   or of a submit that joined a task -> that task's id
Z <millisecond 6>                  ids of removed tasks that were in a bundle
A <queue> 00 <name>                counts and run times of a task name (`live/names.py`)
B                                  up to which id older tasks are in those counts
e                                  who votes: written and read by the replication alone

The first byte of a key is its family. Features declare theirs in `Feature.families`.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

SETTINGS: Final = b"g"
COUNTERS: Final = b"n"
CLOCKS: Final = b"m"
LEVEL: Final = b"v"
WALL_MOVED: Final = b"h"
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
# The families of the core: all constants above.
FAMILIES: Final = tuple(one for one in list(globals().values()) if isinstance(one, bytes))

# Families of features, in which the core keeps their counts.
STEP_COUNTS: Final = b"X"
OUTPUT_COUNTS: Final = b"E"

FORMAT: Final = 3  # first element of every record

_u32 = Struct(">I").pack
_u64 = Struct(">Q")
_place = Struct(">QQ")

u64: Final = _u64.pack


def from_u64(data: bytes) -> int:
    """The integer of 8 big-endian bytes."""
    value: int = _u64.unpack(data)[0]
    return value


def ready_prefix(queue: str, line: int = 0) -> bytes:
    """Start of the keys of a queue's ready tasks, or of those in one of its lines (`flow/`)."""
    return READY + (f"{queue}/{line}" if line else queue).encode() + b"\0"


# The part of a ready key that orders the queue, (rank, sequence), or of a key of tasks that ended,
# (age time, number): 16 bytes, which compare as the numbers do.
place: Final = _place.pack
PLACE_SIZE: Final = _place.size
FIRST_PLACE: Final = bytes(PLACE_SIZE)


def from_place(data: bytes) -> tuple[int, int]:
    """The two numbers of the 16 bytes made by `place`."""
    rank, sequence = _place.unpack(data)
    return rank, sequence


def before(data: bytes) -> bytes:
    """The place just before another; of the first one, itself."""
    number = int.from_bytes(data, "big")
    return max(number - 1, 0).to_bytes(PLACE_SIZE, "big")


def waiting_prefix(queue: str) -> bytes:
    """Start of the keys of a queue's scheduled and retrying tasks."""
    return WAITING + queue.encode() + b"\0"


def attempt_key(task_id: bytes, number: int) -> bytes:
    """Key of the record of one ended attempt."""
    return ATTEMPT + task_id + _u32(number)


def claim_key(worker_id: bytes, number: int) -> bytes:
    """Key of what a claim returned."""
    return CLAIM + worker_id + u64(number)
