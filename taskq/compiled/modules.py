"""The modules that are compiled: those that run for every task, request or entry.

`docs/compiled.md` has the rules that hold in them. To mypyc, the names of all other modules have
the type `Any`: the extension depends on no other source.
"""

_PACKAGES = {
    "taskq": "limits packing shaped terms",
    "taskq.client": "batch call connection deadlines identifier joining outbox",
    "taskq.client.features": "terms",
    "taskq.machine": (
        "advance age bundle bundles claim counters deadline_heap draft due ending entry finished"
        " forgetting forgotten_ids id_records id_sets keys late_writes lease machine made_id"
        " outcome queue ready record removal settings sorted_keys state state_counts submit task"
        " task_index ttl worker young"
    ),
    "taskq.machine.flow": (
        "blocks conflicts enqueue gates limit line memory ranking records reservations shares"
        " traffic waits"
    ),
    "taskq.machine.schedules": "firing memory planner",
    "taskq.protocol": "codec connection frame revive spread",
    "cluster.replication": "driver",
    "cluster.replication.links": "links",
    "cluster.replication.log": "journal log_writer",
    "cluster.replication.peers": "frames receiving sending",
    "cluster.replication.raft": (
        "clock consensus elections following leading majority messages outbox progress"
    ),
    "cluster.replication.state": "newest_id overlay packing",
    "cluster.server.connections": "session",
    "cluster.server.dispatch": "dispatcher",
    "cluster.server.requests": "account intake",
    "cluster.server.waiting": "parked_claims wait_clock",
    "cluster.storage": "log_plan",
}

MODULES = tuple(
    f"{package}.{name}" for package, names in _PACKAGES.items() for name in names.split()
)
