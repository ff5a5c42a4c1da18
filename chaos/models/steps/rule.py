"""Models a workflow, its runs, and the events that resume it (`docs/internals/steps.md`).

The rule: each step name gets one numbered result, which only the current lease can store. A run
reads results up to the number in its first page. When it waits, it sends the event counts from that
page. The state machine compares them in the same log entry, and any further signal, timer or
cancellation (`told`) ends the wait. A worker's cache is valid for one head record and one
generation, and only a read advances its cursor. A cancellation is a result that is raised once, at
a point that is stored first. It reaches exactly the children created before that point. A step's
error is dropped when the task dies, unless other steps followed it. A step accepts only the outcome
of its own child, even while the task is dead. A restart keeps unread signals, the keys of read
signals, and a cancellation that was not yet raised.

State: the task's records, counts and generation; its children; the run with what it has read and
the request that it is about to send; a worker's cache; the copy of a request that may arrive at any
later time; and what has happened outside (effects of steps, signals that were handled). A read has
two pages. A lost request is a step not taken. A run may read after a count has grown, or not.

Bound: seven small workflows (`programs.py`), each with up to two signals, a cancellation, a
redrive, a deploy or a second task of the same id; one run that is lost, or one repeated request or
signal.

No step may run while its result is stored, and no child may be created twice without a redrive. No
task stays suspended if it could continue, and every task ends. A wait returns the result with the
lowest number. Each signal is handled once. Nothing is shipped after a refund. A cancelled task has
compensated, and has cancelled exactly its earlier children.
"""

from enum import StrEnum


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    WAIT_UNCHECKED = "a wait does not compare the counts in its own entry"
    COUNTS_OF_PUT = "a wait counts from the answer of `PutSteps`"
    COUNTS_OF_LAST_PAGE = "a wait counts from the last page of a read"
    ONLY_CHILDREN = "a wait for children ignores new signals, timers and cancellations"
    REFUSAL_UNCOUNTED = "a child that is refused does not count as ended"
    RECORD_MOVES = "a child that ends during a read is no longer found under its first number"
    SIGNAL_FIRST = "a signal wins a wait although the timer has the lower number"
    ANY_TOKEN = "a request counts without the valid token"
    CURSOR_BY_PUT = "a run's own result moves the cursor of the cache"
    CACHE_BY_ID = "the cache stays valid after steps are dropped"
    CACHE_BY_GENERATION = "the cache outlives its task, whose id is used again"
    RESULT_BEATS_CANCEL = "a result that came after the cancellation was raised wins in replay"
    RAISED_AGAIN = "the cancellation is raised at every new step"
    ONLY_AT_PLACE = "the cancellation is raised only at its stored place, which new code may lack"
    LATE_CHILD_ESCAPES = "a child created between the cancellation and its raising continues"
    NONE_SPARED = "the end of a cancelled task cancels all its children"
    DROP_THEN_DIE = "a run drops its error in one entry, and dies in the next"
    ONLY_NEW_STEPS = "an error is dropped unless the same run stored steps after it"
    ANY_CHILD = "a step accepts the outcome of any child with its name"
    DEAD_COLLECTS_NOTHING = "a dead task gets no results"
    RESTART_DROPS_SIGNALS = "a restart keeps only the unread signals that its run has seen"
    RESTART_FORGETS_KEYS = "a restart forgets the keys of the signals that were read"
    RESTART_DROPS_CANCEL = "a restart loses a pending cancellation"
