"""Renders `chaos/RESULTS.md`, with the overall verdict and a row for each fault and experiment."""

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from operator import itemgetter
from statistics import median
from typing import Any, NamedTuple

Row = Mapping[str, Any]

# Faults of one kind, by the beginnings of their names. A fault that fits none has a row of its own.
FAMILIES = {
    "node killed": ("kill",),
    "node stopped as planned, leadership moved": ("stop", "rolling restart", "transfer"),
    "node paused": ("pause",),
    "power cut": ("power cut",),
    "nodes cut off from each other or from clients": (
        "partition",
        "every node alone",
        "cut off",
        "deaf",
        "mute",
        "ring",
    ),
    "slow, lossy or flapping links": ("delay", "loss", "flapping"),
    "a task of 3 MiB on a link of 20 Mbit/s": ("large value",),
    "disk full, or failing to read, write or sync": ("full disk", "failing"),
    "disk below the reserve": ("disk below",),
    "read errors that pass": ("passing read errors",),
    "disk slow or stalled": ("slow disk", "stalled disk"),
    "files damaged: flipped bits, truncated or unreadable": (
        "flipped bits",
        "cut files",
        "missing volumes",
        "unreadable",
    ),
    "data folder wiped, deleted or moved": ("wipe", "deleted folder", "moved folder"),
    "old disk that returns": ("old disk",),
    "second copy of a running node": ("copy",),
    "wrong clocks": ("clock", "wall clock", "all wall clocks", "monotonic clock"),
    "members removed, added, replaced": ("remove and add", "replace"),
    "log that nobody reads": ("unread log",),
}
TWO = "two of these at once"
# The message of a failed check is cut to this many characters.
MESSAGE_LENGTH_MAX = 120
# How names of combined faults are joined.
JOINTS = (" + ", " then ")
MIB = 1 << 20
GIB = 1 << 30
BACKLOG_PHASES = ("fill", "rejoin", "backup", "restore", "drain")
PLOTS = "soak.html"
NOT_RUN = "not run on this version"
# The counts that show what the loads have reached, with their labels.
REACHED = {
    "pages": "pages",
    "volume begun": "volumes",
    "strikes with volumes": "faults on nodes with volumes",
    "restarts with volumes": "restarts with volumes",
    "failed reads of volumes": "failed reads of volumes",
    "failed reads of LevelDB's files": "failed reads of LevelDB's files",
    "at most once": "tasks with `at_most_once`",
    "at most once, interrupted": "of them interrupted",
    "total timeouts": "total timeouts",
    "ready tasks at the raise": "ready tasks at the raise",
    "dead letters at the raise": "dead letters at the raise",
    "exact recounts": "members with exact counters afterwards",
}
RIVALS = (
    "The same faults make other systems lose data. With PySyncObj's own journal in place of"
    " taskq's, a power cut of all nodes lost 150 of 2,577 acknowledged tasks, and one flipped bit"
    " lost 50 of 370. Jepsen's test of NATS 2.12.1 lost 131,418 of 930,005 acknowledged"
    " writes to a power cut."
)


class Goal(NamedTuple):
    """The longest time without service that a fault may cost, in seconds: the median and the worst
    of all strikes. `percent`: of the strikes that `worst` is for."""

    worst: float
    median: float | None = None
    percent: int = 100


# For a leader that stops while a follower has not applied its log.
BEHIND_GOAL = Goal(3.0)
GOALS = {
    "leader-crash": Goal(0.5, 0.15, 99),
    "follower-crash": Goal(0.05),
    "leader-pause": Goal(2.0),
    "transfer": Goal(0.1),
    "leader-below-its-disk-reserve": Goal(3.0),
    "silent-path-to-the-leader": Goal(3.0),
    "leader-crash-with-a-follower-behind": BEHIND_GOAL,
    "leader-stop-with-a-follower-behind": BEHIND_GOAL,
}
# Waiting calls are answered again within this time after an election. Seconds.
RESUMED_GOAL_SECS = 3.0
# A failover run alone stays below this load average.
BUSY_LOAD_AVERAGE = 6


