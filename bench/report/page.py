"""Renders `bench/RESULTS.md`, with one row for each result that applies to the current version."""

import textwrap
from collections.abc import Iterable, Iterator, Mapping

from bench.peers.tables import OURS
from bench.report.lines import Line
from bench.report.markdown import Row, head, line
from bench.report.parts import PARTS, release_of

# The file of the plot, beside the page.
PLOT = "rivals.svg"
_WIDTH = 120
# More commits than this are only counted.
_COMMIT_COUNT_MAX = 3


def page(results: Mapping[str, list[Row]], version: str) -> str:
    """Returns the page for the rows in `results`, by file, that count for `version`.

    A development version keeps the figures of earlier ones until they are measured again, so its
    page says which parts it has measured itself.
    """
    is_release = release_of(version) == version
    lines: list[tuple[str, Line]] = []
    used: list[Row] = []
    current: list[str] = []
    missing: list[str] = []
    for part in PARTS:
        if part.lines is None:
            continue
        if rows := part.rows(results, version):
            lines += [(part.name, measured) for measured in part.lines(*rows)]
            used += rows
            if all(row["version"] == version for row in rows):
                current.append(f"`{part.name}`")
        else:
            missing.append(f"`{part.name}`")
    blocks = [
        f"# Benchmarks of taskq {version if is_release or not used else _versions(used)}",
        _wrapped(provenance(used)) if used else "",
        _wrapped(f"Only these parts were measured on {version}: {', '.join(current)}.")
        if current and not is_release and _versions(used) != version
        else "",
        _wrapped(
            "Unless a line says otherwise, three nodes sync every write, payloads have 100 bytes,"
            " and servers and clients share the machine. [README](README.md) has the"
            " method of each part, and `results/` the runs. See also"
            " [sizing](../docs/operations/sizing.md) and"
            " [Celery on taskq](../docs/reference/celery.md#speed-compared-with-redis)."
        ),
        _wrapped(
            "A figure, in the tables and in the plot, is the median of its runs. A ratio is taskq's"
            " figure divided by the other figure, before rounding. The systems take turns, and the"
            " brackets after a ratio give its lowest and highest value in a single round. If that"
            " range includes 1, neither system won every round."
        ),
        *_figures(lines, used),
        _wrapped(f"Not measured on this version: {', '.join(missing)}.") if missing else "",
    ]
    return "\n\n".join(filter(None, blocks)) + "\n"


def provenance(rows: Iterable[Row]) -> str:
    """A sentence that says on which code and machine these rows were measured."""
    in_order = sorted(rows, key=lambda row: row["when"])

    def values(field: str) -> list[str]:
        return list(dict.fromkeys(row[field] for row in in_order if field in row))

    commits = values("commit")
    code = f"commit{'s' * (len(commits) > 1)} {', '.join(commits)}"
    if len(commits) > _COMMIT_COUNT_MAX:
        code = f"{len(commits)} commits from {commits[0]} to {commits[-1]}"
    return (
        f"Measured on version {' and '.join(values('version'))} ({code};"
        f" {' and '.join(values('build'))} build), with {'; '.join(values('machine'))}, at a load"
        f" average of at most {max(row['load_average'] for row in in_order):.0f}."
    )


def _versions(rows: Iterable[Row]) -> str:
    return " and ".join(sorted({row["version"] for row in rows}))


def _figures(lines: list[tuple[str, Line]], rows: list[Row]) -> Iterator[str]:
    """Yields the sections of the page. Each of the `lines` comes with the name of its part."""
    rivals: list[tuple[str, ...]] = []
    alone = []
    for part, measured in lines:
        if measured.rivals:
            rivals += _comparisons(part, measured)
        else:
            alone.append((measured.what, measured.figure, part))
    if rivals:
        yield "## Compared with other systems"
        yield f"![taskq and its best rivals in each load]({PLOT})"
        yield _wrapped(
            "RabbitMQ and NATS run three nodes, too. Redis and PostgreSQL run one server, which"
            " syncs every write unless the line says otherwise. Temporal runs its development"
            " server on one SQLite file, and may be faster on a production database. The best rival"
            " comes first."
        )
        yield _table(("measured", "taskq", "rival", "taskq has", "part"), rivals)
        systems = sorted({pair for row in rows for pair in row.get("versions", {}).items()})
        versions = (f"{name} ({number})" for name, number in systems if not name.startswith(OURS))
        yield _wrapped(f"Versions: {'; '.join(versions)}.")
    if alone:
        yield "## taskq alone"
        yield _wrapped(
            "The ratios of `flow`, `rest` and `backlog` are measured in each round, and the table"
            " shows their median."
        )
        yield _table(("measured", "taskq", "part"), alone)


def _comparisons(part: str, measured: Line) -> Iterator[tuple[str, ...]]:
    """Yields a table row for each rival. Only the first row describes the measurement."""
    for index, other in enumerate(measured.rivals):
        theirs = f"{other.system}: {other.figure}"
        if index == 0:
            yield measured.what, measured.figure, theirs, other.ratio, part
        else:
            yield "", "", theirs, other.ratio, ""


def _table(titles: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    return "\n".join([*head(*titles), *(line(*cells) for cells in rows)])


def _wrapped(text: str) -> str:
    return textwrap.fill(text, _WIDTH, break_long_words=False, break_on_hyphens=False)
