"""Lists the modules that mypyc compiles. They run for every task, request or log entry.

`docs/operations/compiled.md` has the rules for writing code in these modules. mypyc treats names
from all other modules as `Any`, so editing another module does not make the extension stale.
"""

# Maps each package to the names of its compiled modules, separated by spaces.
_PACKAGES = {
    "taskq": "checks limits",
    "taskq.client": "identifier",
    "taskq.client.calls": "batch call deadlines joining",
    "taskq.client.network": "connection in_flight liveness",
    "taskq.client.submitting": "terms",
    "taskq.machine": "machine settings",
    "taskq.machine.flow": "enqueue feature forecast repeats unique",
    "taskq.machine.flow.lines": (
        "blocks gates line memory rates records reservations shares slots traffic waits"
    ),
    "taskq.machine.live": "moves names queue ready ready_times state usage worker",
    "taskq.machine.maps": "changes memory",
    "taskq.machine.reads": "hiding",
    "taskq.machine.reads.search": "sieve walk",
    "taskq.machine.records": "due entry id_records id_sets keys position record sorted_keys",
    "taskq.machine.rules": "advance capacity claim ending legacy outcome removal submit",
    "taskq.machine.schedules": "firing memory planner",
    "taskq.machine.steps": "children feature memory questions records runs waking",
    "taskq.machine.store": (
        "bundles counters finished forgotten_ids late_writes leases separate_names tag_index task"
        " task_index tasks timeline young"
    ),
    "taskq.machine.store.pages": "cache locators page payloads rows",
    "taskq.messages": "terms",
    "taskq.primitives": "packing shaped",
    "taskq.protocol": "codec connection frame revive",
    "cluster.replication": "driver peer_trust",
    "cluster.replication.links": "address_book links note_exchange",
    "cluster.replication.log": "entry_cache journal log_writer size_samples",
    "cluster.replication.members": "roster",
    "cluster.replication.peers": "frames receiving send_buffer sending",
    "cluster.replication.raft": (
        "clock consensus digests elections followers following lag leading majority messages"
        " outbox progress transfer"
    ),
    "cluster.replication.rounds": (
        "backpressure congestion leadership proposals short_rounds submit_queue timer"
    ),
    "cluster.replication.state": "newest_id overlay packing random_ids",
    "cluster.server.connections": (
        "answer_buffer clients greeter memory_limit read_control session sessions sweep withdrawals"
    ),
    "cluster.server.dispatch": "dispatcher",
    "cluster.server.requests": "account admission counters full_queues intake turns",
    "cluster.server.waiting": "parked_claims wait_clock",
    "cluster.storage.folder": "held_folder witness",
    "cluster.storage.leveldb": "batches",
    "cluster.storage.log": "flags log_plan log_records",
    "cluster.storage.state.gaps": "cursor known reader revision",
}

MODULES = tuple(
    f"{package}.{name}" for package, names in _PACKAGES.items() for name in names.split()
)
