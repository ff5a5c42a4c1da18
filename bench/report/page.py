"""bench/RESULTS.md: the newest figure of each benchmark beside its goal. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping

from bench.peers.tables import PARTS, tables
from bench.report.markdown import Row, goal, head, line, shown
from bench.workflows import tables as workflows

# The most memory that a node may take in MiB, by (tasks, bytes of payload).
MEMORY_GOALS = {(1_000_000, 1024): 200, (10_000_000, 100): 300}
# How fast claims from a long backlog are at least, as part of those from a short one.
CLAIMS_GOAL = 0.75
RESTART_GOAL_SECS = 5
LISTING_GOAL_MS = 50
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
_PEERS_TITLES = {
    "plain": "A plain program, beside Celery",
    "submits": "One submit at a time, beside RabbitMQ and NATS",
    "batches": "Batches, beside RabbitMQ and NATS",
    "further": "Batches under other conditions",
}
_LANES = {"taskq_lanes": "Tasks in lanes", "taskq_lanes_ahead": "In lanes with `--prefetch 512`"}


def page(found: Mapping[str, str]) -> str:
    """The page for the content of the files of measurements, by name."""
    rows = {name: [json.loads(one) for one in text.splitlines()] for name, text in found.items()}
    lines = [
        *_peers(rows.get("peers", ())),
        *_workflows(rows.get("workflows", ())),
        *_others(rows["backup"][-1], rows["listing"][-1], rows["workers"][-1], rows["rest"][-1]),
        *map(_tenants, rows.get("tenants", ())),
        *map(_stalls, rows.get("stalls", ())),
        *(one for row in rows.get("flow", ()) for one in _flow(row)),
        *(one for row in rows.get("outbox", ()) for one in _outbox(row)),
        *map(_schedules, rows.get("schedules", ())),
        *map(_output, rows.get("output", ())),
        "",
        "<details><summary>Single loads, long backlogs, and where the time goes</summary>",
        "",
        *_loads(rows["results"]),
        "",
        *_backlogs(rows["backlog"]),
        "",
        *_where(rows["where"]),
        "",
        "</details>",
    ]
    text = "\n".join(lines) + "\n"
    met, missed = text.count(": met"), text.count(": missed")
    verdict = (
        f"All {met} goals are met" if not missed else f"{missed} of {met + missed} goals missed"
    )
    machines = {row["machine"] for each in rows.values() for row in each if "machine" in row}
    return (
        f"# Benchmarks\n\n**{verdict}**, on {'; '.join(sorted(machines))}.\n"
        "Every acknowledged task is synced to disk. Client and nodes share the machine. Generated"
        f" from `results/`; [README](README.md)\nsays how to measure. Compare figures only within a"
        f" table: the machine's speed varies.\n\n{text}"
    )


def _peers(rows: Iterable[Row]) -> list[str]:
    lines = []
    for row in sorted(rows, key=lambda one: (*PARTS, "further").index(one["part"])):
        lines += [f"## {_PEERS_TITLES[row['part']]}", ""]
        if row["part"] == "batches":
            lines += ["![Life cycles per second](peers.svg)", ""]
        lines += tables(row)
    return lines


def _workflows(rows: Iterable[Row]) -> list[str]:
    in_order = sorted(rows, key=lambda one: workflows.PARTS.index(one["part"]))
    lines = [text for row in in_order for text in workflows.tables(row)]
    return lines and ["## Workflows, beside DBOS, Celery and Temporal", "", *lines]


def _loads(rows: Iterable[Row]) -> list[str]:
    lines = [
        "## Tasks per second",
        "",
        "`make bench`: the median of five runs. A life cycle is a task submitted, claimed and"
        " completed.",
        "",
        *head("load", "rate", "p50, p99", "goal", "CPU of the nodes", "commit"),
    ]
    for row in rows:
        wanted = ""
        if row["goal"]:
            wanted = goal(f"{row['goal']:,}", row["rate"] >= row["goal"])
        elif row.get("goal_ms"):
            wanted = goal(f"p50 {row['goal_ms']:g} ms", row["p50_ms"] <= row["goal_ms"])
        times = f"{row['p50_ms']:.1f}, {row['p99_ms']:.1f} ms" if row["p50_ms"] else ""
        rate = f"{row['rate']:,.0f} {row['unit']}"
        lines.append(
            line(row["load"], rate, times, wanted, f"{row['broker_us']:.0f} us", row["commit"])
        )
    return lines


def _backlogs(rows: list[Row]) -> list[str]:
    lines = [
        "## Long backlogs",
        "",
        "`python -m bench.backlog`, three nodes: the most memory that a node takes; the rate of"
        " claims, as part of that from a short queue; how long killed nodes take to serve again.",
        "",
        *head("tasks", "queues", "memory", "goal", "claims", "goal", "start", "goal", "commit"),
    ]
    for row in _with_earlier(rows):
        memory = max(row.get(f"memory_{name}", 0) for name in ("filling", "at_rest", "claiming"))
        most = MEMORY_GOALS.get((row["tasks"], row["size"]))
        ratio, secs = row["claims_ratio"], row["restart_secs"]
        has_goals = row in rows
        lines.append(
            line(
                f"{row['tasks']:,} of {row['size']:,} B",
                row["queues"],
                f"{memory:.0f} MiB",
                goal(f"{most} MiB", memory <= most) if most and has_goals else "",
                f"{ratio:.2f} x",
                goal(f"{CLAIMS_GOAL} x", ratio >= CLAIMS_GOAL) if has_goals else "",
                f"{secs:.1f} s",
                goal(f"{RESTART_GOAL_SECS} s", secs <= RESTART_GOAL_SECS) if has_goals else "",
                row["commit"],
            )
        )
    return lines


def _with_earlier(rows: Iterable[Row]) -> Iterator[Row]:
    """Each row, and that of an earlier commit in the same run."""
    for row in rows:
        yield row
        if before := row.get("before"):
            yield {**row, **before, "commit": f"{before['commit']}, same run"}


def _others(backup: Row, listing: Row, workers: Row, rest: Row) -> list[str]:
    slowest = max(first for first, _ in listing["listing"].values())
    ours, *others = workers["workers"]
    rates = ", ".join(f"{one['worker']} {one['version']} {one['rate']:,.0f}" for one in others)
    lanes = "".join(
        f". {_LANES[one['worker']]}: {one['rate']:,.0f}" for one in workers.get("lanes", ())
    )
    gap = max(backup["leader_gap_ms"], backup["follower_gap_ms"])
    return [
        "## Workers and features",
        "",
        *head("command", "measured", "goal", "commit"),
        line(
            "`python -m bench.listing`",
            f"ten tasks among {listing['kept']:,}, first answer after a start: {slowest:.0f} ms",
            goal(f"{LISTING_GOAL_MS} ms", slowest <= LISTING_GOAL_MS),
            listing["commit"],
        ),
        line(
            "`python -m bench.workers`",
            f"{ours['rate']:,.0f} no-op tasks/s with two slots and three nodes that sync; with one"
            f" Redis that keeps nothing: {rates}{lanes}",
            "",
            workers["commit"],
        ),
        line(
            "`python -m bench.backup`",
            f"{backup['tasks']:,} tasks, {backup['file_size'] / 2**20:.0f} MiB: written in"
            f" {backup['leader_secs']:.0f} s, restored in {backup['restore_secs']:.0f} s; meanwhile"
            f" submits wait {gap:.0f} ms at most, else {backup['quiet_gap_ms']:.0f} ms",
            "",
            backup["commit"],
        ),
        line(
            "`python -m bench.rest`",
            f"{rest['single_rate']:,} submits/s one by one, {rest['single_us']:.0f} us of the"
            f" gateway each; in hundreds {rest['batch_rate']:,}, {rest['batch_us']:.0f} us each."
            f"{_by_grpc(rest)} With an idle gateway the port for clients has"
            f" {rest['idle_ratio']:.2f} x its rate without, for {rest['idle_cpu_ratio']:.2f} x the"
            " processor time",
            goal(f"{IDLE_GOAL} x", rest["idle_ratio"] >= IDLE_GOAL),
            rest["commit"],
        ),
    ]


def _tenants(row: Row) -> str:
    return line(
        "`python -m bench.tenants`",
        f"p99 of a tenant's REST requests: {row['alone_p99_ms']:.1f} ms alone,"
        f" {row['beside_p99_ms']:.1f} ms beside one with 800 waiting calls, dead webhook receivers"
        f" and the largest bodies ({row['noisy_mib_per_sec']:.0f} MiB/s): {row['ratio']:.2f} x",
        goal(f"{TENANTS_GOAL} x", row["ratio"] <= TENANTS_GOAL),
        row["commit"],
    )


def _stalls(row: Row) -> str:
    wait_ms, elections = max(row["waits_ms"].values()), row["elections"]
    return line(
        f"`python -m bench.stalls --ids {row['ids']}`",
        f"three nodes run {row['rate']:,} tasks/s with full retention while {row['dead']:,} dead"
        " letters are deleted, every listing and view is asked for, and two nodes restart:"
        f" {elections} elections, and a submit waits {wait_ms} ms at most",
        goal(f"no election, {STALL_GOAL_MS} ms", not elections and wait_ms <= STALL_GOAL_MS),
        row["commit"],
    )


def _flow(row: Row) -> list[str]:
    ratio, cost = row["lanes_ratio"], row["held_cost"]
    lanes = f"tasks in lanes have {ratio:.2f} x the rate of plain ones ({row['plain_rate']:,.0f}/s)"
    held = f"beside {row['held']:,} tasks that are held back, others cost {cost:.2f} x as much"
    if rated := row.get("rated_ratio"):
        lanes += f"; with a `lane_rate`, {rated:.2f} x"
    command, commit = "`python -m bench.flow`", row["commit"]
    return [
        line(command, lanes, goal(f"{LANES_GOAL} x", ratio >= LANES_GOAL), commit),
        line(command, held, goal(f"{HELD_GOAL} x", cost <= HELD_GOAL), commit),
    ]


def _outbox(row: Row) -> list[str]:
    command, commit, delays = "`python -m bench.outbox`", row["commit"], row["delays_ms"]
    each = "; ".join(f"{name} {p50:.1f}, {p99:.1f}" for name, (p50, p99) in delays.items())
    wanted = goal(f"{OUTBOX_GOAL_MS} ms", all(p99 <= OUTBOX_GOAL_MS for _, p99 in delays.values()))
    first, second = row["backlog_rates"]
    backlog = (
        f"{row['backlog']:,} rows in PostgreSQL: {first:,}/s in the first half, {second:,}/s in the"
        f" second; the relay takes {row['relay_mib']} MiB"
    )
    return [
        line(
            command,
            f"from a commit to the claim of its task (p50, p99 in ms): {each}",
            wanted,
            commit,
        ),
        line(command, backlog, "", commit),
    ]


def _schedules(row: Row) -> str:
    text = f"{row['schedules']:,} schedules"
    if row["experiment"] == "burst":
        secs = max(row["all_submitted_secs"])
        text += f" due at once: all tasks are submitted after {secs:.2f} s"
        wanted = goal(f"{BURST_GOAL_SECS} s", secs <= BURST_GOAL_SECS)
    else:
        text += (
            f", {row['kills']} kills, {row['due_times']:,} due times: {row['missed']} missed,"
            f" {row['doubled']} doubled"
        )
        wanted = goal("none", not row["missed"] and not row["doubled"])
    return line(f"`python -m bench.schedules {row['experiment']}`", text, wanted, row["commit"])


def _output(row: Row) -> str:
    alone, beside = ([one["p99_ms"] for one in row[kind]] for kind in ("alone", "beside"))
    return line(
        "`python -m bench.output`",
        f"{row['runs']} runs that each write {row['rate']} pieces/s, on three nodes"
        f" ({row['build']}). From `write` to the reader at p99: {shown(alone, '.0f')} ms; beside a"
        f" reader that hangs: {shown(beside, '.0f')} ms",
        goal(f"{OUTPUT_GOAL_MS} ms", max(alone + beside) <= OUTPUT_GOAL_MS),
        row["commit"],
    )


def _by_grpc(row: Row) -> str:
    if "grpc_single_rate" not in row:
        return ""
    return (
        f" By gRPC {row['grpc_single_rate']:,}, {row['grpc_single_us']:.0f} us each; in hundreds"
        f" {row['grpc_batch_rate']:,}, {row['grpc_batch_us']:.0f} us each."
    )


def _where(rows: Iterable[Row]) -> list[str]:
    loads = {row["load"]: row["us"] for row in rows}
    first: Row = next(iter(loads.values()), {})
    return [
        "## Where the time goes",
        "",
        "`python -m bench.where`: the time of all processors for a life cycle of `bench.peers`.",
        "",
        *head("", *loads),
        *(
            line(name, *(f"{each[name]:.0f} us" for each in loads.values()))
            for name in sorted(first, key=lambda one: -first[one])
        ),
    ]
