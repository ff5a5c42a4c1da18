"""Builds the rows of RESULTS.md that measure only taskq."""

from collections.abc import Iterator
from statistics import median

from bench.peers.tables import OURS
from bench.report.lines import Line
from bench.report.markdown import Row, each_run, size_text

# The commands that measure these figures exit with 1 if they are exceeded.
LISTING_GOAL_MS = 50
TAG_GOAL_MS = 50
TENANTS_GOAL = 2
BURST_GOAL_SECS = 1
OUTPUT_GOAL_MS = 100


def further(row: Row) -> Iterator[Line]:
    delays = {name: row["start_delay"][f"{name}_ms"] for name in ("p50", "p99")}
    yield Line(
        "from a submit to the start of its run, at 1,000 tasks/s",
        ", ".join(f"{name} {ms:.1f} ms" for name, ms in delays.items()),
    )
    conditions = {
        "large": "with claims of 100 instead of 10",
        "idle": f"with {row['idle']['count']:,} idle workers",
        "waiting": f"with {row['waiting']['count']:,} waiting",
        "retention": "with full retention",
    }
    usual_rate = row["plain"]["rate"]
    rates = [f"{usual_rate:,.0f}/s with a short queue"]
    for name, condition in conditions.items():
        rate = row[name]["rate"]
        rates.append(f"{rate:,.0f}/s ({rate / usual_rate:.2f} x) {condition}")
    yield Line("the rate of batches under other conditions", "; ".join(rates))


def is_missed(load: Row) -> bool:
    """Whether a load of `make bench` has missed its goal."""
    slow = load["goal_ms"] is not None and load["p50_ms"] > load["goal_ms"]
    return slow or (load["goal"] is not None and load["rate"] < load["goal"])


def loads(*rows: Row) -> Iterator[Line]:
    for row in rows:
        figure = f"{row['rate']:,.0f} tasks/s"
        if row["p50_ms"] is not None:
            figure += f", p50 {row['p50_ms']:.2f} ms"
        nodes, _, load = row["load"].rpartition(": ")
        yield Line(f"`make bench` on {nodes or 'a single node'}: {load}", figure)


def where(*rows: Row) -> Iterator[Line]:
    """Shows the shares of CPU time for the smallest payload. `bench.sizing` has the times."""
    row = min(rows, key=lambda result: int(result["load"].split()[0]))
    whole = sum(row["us"].values())
    shares = sorted(row["us"].items(), key=lambda pair: -pair[1])
    yield Line(
        f"CPU time in batches, {row['load']}",
        "; ".join(f"{name.partition(':')[0]} {us / whole:.0%}" for name, us in shares),
    )


def flow(row: Row) -> Iterator[Line]:
    yield Line(
        "tasks in lanes, compared with plain tasks",
        f"{row['lanes_ratio']:.2f} x the rate ({row['rated_ratio']:.2f} x with a `lane_rate`)",
    )
    yield Line(
        f"other tasks, while a limit holds back {row['held']:,}",
        f"{row['held_cost']:.2f} x the time",
    )


def rest(row: Row) -> Iterator[Line]:
    yield Line(
        "submits to a single node's gateway, singly and in batches of 100",
        f"REST {row['single_rate']:,} and {row['batch_rate']:,}/s, gRPC"
        f" {row['grpc_single_rate']:,} and {row['grpc_batch_rate']:,}/s",
    )
    yield Line(
        "the client port of a single node with an idle gateway",
        f"{row['idle_ratio']:.2f} x the rate without a gateway",
    )


def tenants(row: Row) -> Iterator[Line]:
    yield Line(
        "p99 of a tenant's REST requests alongside a noisy tenant, on a single node",
        f"{row['beside_p99_ms']:.1f} ms, {row['ratio']:.2f} x its p99 alone",
    )


def waits(row: Row) -> Iterator[Line]:
    ours = row["figures"][OURS]
    delays = [ours[f"wake_{count}_ms"] for count in (1, 10, 100)]
    yield Line(
        "from the end of the last of 1, 10 or 100 children until their parent resumes",
        ", ".join(f"{ms:.1f}" for ms in delays) + " ms",
    )
    secs = ours["sleeps_1000_secs"]
    ratio = secs / ours["sleeps_100_secs"]
    yield Line(
        "a workflow with 1,000 consecutive sleeps", f"{secs:.1f} s, {ratio:.1f} x the time of 100"
    )