def counts_for(row: Row, version: str) -> bool:
    """A release counts only its own runs. A development version adds to the earlier ones."""
    return ".dev" in version or row["version"] == version


def has_open_failure(row: Row) -> bool:
    """Returns whether a check failed in this run, and the run is not marked as `fixed`."""
    has_failed = any(row.get(field) for field in ("rules", "broken", "violations"))
    return has_failed and not _is_fixed(row)


def _is_fixed(row: Row) -> bool:
    return row.get("fixed") is True


def page(found: Mapping[str, str]) -> str:
    """Returns the page, given the content of each file of results by name.

    The figures come from the runs that count for the newest run's version, except those marked as
    `fixed`. Open failures are listed whatever their version.
    """
    kept = {name: [json.loads(line) for line in text.splitlines()] for name, text in found.items()}
    newest = max(chain(*kept.values()), key=itemgetter("when"))
    rows: dict[str, list[Row]] = defaultdict(list)
    runs = []
    for name, stored in kept.items():
        current = [row for row in stored if counts_for(row, newest["version"])]
        rows[name] = [row for row in current if not _is_fixed(row)]
        runs += current
    runs.sort(key=itemgetter("when"))
    versions = " and ".join(dict.fromkeys(row["version"] for row in runs))
    failures = list(_open_failures(kept))
    parts = [
        [f"# Results of fault injection: taskq {versions}"],
        _verdict(rows["chaos"], rows["soak"], len(failures)),
        [
            f"Clients and nodes shared {_machine(runs)}. A failed run is left out of these figures"
            " once its cause is fixed. `results/` has the runs with their commits, and"
            " [README](README.md) has the method."
        ],
        _failure_table(failures),
        _faults(rows["chaos"]),
        _experiments(rows),
        ["## Compared with other systems", "", RIVALS],
    ]
    return "\n\n".join("\n".join(lines) for lines in parts if lines) + "\n"


class Totals(NamedTuple):
    """The sums over some runs, in the order of the first table's columns."""

    runs: int
    faults: int
    tasks: int
    workflows: int
    lost: int
    doubled: int


def _totals(rounds: Sequence[Row], soaks: Sequence[Row]) -> Totals:
    runs = [*rounds, *soaks]
    round_faults = sum(len(row["strikes"]) for row in rounds)
    soak_faults = sum(sum(row["strikes"].values()) for row in soaks)
    return Totals(
        runs=len(runs),
        faults=round_faults + soak_faults,
        tasks=_sum(rounds, "tasks") + _sum(soaks, "acknowledged"),
        workflows=_sum(rounds, "workflows") + sum(map(workflow_count, soaks)),
        lost=_sum(runs, "lost"),
        doubled=_sum(runs, "doubled"),
    )


def _verdict(rounds: Sequence[Row], soaks: Sequence[Row], failure_count: int) -> list[str]:
    """Returns the headline, and the table that shows how its totals add up."""
    total = _totals(rounds, soaks)
    failures = "No experiment has an open failure."
    if failure_count:
        failures = f"[Open failures](#open-failures) in all experiments: {failure_count}."
    lines = [
        f"**{total.faults:,} faults were injected into running clusters that handled"
        f" {total.tasks:,} tasks and {total.workflows:,} workflows: {total.lost or 'no'}"
        f" acknowledged tasks were lost, and {total.doubled or 'none'} completed twice.**",
        failures,
        "",
        *_head("source", "runs", "faults", "tasks", "workflows", "lost", "completed twice"),
    ]
    for source, totals in (
        ("[campaigns](#faults)", _totals(rounds, [])),
        ("[soak test](#experiments)", _totals([], soaks)),
        ("total", total),
    ):
        lines.append(_line(source, *(f"{count:,}" for count in totals)))
    return lines


def workflow_count(row: Row) -> int:
    """How many workflows ended in a round or a soak."""
    ends = ("completed", "dead", "cancelled")
    return sum(row["workflows"].get(f"workflows {end}", 0) for end in ends)


