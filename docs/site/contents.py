"""Which pages the manual has, and in which order. `docs/README.md` is the one list of them.

There, each `##` heading is a tab of the site and each `###` heading a group in it. Each item of a
list starts with the link to one page, and the text of that link is the page's name in the menu.
All paths here are relative to the root of the repository.
"""

import posixpath
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
INDEX = "docs/README.md"
# A line of the index that lists a page.
ITEM = re.compile(r"- \[(?P<name>.+?)\]\((?P<link>.+?)\)(?P<rest>.*)")
# `make site` writes the pages that are not committed here, at their paths in the site.
BUILT = ROOT / "build/pages"
# The built page that lists the other built pages, and the page that they follow in the menu.
BUILT_INDEX = "docs/reference/protocol/README.md"
BEFORE_BUILT = "docs/reference/protocol.md"
FOLDERS = ("bench", "chaos", "cluster", "deploy", "docs", "examples", "taskq", "tests")
# Made by tools and runs, and not part of the repository.
GENERATED = {"__pycache__", "node_modules", "reports", "data", "mails"}

# Material's search multiplies a page's score by the boost of its path, or else by that of its tab.
PATH_BOOSTS = {
    "CHANGELOG.md": 0.2,
    "docs/operations/upgrade.md": 0.5,
    "docs/reference/api/": 0.3,
    "docs/reference/protocol": 0.2,
}
TAB_BOOSTS = {"Reference": 0.5, "Internals": 0.2}

# The form of `nav` in MkDocs: each entry has one name, for a path or for further entries.
type Menu = list[dict[str, str | Menu]]


def menu(index: str) -> Menu:
    """The tabs, groups and pages that the text of the index lists."""
    tabs: Menu = []
    tab = group = tabs
    for line in index.splitlines():
        if line.startswith("## "):
            tab = group = []
            tabs.append({line[3:]: tab})
        elif line.startswith("### "):
            group = []
            tab.append({line[4:]: group})
        elif item := ITEM.match(line):
            group.append({item["name"].replace("`", ""): resolve(INDEX, item["link"])})
    return tabs


def with_built_pages(index: str, built_index: str) -> str:
    """Returns the text of the index, with the built pages added after `BEFORE_BUILT`."""
    added = [_item("All messages", BUILT_INDEX)]
    for line in built_index.splitlines():
        if item := ITEM.match(line):
            added.append(_item(item["name"], resolve(BUILT_INDEX, item["link"])) + item["rest"])
    lines = []
    for line in index.splitlines():
        lines.append(line)
        item = ITEM.match(line)
        if item and resolve(INDEX, item["link"]) == BEFORE_BUILT:
            lines += added
    return "\n".join(lines) + "\n"


def _item(name: str, page: str) -> str:
    return f"- [{name}]({posixpath.relpath(page, posixpath.dirname(INDEX))})"


def listed(entries: Menu) -> Iterator[str]:
    """The pages of a menu, in order."""
    for entry in entries:
        for value in entry.values():
            yield from [value] if isinstance(value, str) else listed(value)


def search_boost(page: str, tab: str) -> float:
    """Returns the boost of a page in the search, where a guide has 1."""
    for prefix, boost in PATH_BOOSTS.items():
        if page.startswith(prefix):
            return boost
    return TAB_BOOSTS.get(tab, 1)


def resolve(page: str, link: str) -> str:
    """The path that a relative link on a page leads to."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), link))


def files_in(folder: str, root: Path = ROOT) -> list[str]:
    """The files of the repository in a folder and below it."""
    found = []
    for path in sorted((root / folder).iterdir()):
        if not path.name.startswith(".") and path.name not in GENERATED:
            name = f"{folder}/{path.name}"
            found += files_in(name, root) if path.is_dir() else [name]
    return found


def pages(root: Path = ROOT) -> list[str]:
    """All Markdown files of the repository."""
    below = [name for top in FOLDERS if (root / top).is_dir() for name in files_in(top, root)]
    on_top = sorted(path.name for path in root.glob("*.md"))
    return on_top + [name for name in below if name.endswith(".md")]


def problems(root: Path = ROOT) -> list[str]:
    """Where the index and the files disagree, one sentence each."""
    named = list(listed(menu((root / INDEX).read_text("utf-8"))))
    present = pages(root)
    twice = sorted({page for page in named if named.count(page) > 1})
    return [
        *(f"{page} is not listed in {INDEX}" for page in present if page not in [*named, INDEX]),
        *(f"{INDEX} lists {page}, which is not a page" for page in named if page not in present),
        *(f"{INDEX} lists {page} twice" for page in twice),
    ]
