"""bench/RESULTS.md: one line for each figure that counts for the present version. Pure."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Mapping

from bench.report.markdown import Line, Row, head, line
from bench.report.parts import PARTS, release_of

_WIDTH = 120
# More commits than this are only counted.
_COMMIT_COUNT_MAX = 3


def page(results: Mapping[str, list[Row]], version: str) -> str:
    """`results`: the rows of each file. Only those that count for `version` are shown.

    A development version keeps the figures of earlier ones until they are measured again, so its
    page names the version of each figure.
    """
    is_release = release_of(version) == version
    lines: list[tuple[str, Line]] = []
    used, missing = [], []
    for part in PARTS:
        if part.lines is None:
            continue
        if rows := part.rows(results, version):
            name = part.name if is_release else f"{part.name} ({_versions(rows)})"
            lines += [(name, one) for one in part.lines(*rows)]
            used += rows
        else:
            missing.append(f"`{part.name}`")
    blocks = [
        f"# Benchmarks of taskq {version if is_release or not used else _versions(used)}",
        _wrapped(f"{_verdict(one for _, one in lines)} {provenance(used)}") if used else "",
        _wrapped(
            "Unless a line says otherwise, three nodes sync every write, payloads have 100 bytes,"
            " and servers and clients share the machine. A figure is the median of its runs, and a"
            " ratio the median of the ratios of runs made in turns. [README](README.md) has the"
            " method of each part, and `results/` the runs. See also"
            " [sizing](../docs/operations/sizing.md) and"
            " [Celery on taskq](../docs/celery-reference.md#beside-redis)."
        ),
        _table(
            ("part", "beside other systems", "taskq", "best rival", "goal"),
            [
                (name, one.what, one.figure, one.rival, _goals(one))
                for name, one in lines
                if one.rival
            ],
        ),
        _table(
            ("part", "no rival was measured", "taskq", "goal"),
            [(name, one.what, one.figure, _goals(one)) for name, one in lines if not one.rival],
        ),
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


def _verdict(lines: Iterable[Line]) -> str:
    met = [is_met for one in lines for _, is_met in one.goals]
    return f"**{met.count(False)} of {len(met)} goals are missed.**"


def _goals(one: Line) -> str:
    return "; ".join(f"{text}: {'met' if met else '**missed**'}" for text, met in one.goals)


def _table(titles: tuple[str, ...], rows: list[tuple[str, ...]]) -> str:
    return "\n".join([*head(*titles), *(line(*cells) for cells in rows)]) if rows else ""


def _wrapped(text: str) -> str:
    return textwrap.fill(text, _WIDTH, break_long_words=False, break_on_hyphens=False)
