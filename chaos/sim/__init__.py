"""A deterministic simulator, which runs a whole cluster in one process from one seed.

The nodes run their real code. Time, the network and the disks are simulated.

- Time and scheduling: `world`, `clocks`, `node_loop`, `executors`.
- Storage: `leveldb`, `tables`, `disk`, `directory`.
- Connections between nodes: `fabric`, `network`.
- A computer with a clock, a disk and a node: `machine`.
- Client connections and the server: `lines`, `server`.
- The main workload: `clients`, `caller`, `tasks`.
- Further workloads with their own checks: `flow/`, `workflows/`, `capacity/`, `deletions`.
- Invariants: `oracle`, `order`, `checks`, `promises`.
- Availability: `availability`, `reserve`, `read_errors`, `health`.
- Faults: `plan`, `faults`, `hunts`, `rivals`, `old_disks`, `slow_applying`.
- Scaled-down limits: `small_log_bound`.
- Membership changes: `operator`, `member_hunts`.
- Running seeds and shrinking failures: `seed`, `run`, `shorten`.
- Deliberate bugs that the simulator must detect: `broken`, `broken_members`, `broken_disks`.
"""
