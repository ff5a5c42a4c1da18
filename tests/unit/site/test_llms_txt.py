"""`llms.txt` lists every page of the manual in the format of llmstxt.org."""

import re

import pytest

from docs.site import contents, llms_txt


def test_tabs_and_groups_with_pages_become_sections() -> None:
    index = (
        "# All\n\nSee [this](x.md).\n\n## Home\n\n- [Overview](../README.md)\n\n"
        "## Guides\n\n### How to\n\nStart a broker first.\n\n- [Retry](howto/retries.md)\n"
    )
    assert llms_txt.render("taskq", "A task queue", index) == (
        f"# taskq\n\n> A task queue\n\n{llms_txt.INTRODUCTION}\n\n"
        "## Home\n\n- [Overview](README.md)\n\n"
        "## Guides: How to\n\n- [Retry](docs/howto/retries.md)\n"
    )


@pytest.mark.parametrize(
    ("item", "entry"),
    [
        ("- [App](a.md): options: all", "- [App](docs/a.md): options: all"),
        ("- [Backups](a.md), with S3", "- [Backups, with S3](docs/a.md)"),
        ("- [Models](a.md) of Raft: rules", "- [Models of Raft](docs/a.md): rules"),
        ("- [Settings](a.md): see [a file](b.yaml)", "- [Settings](docs/a.md): see a file"),
    ],
)
def test_an_item_becomes_one_link_with_optional_notes(item: str, entry: str) -> None:
    text = llms_txt.render("taskq", "A task queue", f"## Home\n{item}\n")
    assert text.splitlines()[-1] == entry


def test_every_page_of_the_manual_is_linked_once_from_the_root() -> None:
    index = (contents.ROOT / contents.INDEX).read_text("utf-8")
    text = llms_txt.render("taskq", "A task queue", index)
    links = re.findall(r"^- \[[^]]+\]\(([^)]+)\)(?:: .+)?$", text, re.MULTILINE)
    assert sorted([*links, contents.INDEX]) == sorted(contents.pages())