def reached(*sources: Mapping[str, int]) -> dict[str, int]:
    """Adds up the counts that `REACHED` names, and leaves out those that are 0."""
    sums = {name: sum(counts.get(name, 0) for counts in sources) for name in REACHED}
    return {name: count for name, count in sums.items() if count}


def _reached(rows: Iterable[Row], prefix: str, field: str = "reached") -> str:
    """Lists what these runs have reached, after `prefix`. Returns an empty text without counts."""
    counts = reached(*(row.get(field, {}) for row in rows))
    listed = ", ".join(f"{count:,} {REACHED[name]}" for name, count in counts.items())
    return prefix + listed if listed else ""


# --- faults ---------------------------------------------------------------------------------------


def family(fault: str) -> str:
    """The row of the page in which a fault is counted."""
    if any(joint in fault for joint in JOINTS):
        return TWO
    return next((name for name, starts in FAMILIES.items() if fault.startswith(starts)), fault)


def _faults(rounds: Sequence[Row]) -> list[str]:
    if not rounds:
        return []
    load = median(max(row["load_average"], default=0) for row in rounds)
    lines = [
        "## Faults",
        "",
        f"`make chaos`: {len(rounds)} rounds, {_sum(rounds, 'wall_secs') / 60:,.0f} minutes,"
        f" {_sum(rounds, 'calls'):,} calls, at a load average of about {load:.0f}"
        f"{_reached(rounds, '; ')}. A gap is the"
        " time between two acknowledged submits, of which one is sent every 10 ms. If a majority"
        " of the nodes is affected, the gap lasts until the majority is back. A task that is lost"
        " or completed twice counts for every kind of fault in its round, but once in the total.",
        "",
        *_head(
            "fault", "times", "lost", "completed twice", "worst gap", "with a majority affected"
        ),
    ]
    strikes: dict[str, list[Row]] = {name: [] for name in (*FAMILIES, TWO)}
    affected_rounds = defaultdict(list)
    for row in rounds:
        for strike in row["strikes"]:
            strikes.setdefault(family(strike["fault"]), []).append(strike)
        for name in {family(strike["fault"]) for strike in row["strikes"]}:
            affected_rounds[name].append(row)
    for name, of_family in strikes.items():
        if of_family:
            lines.append(_fault_line(name, of_family, affected_rounds[name]))
    lines.append(_fault_line("total", list(chain(*strikes.values())), rounds))
    return lines


def _fault_line(name: str, strikes: Sequence[Row], rounds: Sequence[Row]) -> str:
    return _line(
        name,
        f"{len(strikes):,}",
        _sum(rounds, "lost"),
        _sum(rounds, "doubled"),
        _worst(strike["gap"] for strike in strikes if strike["without"]),
        _worst(strike["gap"] for strike in strikes if not strike["without"]),
    )


# --- experiments ----------------------------------------------------------------------------------


def _failover(row: Row) -> tuple[str, str]:
    gaps = row["gaps"]
    return (
        f"{row['fault'].replace('-', ' ')}, {row['times']} times",
        f"gap: median {median(gaps) * 1000:,.0f} ms, worst {max(gaps) * 1000:,.0f} ms"
        + _goal(GOALS.get(row["fault"]), gaps)
        + _resumed(row)
        + _behind(row),
    )


def _behind(row: Row) -> str:
    """Describes the follower that was behind. Returns an empty text for other failovers."""
    if "unapplied" not in row:
        return ""
    return (
        f"; the follower was at least {min(row['unapplied']):,} tasks behind, and was elected"
        f" {row['behind_elected']} times"
    )


def _resumed(row: Row) -> str:
    """How soon waiting calls were answered after the elections; empty if that was not measured."""
    claim = row.get("claim_resumed")
    result = row.get("result_resumed")
    if not claim or not result:
        return ""
    worst = max(claim["max"], result["max"])
    _, load_average = row["load_average"]
    return (
        f"; after the election, a waiting claim resumes in a median of {claim['p50'] * 1000:,.0f}"
        f" ms and a result in {result['p50'] * 1000:,.0f} ms, worst {worst * 1000:,.0f} ms"
        f"{_goal(Goal(RESUMED_GOAL_SECS), [worst])}; {_busy(load_average)}"
    )


