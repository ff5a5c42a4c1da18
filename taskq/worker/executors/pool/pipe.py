"""Defines the messages between a worker (the parent) and its pool processes (the children).

Each message is a msgpack array. Its first item is one of the constants below, whose comment lists
the remaining items. A `token` identifies a claimed task. A `number` matches an answer to a request.

A child may be sent several short tasks in advance, and runs them in order. It sends each outcome
before it starts the next task. So the first task without an outcome is the one that is running.

Parent and child trust each other. Even so, they use msgpack rather than pickle, because decoding
msgpack cannot execute code.
"""

import msgpack

from taskq.errors import ErrorCode, RequestRefused

# --- from the parent to the child -----------------------------------------------------------------

# [mark, log levels, queues]: the first message, which makes the child load the app. The mark is a
# text that the child puts in its environment, so that its subprocesses can be found.
LOAD = 0
# [token, task id, queue, name, attempt, headers, payload, deadline, retries left, keep result,
# start deadline]: queues a task. It must begin by the start deadline, and end by the deadline.
# Either may be None.
RUN = 1
# [token, reason]: marks the running task as cancelled.
CANCEL = 2
# []: asks the child to give back its unstarted tasks.
RECALL = 3
# [number, lease ms or None, error code, error text]: answers EXTEND.
EXTENDED = 4
# [token]: raises RunStopped in the running task. The child answers with STOPPING.
STOP = 5
# [token, is stuck, gets extra slot]: tells a task that waits for another task whether all of the
# worker's tasks are blocked, and whether the worker can run the awaited task anyway.
STUCK = 6
# [number, is shutting down, reply or None, error code, error text]: answers ASK.
ANSWER = 7
# [number]: answers MARK.
STORED = 8

# --- from the child to the parent -----------------------------------------------------------------

# [whether the child reports failures to Sentry]: LOAD has succeeded.
READY = 0
# [error text]: LOAD has failed.
BROKEN = 1
# [token, seconds, whether the child must be replaced, *fields of Ended]: a task has ended. The
# seconds are None if the task missed its start deadline.
ENDED = 2
# [tokens]: answers RECALL.
BACK = 3
# [number, token, lease ms or None]: requests a lease extension.
EXTEND = 4
# [token, begins, kind of wait, awaited task id]: the running task starts or stops waiting.
WAITS = 5
# [fields]: a log record.
LOG = 6
# [number, message type, fields]: a workflow's request to the cluster.
ASK = 7
# [token, kind, step, value]: a task's output, progress or log line, for the cluster to store.
PUT = 8
# [token, number]: requests a confirmation when all earlier PUT items have been stored.
# This message is unrelated to the mark in LOAD.
MARK = 9
# []: the app has been imported, and its start hooks are about to run.
IMPORTED = 10
# [token, stacks, fields of Origin]: says where the running task was when STOP arrived, and which
# programs are that task's.
STOPPING = 11
# []: the child must be replaced, because it has killed a program that the app may still refer to.
SPENT = 12

# The maximum size of one read. It is large so that a busy parent receives many outcomes at once.
READ_SIZE = 256 * 1024

# Lone surrogates are replaced, so that an error text that contains one can still be sent.
_packer = msgpack.Packer(use_bin_type=True, unicode_errors="replace")


def pack(value: list[object]) -> bytes:
    """Serializes one message."""
    packed: bytes = _packer.pack(value)
    return packed


def refusal_of(error: Exception) -> list[str]:
    """Returns the code and text that represent an error in a message."""
    if isinstance(error, RequestRefused):
        return [str(error.code), error.message]
    return [ErrorCode.UNAVAILABLE.value, str(error)]


def unpacker() -> msgpack.Unpacker:
    """Returns a streaming decoder. Pass bytes to its `feed`, and iterate over it for messages."""
    # For msgpack, a `max_buffer_size` of 0 selects the largest possible size.
    return msgpack.Unpacker(raw=False, strict_map_key=False, max_buffer_size=0)
