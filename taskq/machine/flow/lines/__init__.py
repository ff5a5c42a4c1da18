"""Which ready task starts next, if tasks have lanes, limits or blocks.

A million tasks may be held back, and a claim must find the one that is not without passing them. So
tasks are grouped by everything that can hold them back, and only groups are ever looked at:

    limit   a rate and a concurrency with a name, which tasks of all queues may share
    lane    the tasks of one tenant in a queue. Lanes take turns, and may have bounds of their own
    line    the tasks with the same queue, priority, lane, name and limits, in their order
    kind    the lines that differ only in their lanes
    gate    stands before the kinds that need a limit, and is closed while that has no room
    band    all of this for one priority of one queue
    share   the time that a lane has worked in a band. The lane with the least goes next

Example: the queue `mail` has tasks of the lanes `acme` and `globex`. The tasks `send` need the
limit `smtp`, and the tasks `render` need none.

    band (mail, priority 100)
        gate smtp
            kind send       line globex   worked 200 ms       1 task
                            line acme     worked 300 ms   9,000 tasks
        kind render         line acme     worked 300 ms       5 tasks

Each level has the rank of the first thing below it, so a claim only follows the lowest rank down.
Here it takes the task of `globex`. If that fills `smtp`, the gate closes, and the next claim takes
a `render` task without a look at the 9,000 others. When the run ends, the gate opens again.

These invariants hold between any two commands:

- Whatever holds back one ready task of a line holds back all of them.
- A line has a rank only while its lane lets its first task start. Limits and blocks of names are
  not in ranks, because one may concern thousands of lines. A search checks them on its way down.
- No two lines have the same rank, because a rank ends in the place of a task. So the next task does
  not depend on the order in which memory was filled, and a restart changes nothing.
- Time opens nothing by itself. A rate opens in an entry, and so at the same index on every node.
- What decides about a start is in a record, or is computed from records when `Flow` is loaded.

Read the modules in this order:

    line.py           lines, kinds, lanes and bands
    gates.py          the search for the first kind that may start
    rates.py          limits, and how starts are counted
    shares.py         fairness between lanes
    traffic.py        what changes when a task comes, starts and ends; whose turn it is
    slots.py          tasks that keep their room between their runs
    reservations.py   why a task that needs several limits is not overtaken for ever
    memory.py         `Flow`, which owns all of these, and `blocks.py`, `waits.py` and `records.py`
"""
