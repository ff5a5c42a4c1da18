"""The files of the page: kept for good by their content, and free of what the policy forbids."""

import re
from pathlib import Path

import pytest

from cluster.gateway.http.problem import Problem
from cluster.gateway.page.files import FOLDER, POLICY, Files


def test_another_content_has_another_address(tmp_path: Path) -> None:
    (tmp_path / "index.html").write_text('<script src="{files}/a.js"></script>')
    (tmp_path / "a.js").write_text("1")
    before = Files(tmp_path)
    assert f'src="page/{before.version}/a.js"' in bytes(before.page(None).body).decode()
    assert "immutable" in before.file(before.version, "a.js").headers["cache-control"]
    (tmp_path / "a.js").write_text("2")
    after = Files(tmp_path)
    assert after.version != before.version
    # The page came from a node that runs another version.
    assert after.file(before.version, "a.js").headers["cache-control"] == "no-store"


def test_a_page_that_the_browser_has_is_not_sent_again() -> None:
    files = Files()
    tag = files.page(None).headers["etag"]
    assert files.page(tag).status_code == 304
    assert files.page('"other"').status_code == 200


@pytest.mark.parametrize("name", ["index.html", "../routes.py", "none.js"])
def test_nothing_else_is_served(name: str) -> None:
    with pytest.raises(Problem):
        Files().file("any", name)


def test_no_text_can_become_markup_or_a_script() -> None:
    assert "unsafe" not in POLICY
    for path in FOLDER.rglob("*.*"):
        text = path.read_text("utf-8")
        # Names of XML and SVG are no addresses that a browser asks.
        addresses = re.sub(r"http://www\.w3\.org/2000/svg", "", text)
        assert not re.search(
            r"https?://|innerHTML|outerHTML|insertAdjacent|eval\(|\bstyle=", addresses
        )