def _busy(load_average: float) -> str:
    remark = "the machine was busy, with a" if load_average > BUSY_LOAD_AVERAGE else "at a"
    return f"{remark} load average of up to {load_average:.0f}"


def _goal(goal: Goal | None, gaps: Sequence[float]) -> str:
    if goal is None:
        return ""
    ordered = sorted(gaps)
    worst = ordered[min(len(ordered) - 1, len(ordered) * goal.percent // 100)]
    met = worst <= goal.worst and (goal.median is None or median(gaps) <= goal.median)
    half = f"median {goal.median * 1000:.0f}, " if goal.median else ""
    most = f"{goal.percent} % below" if goal.percent < 100 else "worst"
    return f" (goal: {half}{most} {goal.worst * 1000:,.0f}; {'met' if met else '**missed**'})"


def _soak(row: Row) -> tuple[str, str]:
    rate = row["rate"]
    outcome = f"{row['acknowledged']:,} tasks"
    if row.get("bursts"):
        bursts = row["bursts"]
        outcome += (
            f", and {bursts['tasks']:,} of 100 kB in {bursts['bursts']:,} bursts;"
            f" {row['repeats'] + bursts['repeats']:,} runs were repeated"
        )
    outcome += _reached([row], "; ")
    if not row["violations"]:
        outcome += f"; memory, files, log and disk stay bounded ([plots](results/{PLOTS}))"
    return (
        f"{row['load_secs'] / 60:.0f} minutes at {rate['wanted']:,} tasks/s"
        f" ({_share_of_peak(rate)}) with full retention,"
        f" {sum(row['strikes'].values())} faults",
        outcome,
    )


def _share_of_peak(rate: Row) -> str:
    """States a soak's load. In rows without `peak_alone`, `peak` is that of the main load alone."""
    share = f"{rate['wanted'] / rate['peak']:.0%} of the peak with a backlog"
    if "peak_alone" not in rate:
        return share
    return (
        f"{share}, which is {rate['peak']:,} with the other workloads"
        f" and {rate['peak_alone']:,} without them"
    )


def _upgrade(row: Row) -> tuple[str, str]:
    told = f"from {row['from']} and back under load, {row['rolls']} restarts"
    outcome = f"worst gap {row['gap_secs'][1]:.2f} s"
    raised = row.get("raised")
    if raised and raised["to"] > raised["from"]:
        told += f"; then the feature level is raised from {raised['from']} to {raised['to']}"
        outcome += f", and {raised['gap_secs']:.2f} s during the raise"
    return told, outcome + _reached([row], "; ")


def _kill(row: Row) -> tuple[str, str]:
    return (
        f"a single node killed {sum(row['kills'].values())} times with requests in flight",
        f"serves again after at most {row['first_reply_secs']['max']:.1f} s",
    )


def _steady(row: Row) -> tuple[str, str]:
    return (
        f"{row['secs'] / 60:.0f} minutes of full load, without faults",
        f"{row['elections']} elections; an entry is sent {row['sent_each']:.1f} times",
    )


def _catch_up(row: Row) -> tuple[str, str]:
    return (
        f"a follower comes back after {row['tasks']:,} tasks",
        f"caught up in {row['secs']:.0f} s; worst gap {row['gap']:.2f} s",
    )


def _rejoin(row: Row) -> tuple[str, str]:
    rate = row["rate"]
    size = row["payload_size"]
    payload = f"{size / MIB:g} MiB" if size >= MIB else f"{size} bytes"
    outcome = "did not catch up" if row["secs"] is None else f"caught up in {row['secs']:.0f} s"
    return (
        f"a wiped follower rejoins a state of {row['state_bytes'] / MIB:,.0f} MiB, under"
        f" {rate['wanted']:,g} tasks/s of {payload} ({rate['wanted'] / rate['full']:.0%} of the"
        " full rate)",
        f"snapshots installed: {row['snapshots']}; {outcome}, at {rate['achieved']:,g} tasks/s;"
        f" largest log {row['largest_log_bytes'] / MIB:,.0f} MiB",
    )


def _large_backlog(row: Row) -> tuple[str, str]:
    phases = row["phases"]
    times = ", ".join(f"{name} {phases[name]['secs']:,.0f} s" for name in BACKLOG_PHASES)
    node_mib = max(figures["node_mib"] for figures in phases.values())
    gaps = ", ".join(
        f"{name} {phases[name]['gap_secs']:.2f} s"
        for name in BACKLOG_PHASES
        if "gap_secs" in phases[name]
    )
    return (
        f"{row['backlog_bytes'] / GIB:.3g} GiB in {row['tasks']:,} tasks wait on three nodes; a"
        " wiped follower rejoins, and its backup is restored and drained",
        f"most memory: a node {node_mib:.0f} MiB, the commands for the backup"
        f" {phases['backup']['command_mib']:.0f} MiB and the restore"
        f" {phases['restore']['command_mib']:.0f} MiB; times: {times}; worst gaps: {gaps};"
        f" {_busy(max(row['load_average']))}",
    )


def _full_disks(row: Row) -> tuple[str, str]:
    sizes = ", ".join(f"{size / MIB:,.0f} MiB" for size in row["disk_sizes"])
    return (
        f"disks of {sizes} are filled by {row['tasks']:,} tasks, of which {row['dead']:,} are"
        " dead, and then by another program; all nodes crash, and everything is drained",
        f"worst gap of another queue while the tasks filled the disks {row['gap_secs']:.2f} s;"
        f" serves {row['resumed_secs']:.0f} s after the other program's files were deleted",
    )


def _undos(row: Row) -> tuple[str, str]:
    counts: Counter[str] = Counter(row["counts"])
    return (
        f"{row['seeds']:,} programs with declared undos: {counts['kill']:,} crashes,"
        f" {counts['cancel']:,} cancellations, {counts['bug']:,} bad deploys,"
        f" {counts['resume'] + counts['redrive']:,} redrives{_with_old_keys(counts['old keys'])}",
        f"{counts['undo']:,} undos and {counts['ship']:,} irreversible steps ran",
    )


def _orders(row: Row) -> tuple[str, str]:
    counts: Counter[str] = Counter(row["counts"])
    return (
        f"{row['orders']:,} orders: {counts['leader kills']} leaders and"
        f" {counts['worker kills']} workers killed, {counts['cancellations']} cancellations,"
        f" a bad deploy, {counts['redrives']} redrives"
        f"{_with_old_keys(counts['redrives with the old keys'])}",
        f"{counts['shipped']} shipped and paid, {counts['not shipped']} refunded or never charged;"
        f" {counts['repeated requests']} requests repeated with the same key",
    )


def _with_old_keys(redrive_count: int) -> str:
    return f" ({redrive_count:,} with `--keep-keys`)" if redrive_count else ""


def _attacks(row: Row) -> tuple[str, str]:
    return (
        f"{_sum(row['rows'], 'attempts'):,} attempts of {len(row['rows'])} kinds",
        f"{_sum(row['rows'], 'let_in')} let in ([table](../SECURITY.md))",
    )


# The file of results -> its command, and what was done and what came of it, for one run.
EXPERIMENTS: Mapping[str, tuple[str, Callable[[Row], tuple[str, str]]]] = {
    "soak": ("make soak", _soak),
    "failover": ("chaos.live.failover", _failover),
    "upgrade": ("chaos.live.upgrade", _upgrade),
    "kill": ("chaos.live.kill", _kill),
    "steady": ("chaos.live.steady", _steady),
    "catch_up": ("chaos.live.catch_up", _catch_up),
    "rejoin": ("chaos.live.rejoin", _rejoin),
    "large_backlog": ("chaos.live.large_backlog", _large_backlog),
    "full_disks": ("chaos.live.full_disks", _full_disks),
    "undos": ("chaos.effects.undos", _undos),
    "orders": ("chaos.orders", _orders),
    "attacks": ("make attack", _attacks),
}


def case(row: Row) -> tuple[str, str, int]:
    """What tells runs of one experiment apart: the fault, the old release, and the payload size."""
    return row.get("fault", ""), row.get("from", ""), row.get("payload_size", 0)


def _experiments(rows: Mapping[str, Sequence[Row]]) -> list[str]:
    lines = [
        "## Experiments",
        "",
        "The table shows the sum of all simulations. Of the other experiments, it shows the newest"
        " run and any run with an open failure. Run the modules with `python -m`. The exercises on"
        " Kubernetes have [their own table](kubernetes/README.md#results).",
        "",
        *_head("command", "what was done", "outcome", "failed checks"),
        _line("`make sim`", *_seeds(rows["sim"])),
    ]
    for name, (command, tell) in EXPERIMENTS.items():
        newest = {case(row): row for row in rows[name]}
        for row in sorted(rows[name], key=case):
            if row is newest[case(row)] or has_open_failure(row):
                lines.append(_line(f"`{command}`", *tell(row), row["violations"]))
        if not newest:
            lines.append(_line(f"`{command}`", NOT_RUN, "", ""))
    return lines


def _seeds(rows: Sequence[Row]) -> tuple[object, ...]:
    if not rows:
        return NOT_RUN, "", ""
    counts: Counter[str] = Counter()
    for row in rows:
        counts.update(row["counts"])
    outcome = f"{counts['kill']:,} kills, {counts['power cut']:,} power cuts"
    outcome += _reached(rows, ", ", field="counts")
    return (
        f"{_sum(rows, 'run'):,} seeds, {_sum(rows, 'virtual_secs') / 3600:.1f} virtual hours",
        outcome,
        _broken_count(rows),
    )


def _broken_count(seeds: Iterable[Row]) -> int:
    return sum(len(row["broken"]) for row in seeds)


# --- open failures --------------------------------------------------------------------------------


def _open_failures(kept: Mapping[str, Sequence[Row]]) -> Iterator[str]:
    """Yields a table row for each failed seed or run that is not marked as `fixed`."""
    for name, rows in kept.items():
        for row in filter(has_open_failure, rows):
            cause = _cell(row.get("cause", "not known yet"))
            for seed, message in _failure_messages(row).items():
                check = _cell(message.partition(";")[0])[:MESSAGE_LENGTH_MAX]
                yield _line(f"`{name}`", row["version"], seed, check, cause)


def _failure_messages(row: Row) -> dict[str, str]:
    """Returns the message of the first failed check for each seed of a failed run."""
    if row.get("broken"):
        return dict(row["broken"])
    messages = row.get("first_violations") or ["no message was recorded"]
    return {str(row.get("seed", "")): messages[0]}


def _failure_table(failures: Sequence[str]) -> list[str]:
    if not failures:
        return []
    head = _head("experiment", "version", "seed", "failed check", "cause")
    return ["## Open failures", "", *head, *failures]


def _cell(text: str) -> str:
    """Replaces the characters that would end a table cell."""
    return text.replace("|", "/").replace("\n", " ")


def _head(*cells: str) -> list[str]:
    return [_line(*cells), "|" + "---|" * len(cells)]


def _line(*cells: object) -> str:
    return "| " + " | ".join(str(cell) for cell in cells) + " |"


def _sum(rows: Iterable[Row], name: str) -> int:
    return sum(row[name] or 0 for row in rows)


def _worst(gaps: Iterable[float | None]) -> str:
    """In seconds; None is a gap whose end nobody saw."""
    known = [gap for gap in gaps if gap is not None]
    return f"{max(known):.2f} s" if known else ""


def _machine(rows: Iterable[Row]) -> str:
    """What most of them ran on, without the priority among other work."""
    machines = Counter(str(row["machine"]).partition(", nice")[0] for row in rows)
    return machines.most_common(1)[0][0]
