"""The modules that are compiled: those that run for every task.

Compiled code checks its annotations at run time, and calls other compiled code directly. So in
these modules each annotation must be true, and a test cannot replace their functions. A generator
expression becomes a list, so it must not be one that is read only in part. To mypyc, the names of
all other modules have the type `Any`: the extension depends on no other source.
"""

_PACKAGES = {
    "taskq": "limits",
    "taskq.machine": (
        "advance age claim counters deadline_heap draft due ending entry finished id_sets keys"
        " lease made_id outcome queue ready record removal settings state submit task"
        " task_index ttl worker young"
    ),
    "taskq.machine.flow": "enqueue limit line memory ranking records traffic",
    "taskq.machine.schedules": "firing memory planner",
    "cluster.replication.state": "newest_id overlay",
}

MODULES = tuple(
    f"{package}.{name}" for package, names in _PACKAGES.items() for name in names.split()
)
