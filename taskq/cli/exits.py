"""Defines the exit codes of the `taskq` command. They are stable, so scripts may rely on them."""

OK = 0
FAILED = 1
USAGE = 2
UNREACHABLE = 3
UNKNOWN = 4
TIMED_OUT = 5
INTERRUPTED = 130

# The meaning of each code, as `taskq --help` shows it.
ABOUT = (
    (OK, "done"),
    (FAILED, "the task failed, the request was refused, or a check found an error"),
    (USAGE, "invalid command line"),
    (UNREACHABLE, "no node could be reached"),
    (UNKNOWN, "unknown: the request may or may not have been carried out"),
    (TIMED_OUT, "timed out: the task has not finished"),
    (INTERRUPTED, "Ctrl-C"),
)
