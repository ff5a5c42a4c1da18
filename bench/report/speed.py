"""Presents the results of `bench.speed`, in RESULTS.md and in the terminal."""

from collections.abc import Iterator

from bench.peers.tables import OURS
from bench.report.lines import Line, compared_line
from bench.report.markdown import Row, each_run

# Follows a version's name in the figures of its fresh cluster.
FRESH = ", fresh"
_RATE = "{rate:,.0f}/s"


def aged(row: Row) -> Iterator[Line]:
    aged_figures = {}
    fresh_figures = {}
    for name, summary in row["figures"].items():
        if name.endswith(FRESH):
            fresh_figures[name.removesuffix(FRESH)] = summary
        else:
            aged_figures[name] = summary
    fresh_rate = fresh_figures[OURS]["rate"]
    share = aged_figures[OURS]["rate"] / fresh_rate
    yield compared_line(
        f"an aged cluster: {row['waiting']:,} tasks waiting in 20 queues, mixed payloads, full"
        " retention",
        aged_figures,
        "rate",
        _RATE,
        note=f" ({share:.2f} x the {fresh_rate:,.0f}/s when fresh)",
    )
    yield from _memory("in the aged cluster", aged_figures)
    if "against" in row:
        yield compared_line("the same load on a fresh cluster", fresh_figures, "rate", _RATE)
        yield from _memory("in the fresh cluster", fresh_figures)


def batches_10k(row: Row) -> Iterator[Line]:
    return _large_batches("batches of 10 KiB tasks", row)


def batches_10k_backlog(row: Row) -> Iterator[Line]:
    return _large_batches(f"batches of 10 KiB tasks while {row['waiting']:,} wait", row)


def batches_100k(row: Row) -> Iterator[Line]:
    return _large_batches("batches of 100 KiB tasks", row)


def _large_batches(load: str, row: Row) -> Iterator[Line]:
    yield compared_line(
        f"{load} (and what each node writes per byte of payload)",
        row["figures"],
        "rate",
        "{rate:,.0f}/s ({written_1:.2f}, {written_2:.2f} and {written_3:.2f} bytes)",
    )
    yield from _memory(f"with {load}", row["figures"])


def many_queues(row: Row) -> Iterator[Line]:
    # The slowest submit of all runs counts, and not the median.
    figures = {
        name: {**summary, "longest_submit_ms": max(each_run(summary, "longest_submit_ms"))}
        for name, summary in row["figures"].items()
    }
    yield compared_line(
        f"tasks completed while {row['waiting']:,} wait in 1,000 queues; uuid4 ids",
        figures,
        "rate",
        "{rate:,.0f}/s (slowest submit: {longest_submit_ms:,.0f} ms)",
    )
    if "against" in row:
        what = "the slowest submit with 1,000 queues"
        yield compared_line(what, figures, "longest_submit_ms", "{longest_submit_ms:,.0f} ms")
    yield from _memory("with 1,000 queues", figures)


def one_at_a_time(row: Row) -> Iterator[Line]:
    figures = row["figures"]
    yield compared_line(
        f"a loop of `submit()` and a worker with four processes, while {row['waiting']:,} tasks"
        " wait",
        figures,
        "rate",
        _RATE,
    )
    what = "CPU time of the three nodes for a task of that loop"
    yield compared_line(what, figures, "nodes_us", "{nodes_us:,.0f} µs")
    yield from _memory("during that loop", figures)


def catch_up(row: Row) -> Iterator[Line]:
    what = f"from a follower's start until it has the {row['count']:,} tasks that it has missed"
    yield compared_line(what, row["figures"], "secs", "{secs:.1f} s")
    yield from _memory("while a follower catches up", row["figures"])


def _memory(when: str, figures: Row) -> Iterator[Line]:
    """Yields a line that compares the memory of taskq's versions, if the result has that figure."""
    if "memory_mib" in figures[OURS]:
        versions = {name: figures[name] for name in figures if name.startswith(OURS)}
        what = f"the most memory of a node {when}"
        yield compared_line(what, versions, "memory_mib", "{memory_mib:.0f} MiB", quantity="memory")


def children(row: Row) -> Iterator[Line]:
    for kind, workflow in ("plain", "a workflow"), ("async", "an async workflow"):
        key = f"{kind}_secs"
        figures = {
            name: {
                **summary,
                "secs": summary[key],
                "growth": summary[key] / summary[f"{kind}_few_secs"],
            }
            for name, summary in row["figures"].items()
        }
        yield compared_line(
            f"{workflow} with {row['count']:,} consecutive children",
            figures,
            key,
            "{secs:.1f} s ({growth:.1f} x the time of " + f"{row['few_count']:,})",
        )
    for crowd in row["crowds"]:
        yield compared_line(
            f"workflows with {crowd['count']:,} consecutive children of {crowd['child_ms']} ms,"
            f" {crowd['parents']} at a time, in a worker with `--concurrency {crowd['slots']}`",
            crowd["figures"],
            "secs",
            "{secs:.1f} s",
        )


def asks(row: Row) -> Iterator[Line]:
    figures = {
        name: {**summary, "growth": summary["last_ms"] / summary["first_ms"]}
        for name, summary in row["figures"].items()
    }
    yield compared_line(
        f"the last 20 of {row['count']:,} consecutive asks (updates) of one workflow, p50",
        figures,
        "last_ms",
        "{last_ms:.1f} ms ({growth:.2f} x the {first_ms:.1f} ms of the first 20)",
    )


def loop(row: Row) -> Iterator[Line]:
    yield compared_line("a loop of `submit()`, all results read", row["figures"], "rate", _RATE)


def imports(row: Row) -> Iterator[Line]:
    for program, key, form in (
        ("`import taskq` with an `App`", "import_ms", "{import_ms:.0f} ms"),
        ("`taskq --help`", "help_ms", "{help_ms:.0f} ms"),
    ):
        what = f"CPU time of {program}, including Python's start"
        yield compared_line(what, row["figures"], key, form)


def idle(row: Row) -> Iterator[Line]:
    yield compared_line(
        "memory (PSS) of an idle `taskq up` with the README's app and four pool processes",
        row["figures"],
        "total_mib",
        "{total_mib:.0f} MiB (supervisor {supervisor_mib:.0f}, broker {broker_mib:.0f},"
        " gateway {gateway_mib:.0f}, worker {worker_mib:.0f})",
        quantity="memory",
    )


LINES = {
    "aged": aged,
    "batches-10k": batches_10k,
    "batches-10k-backlog": batches_10k_backlog,
    "batches-100k": batches_100k,
    "many-queues": many_queues,
    "one-at-a-time": one_at_a_time,
    "catch-up": catch_up,
    "asks": asks,
    "children": children,
    "loop": loop,
    "imports": imports,
    "idle": idle,
}


def print_figures(row: Row) -> None:
    """Prints the figures of one part, with their ratios to the other systems."""
    for line in LINES[row["part"]](row):
        others = [
            f"{other.system}: {other.figure}; taskq has {other.ratio}"
            for other in (*line.earlier, *line.rivals)
        ]
        print(line.what, line.figure, *others, sep="\n  ", flush=True)