def sleepers(row: Row) -> Iterator[Line]:
    sleeping = row["figures"]["sleeping"]
    memory = max(sleeping["memory_mib"], *each_run(sleeping, "memory_mib"))
    secs = median(each_run(sleeping, "secs"))
    ratio = secs / median(each_run(row["figures"]["waiting"], "secs"))
    yield Line(
        f"{row['count']:,} sleeping workflows",
        f"{memory:.0f} MiB in a node; a restart in {secs:.1f} s, {ratio:.2f} x the time with as"
        " many waiting tasks",
    )


def output(row: Row) -> Iterator[Line]:
    alone = [run["p99_ms"] for run in row["alone"]]
    disturbed = [run["p99_ms"] for run in row["beside"]]
    yield Line(
        f"from `write` to its reader, p99; {row['runs']} runs each write {row['rate']} pieces/s",
        f"{median(alone):.0f} ms; {median(disturbed):.0f} ms while another reader hangs;"
        f" {max(alone + disturbed):.0f} ms in the worst round",
    )


def readers(row: Row) -> Iterator[Line]:
    ms = row["beside"]["p50_ms"]
    ratio = ms / row["alone"]["p50_ms"]
    yield Line(
        f"reading stored output while the program follows {row['readers']:,} tasks, p50",
        f"{ms:.1f} ms, {ratio:.2f} x the time alone; {row['leader_mib']} MiB more in the leader",
    )


def backlog(row: Row) -> Iterator[Line]:
    memory = max(row[f"memory_{name}"] for name in ("filling", "at_rest", "claiming"))
    ratio = row["claims_ratio"]
    secs = row["restart_secs"]
    queues = "one queue" if row["queues"] == 1 else f"{row['queues']:,} queues"
    yield Line(
        f"{row['tasks']:,} tasks of {size_text(row['size'])} wait in {queues}",
        f"{memory:.0f} MiB in a node; claims at {ratio:.2f} x a short queue's rate; a restart in"
        f" {secs:.1f} s",
    )


def listing(row: Row) -> Iterator[Line]:
    slowest = max(first for first, _ in row["listing"].values())
    yield Line(
        f"ten tasks listed among {row['kept']:,}, after a restart; the state machine alone",
        f"{slowest:.0f} ms",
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
        f" half the tasks {found['count of a tag of half']['secs']} s; a text search of all tasks"
        f" {found['text of one task']['secs']:.0f} s",
    )


def stalls(row: Row) -> Iterator[Line]:
    wait_ms = max(row["waits_ms"].values())
    elections = row["elections"]
    bursts = "fan-outs, batches, output, " if "bursts" in row else ""
    yield Line(
        f"the slowest submit during {bursts}{row['dead']:,} deletions, listings and restarts;"
        f" {row['ids']} ids",
        f"{wait_ms} ms, {elections} elections, at {row['rate']:,} tasks/s",
    )


def backup(row: Row) -> Iterator[Line]:
    gap = max(row["leader_gap_ms"], row["follower_gap_ms"])
    yield Line(
        f"a backup of {row['tasks']:,} tasks ({row['file_size'] / 2**20:.0f} MiB)",
        f"written in {row['leader_secs']:.0f} s, restored in {row['restore_secs']:.0f} s; the"
        f" slowest submit {gap:.0f} ms ({row['quiet_gap_ms']:.0f} ms without a backup)",
    )


def burst(row: Row) -> Iterator[Line]:
    secs = max(row["all_submitted_secs"])
    yield Line(
        f"{row['schedules']:,} schedules are due at once",
        f"all tasks are submitted within {secs:.2f} s",
    )


def kills(row: Row) -> Iterator[Line]:
    yield Line(
        f"{row['due_times']:,} due times of {row['schedules']:,} schedules, {row['kills']} leaders"
        " killed",
        f"{row['missed']} missed, {row['doubled']} duplicated",
    )


def outbox(row: Row) -> Iterator[Line]:
    p50s, p99s = zip(*row["delays_ms"].values(), strict=True)
    yield Line(
        f"from a commit to its task's claim, with the slowest library; {row['backlog']:,} rows in"
        " PostgreSQL",
        f"p50 {max(p50s):.1f} ms, p99 {max(p99s):.1f} ms; at least {min(row['backlog_rates']):,}/s"
        f" by a relay of {row['relay_mib']} MiB",
    )


def telemetry(row: Row) -> Iterator[Line]:
    def each(figure: str) -> str:
        return ", ".join(f"{program[figure]:.0f}" for program in row["programs"])

    yield Line(
        "CPU time without OpenTelemetry, with no provider, and with every span recorded",
        f"a submit {each('submit_us')} µs; a run {each('run_us')} µs",
    )
