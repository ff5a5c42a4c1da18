"""Builds the rows of RESULTS.md that measure only taskq, and checks their goals."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

from bench.peers.tables import OURS, START_GOALS_MS
from bench.report.markdown import Goal, Line, Row, each_run, ratios, size_text
from bench.workflows import tables as workflows

# The most memory that a node may take in MiB, by (tasks, bytes of payload).
MEMORY_GOALS = {(1_000_000, 1024): 200, (10_000_000, 100): 300}
# How fast claims from a long backlog are at least, as part of those from a short one.
CLAIMS_GOAL = 0.75
RESTART_GOAL_SECS = 5
LISTING_GOAL_MS = 50
TAG_GOAL_MS = 50
# The rate of the port for clients with an idle gateway, as part of that without one.
IDLE_GOAL = 0.97
TENANTS_GOAL = 2
# Against plain tasks: the rate of tasks in lanes, and the cost beside tasks that are held back.
LANES_GOAL = 0.7
HELD_GOAL = 1.2
BURST_GOAL_SECS = 1
OUTBOX_GOAL_MS = 20
STALL_GOAL_MS = 250
OUTPUT_GOAL_MS = 100


def _most(value: float, most: float, unit: str) -> Goal:
    return f"at most {most:g} {unit}", value <= most


def _least(ratio: float, least: float, unit: str) -> Goal:
    return f"at least {least:g} {unit}", ratio >= least


def further(row: Row) -> Iterator[Line]:
    """Ratios only: the rate of batches itself stands beside its rivals."""
    delays = {name: row["start_delay"][f"{name}_ms"] for name in START_GOALS_MS}
    yield Line(
        "from a submit to the start of its run, at 1,000 tasks/s",
        ", ".join(f"{name} {ms:.1f} ms" for name, ms in delays.items()),
        [_most(delays[name], most, f"ms at {name}") for name, most in START_GOALS_MS.items()],
    )
    conditions = {
        "large": "with claims of 100, not 10",
        "idle": f"beside {row['idle']['count']:,} idle workers",
        "waiting": f"with {row['waiting']['count']:,} waiting",
        "retention": "with full retention",
    }
    usual = each_run(row["plain"], "rate")
    yield Line(
        "the rate of batches under other conditions",
        "; ".join(
            f"{median(ratios(each_run(row[name], 'rate'), usual)):.2f} x {text}"
            for name, text in conditions.items()
        ),
    )


def is_missed(load: Row) -> bool:
    """Whether a load of `make bench` has missed its goal."""
    slow = load["goal_ms"] is not None and load["p50_ms"] > load["goal_ms"]
    return slow or (load["goal"] is not None and load["rate"] < load["goal"])


def loads(*rows: Row) -> Iterator[Line]:
    """The loads on three nodes repeat those that have rivals. So a miss shows only a ratio."""
    by_name = {row["load"]: row for row in rows}
    forms = {
        "batches of 100": "{rate:,.0f} tasks/s in batches of 100",
        "one submit at a time": "one submit {p50_ms:.2f} ms",
    }
    figures = [form.format(**by_name[name]) for name, form in forms.items() if name in by_name]
    judged = [row for row in rows if row["goal"] or row["goal_ms"]]
    goals = [(_miss(row), False) for row in judged if is_missed(row)]
    if met_count := len(judged) - len(goals):
        goals.append((f"{met_count} of the {len(judged)} goals of `make bench`", True))
    yield Line("the loads of `make bench`", f"on a single node: {'; '.join(figures)}", goals)


def _miss(load: Row) -> str:
    if load["goal"]:
        return f"{load['load']}, {load['rate'] / load['goal']:.2f} x the goal's rate"
    return f"{load['load']}, {load['p50_ms'] / load['goal_ms']:.2f} x the goal's time"


def where(*rows: Row) -> Iterator[Line]:
    """Of the smallest payload. `bench.sizing` has the times themselves."""
    row = min(rows, key=lambda one: int(one["load"].split()[0]))
    whole = sum(row["us"].values())
    shares = sorted(row["us"].items(), key=lambda pair: -pair[1])
    yield Line(
        f"processor time in batches, {row['load']}",
        "; ".join(f"{name.partition(':')[0]} {us / whole:.0%}" for name, us in shares),
    )


def flow(row: Row) -> Iterator[Line]:
    yield Line(
        f"lanes and limits, against plain tasks; others beside {row['held']:,} tasks that are held",
        f"{row['lanes_ratio']:.2f} x the rate ({row['rated_ratio']:.2f} x with a `lane_rate`);"
        f" {row['held_cost']:.2f} x the time",
        [
            _least(row["lanes_ratio"], LANES_GOAL, "x the rate in lanes"),
            _most(row["held_cost"], HELD_GOAL, "x the time beside held tasks"),
        ],
    )


def rest(row: Row) -> Iterator[Line]:
    yield Line(
        "submits to a single node, singly and in hundreds; its client port beside an idle gateway",
        f"REST {row['single_rate']:,} and {row['batch_rate']:,}/s, gRPC"
        f" {row['grpc_single_rate']:,} and {row['grpc_batch_rate']:,}/s;"
        f" {row['idle_ratio']:.2f} x the rate",
        [_least(row["idle_ratio"], IDLE_GOAL, "x the rate beside the gateway")],
    )


def tenants(row: Row) -> Iterator[Line]:
    yield Line(
        "p99 of a tenant's REST requests beside a noisy tenant, on a single node",
        f"{row['beside_p99_ms']:.1f} ms, {row['ratio']:.2f} x its p99 alone",
        [_most(row["ratio"], TENANTS_GOAL, "x its p99 alone")],
    )


def waits(row: Row) -> Iterator[Line]:
    ours = row["figures"][OURS]
    wakes = [ours[f"wake_{count}_ms"] for count in (1, 10, 100)]
    yield Line(
        "from the end of the last of 1, 10 or 100 children until their parent goes on",
        ", ".join(f"{ms:.1f}" for ms in wakes) + " ms",
        [_most(max(wakes), workflows.WAKE_GOAL_MS, "ms")],
    )
    longer = {
        kind: median(ratios(*(each_run(ours, f"{kind}_{count}_secs") for count in (1_000, 100))))
        for kind in ("children", "sleeps")
    }
    yield Line(
        "a workflow with 1,000 children, or 1,000 sleeps, in a row",
        "; ".join(
            f"{ours[f'{kind}_1000_secs']:.1f} s, {ratio:.1f} x the time of 100"
            for kind, ratio in longer.items()
        ),
        [_most(max(longer.values()), workflows.WAITS_GOAL, "x the time of 100")],
    )


def sleepers(row: Row) -> Iterator[Line]:
    sleeping, waiting = row["figures"]["sleeping"], row["figures"]["waiting"]
    memory = max(sleeping["memory_mib"], *each_run(sleeping, "memory_mib"))
    starts = each_run(sleeping, "secs")
    longer = median(ratios(starts, each_run(waiting, "secs")))
    yield Line(
        f"{row['count']:,} sleeping workflows: a node's memory; a start after a kill",
        f"{memory:.0f} MiB; {median(starts):.1f} s, {longer:.2f} x that with waiting tasks",
        [
            _most(memory, workflows.MEMORY_GOAL_MIB, "MiB"),
            _most(longer, 1, "x the time to start with waiting tasks"),
        ],
    )


def output(row: Row) -> Iterator[Line]:
    alone, beside = ([one["p99_ms"] for one in row[kind]] for kind in ("alone", "beside"))
    worst = max(alone + beside)
    yield Line(
        f"from `write` to its reader, p99; {row['runs']} runs each write {row['rate']} pieces/s",
        f"{median(alone):.0f} ms; {median(beside):.0f} ms beside a reader that hangs; the worst"
        f" round {worst:.0f} ms",
        [_most(worst, OUTPUT_GOAL_MS, "ms")],
    )


def readers(row: Row) -> Iterator[Line]:
    alone, beside = row["alone"]["p50_ms"], row["beside"]["p50_ms"]
    yield Line(
        f"reading a stored answer while the program follows {row['readers']:,} tasks, median",
        f"{beside:.1f} ms, {beside / alone:.2f} x the time alone; {row['leader_mib']} MiB more in"
        " the leader",
        [],
    )


def backlog(row: Row) -> Iterator[Line]:
    memory = max(row[f"memory_{name}"] for name in ("filling", "at_rest", "claiming"))
    ratio, secs = row["claims_ratio"], row["restart_secs"]
    goals = [
        _least(ratio, CLAIMS_GOAL, "x a short queue's rate"),
        _most(secs, RESTART_GOAL_SECS, "s to start"),
    ]
    if most := MEMORY_GOALS.get((row["tasks"], row["size"])):
        goals.insert(0, _most(memory, most, "MiB"))
    queues = "one queue" if row["queues"] == 1 else f"{row['queues']:,} queues"
    yield Line(
        f"{row['tasks']:,} tasks of {size_text(row['size'])} wait in {queues}",
        f"{memory:.0f} MiB in a node; claims at {ratio:.2f} x a short queue's rate; a start in"
        f" {secs:.1f} s",
        goals,
    )


def listing(row: Row) -> Iterator[Line]:
    slowest = max(first for first, _ in row["listing"].values())
    yield Line(
        f"ten tasks listed among {row['kept']:,}, after a start; the state machine alone",
        f"{slowest:.0f} ms",
        [_most(slowest, LISTING_GOAL_MS, "ms")],
    )


def tag_ms(row: Row) -> float:
    """The slowest answer of `bench.search` to a search by tag."""
    return float(max(*row["search"]["tag of one task"], *row["search"]["tag of half"]))


def search(row: Row) -> Iterator[Line]:
    found = row["search"]
    page_ms = max(max(found[name]) for name in ("queue", "state", "name", "failure"))
    yield Line(
        f"a search among {row['tasks']:,} tasks on a single node",
        f"a page by tag {tag_ms(row):.0f} ms, by other filters {page_ms:.0f} ms; counting a tag of"
        f" half {found['count of a tag of half']['secs']} s; a text in all"
        f" {found['text of one task']['secs']:.0f} s",
        [_most(tag_ms(row), TAG_GOAL_MS, "ms by tag")],
    )


def stalls(row: Row) -> Iterator[Line]:
    wait_ms, elections = max(row["waits_ms"].values()), row["elections"]
    bursts = "fan-outs, batches, output, " if "bursts" in row else ""
    yield Line(
        f"the slowest submit beside {bursts}{row['dead']:,} deletions, listings and restarts;"
        f" {row['ids']} ids",
        f"{wait_ms} ms, {elections} elections, at {row['rate']:,} tasks/s",
        [(f"at most {STALL_GOAL_MS} ms, no election", not elections and wait_ms <= STALL_GOAL_MS)],
    )


def backup(row: Row) -> Iterator[Line]:
    gap = max(row["leader_gap_ms"], row["follower_gap_ms"])
    yield Line(
        f"a backup of {row['tasks']:,} tasks ({row['file_size'] / 2**20:.0f} MiB)",
        f"written in {row['leader_secs']:.0f} s, restored in {row['restore_secs']:.0f} s; the"
        f" slowest submit {gap:.0f} ms, else {row['quiet_gap_ms']:.0f} ms",
    )


def burst(row: Row) -> Iterator[Line]:
    secs = max(row["all_submitted_secs"])
    yield Line(
        f"{row['schedules']:,} schedules are due at once",
        f"all tasks are there after {secs:.2f} s at most",
        [_most(secs, BURST_GOAL_SECS, "s")],
    )


def kills(row: Row) -> Iterator[Line]:
    yield Line(
        f"{row['due_times']:,} due times of {row['schedules']:,} schedules, {row['kills']} leaders"
        " killed",
        f"{row['missed']} missed, {row['doubled']} doubled",
        [("none missed or doubled", not row["missed"] and not row["doubled"])],
    )


def outbox(row: Row) -> Iterator[Line]:
    p50s, p99s = zip(*row["delays_ms"].values(), strict=True)
    yield Line(
        f"from a commit to its task's claim, with the slowest library; {row['backlog']:,} rows in"
        " PostgreSQL",
        f"p50 {max(p50s):.1f} ms, p99 {max(p99s):.1f} ms; at least {min(row['backlog_rates']):,}/s"
        f" by a relay of {row['relay_mib']} MiB",
        [_most(max(p99s), OUTBOX_GOAL_MS, "ms at p99")],
    )


def telemetry(row: Row) -> Iterator[Line]:
    def each(figure: str) -> str:
        return ", ".join(f"{one[figure]:.0f}" for one in row["programs"])

    yield Line(
        "processor time without OpenTelemetry, with no provider, and with every span recorded",
        f"a submit {each('submit_us')} µs; a run {each('run_us')} µs",
    )
