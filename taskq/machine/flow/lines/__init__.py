"""Decides which ready task starts next when tasks have lanes, limits or blocks.

A million tasks may be held back, and a worker's claim must find a task that can start without
scanning them. Tasks are therefore grouped by everything that can hold them back, and a claim
examines only the groups. The package uses these terms:

    limit   A named bound on rate and concurrency. Tasks of different queues may share a limit.
    lane    The tasks of one tenant in a queue. Lanes take turns, and may have their own bounds.
    block   An operator's rule that stops the tasks of a task name or lane from starting.
    line    The tasks that have the same queue, priority, lane, name and limits.
    kind    A group of lines that differ only in their lane.
    gate    A group of kinds that need the same limit. It is closed while the limit is full.
    band    The tree of gates, kinds and lines for one priority of one queue.
    share   The working time that a lane has used in a band. The lane with the least goes next.
    place   A task's unique sort key among the ready tasks of its queue.
    rank    A line's sort key: its lane's working time, followed by its first task's place.

Example: the queue `mail` has tasks of the lanes `acme` and `globex`. The tasks `send` need the
limit `smtp`, and the tasks `render` need none.

    band (mail, priority 100)
        gate smtp
            kind send       line globex   worked 200 ms       1 task
                            line acme     worked 300 ms   9,000 tasks
        kind render         line acme     worked 300 ms       5 tasks

Each node of the tree has the lowest rank of its children, so a claim follows the lowest rank down
from the root. In the example, the claim takes the task of `globex`. If that run fills `smtp`, the
gate closes, and the next claim takes a `render` task without examining the 9,000 `send` tasks. The
gate opens again when the run ends.

These invariants hold between any two commands:

- Whatever holds back one ready task of a line holds back all of them.
- A line has a rank only while its lane allows its first task to start. A full limit or a blocked
  task name does not change the ranks of lines, because thousands of lines might need updating.
  Instead, a claim checks limits and names as it descends the tree.
- No two lines have the same rank, because places are unique. The choice of the next task is
  therefore the same after a restart, although memory is then filled in a different order.
- A used-up rate reopens only when a log entry is applied, so all replicas see it reopen at the same
  point in the log.
- All data that decides whether a task starts is stored, or is computed from stored records.

Read the modules in this order:

    line.py           lines, kinds, lanes and bands
    gates.py          the search for the first kind that may start
    rates.py          limits, and how starts are counted
    shares.py         fairness between lanes
    traffic.py        the bookkeeping when a task changes state, and the choice of the next task
    slots.py          tasks that keep their capacity between runs
    reservations.py   protection against starvation for tasks that need several limits
    memory.py         `Flow`, which owns all these objects
    blocks.py         the indexes of blocks
    waits.py          running tasks that wait for other tasks
    records.py        the stored records
"""
