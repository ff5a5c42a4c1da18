"""Updates the tables of `docs/reference/configuration.md`, which have a row for every key.

The tables come from the keys themselves, so they cannot differ from what is enforced. The rest of
the page is written by hand, and is kept.
"""

import re
from pathlib import Path

from cluster.config.effective import Setting, effective
from cluster.config.model import Config, groups

_PAGE = Path(__file__).parents[2] / "docs" / "reference/configuration.md"


def render() -> str:
    """The page with current tables. Raises ValueError if it has no section for a group."""
    settings = effective(Config())
    page = _PAGE.read_text("utf-8")
    for group, model in groups().items():
        heading = f"\n## {group}\n\n"
        # The group's description, then its table.
        old = re.search(rf"{heading}(?:[^|#\n].*\n|\n)*(?:\|.*\n)+", page)
        if old is None:
            raise ValueError(f"{_PAGE} needs a heading '## {group}' with a table below it")
        about = (model.__doc__ or "").strip()
        rows = [entry for entry in settings if entry.path.startswith(f"{group}.")]
        page = page.replace(old[0], f"{heading}{about}\n\n{_table(rows)}")
    return page


def _table(settings: list[Setting]) -> str:
    head = "| key | default | allowed | description |\n|---|---|---|---|\n"
    return head + "".join(_row(entry) for entry in settings)


def _row(entry: Setting) -> str:
    # Nothing, and a list without members.
    unset = entry.default in ("", "(0 keys)")
    default = "none" if unset else f"`{entry.default}`"
    about = entry.about
    cells = (f"`{entry.path}`", default, entry.allowed, about)
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |\n"
