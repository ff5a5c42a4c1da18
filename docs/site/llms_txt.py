"""Turns the list of pages into `llms.txt`, an index for coding agents (see llmstxt.org).

The site has the Markdown of each page at its path in the repository. The links are relative to the
root of the site, so they work on any host and on disk.
"""

import re

from docs.site.contents import INDEX, ITEM, resolve

INTRODUCTION = "Each link is relative to this file, and leads to a page of the manual in Markdown."


def render(name: str, summary: str, index: str) -> str:
    """Returns the text of `llms.txt` for the pages that the text of the index lists.

    The format has only one level of sections, so a group's heading includes the name of its tab.
    """
    sections: dict[str, list[str]] = {}
    tab = ""
    heading = ""
    for line in index.splitlines():
        if line.startswith("## "):
            tab = line.removeprefix("## ")
            heading = tab
        elif line.startswith("### "):
            heading = f"{tab}: {line.removeprefix('### ')}"
        elif item := ITEM.match(line):
            sections.setdefault(heading, []).append(_entry(item))
    blocks = [f"# {name}", f"> {summary}", INTRODUCTION]
    for heading, entries in sections.items():
        blocks += [f"## {heading}", "\n".join(entries)]
    return "\n\n".join(blocks) + "\n"


def _entry(item: re.Match[str]) -> str:
    """Returns an item of the index as a link, followed by a colon and its notes if it has any."""
    # The index may continue the link's text, as in "[Django](...), with Celery: its settings".
    continuation, _, notes = re.sub(r"\[(.+?)\]\(.+?\)", r"\1", item["rest"]).partition(": ")
    link = f"- [{item['name']}{continuation}]({resolve(INDEX, item['link'])})"
    return f"{link}: {notes}" if notes else link
