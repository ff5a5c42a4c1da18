"""Renders the first section of `docs/reference/command-line.md` from `taskq --help`."""

from taskq.cli.main import COMMON, summaries


def render(page: str) -> str:
    """The page with that section replaced. The other sections are not generated."""
    heading = f"## {COMMON}\n"
    before, rest = page.split(heading)
    rows = [f"| `taskq {name}` | {summary} |" for name, summary in summaries(COMMON)]
    table = ["| command | what it does |", "|---|---|", *rows]
    return "\n".join([before + heading, *table, rest[rest.index("\n## ") :]])
