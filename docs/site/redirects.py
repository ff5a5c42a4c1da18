"""Pages that redirect the old addresses of the site. When you move a page, add it to `moved.json`.

A page that was split is listed with the `README.md` of its new folder. Each of its fragments leads
to the page in that folder that has the anchor. The plugin mkdocs-redirects cannot do this, because
it has one target for each old address.
"""

import json
import posixpath
from collections.abc import Iterable, Mapping
from pathlib import Path
from string import Template

# The old and the new path of each page, from the root of the repository.
MOVED: dict[str, str] = json.loads(Path(__file__).with_name("moved.json").read_text("utf-8"))

# All addresses are relative, so that they also work if the site is opened as files.
PAGE = Template("""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>This page has moved</title>
<link rel="canonical" href="$target">
<script>
const pages = $pages;
location.replace((pages[location.hash] ?? "$target") + location.search + location.hash);
</script>
<noscript><meta http-equiv="refresh" content="0; url=$target"></noscript>
<p>This page has moved to <a href="$target">a new address</a>.</p>
</html>
""")


def address(path: str) -> str:
    """Returns the path in the site of a Markdown file."""
    return path.replace("README.md", "index.md").removesuffix(".md") + ".html"


def page(old: str, new: str, anchors: Mapping[str, Iterable[str]]) -> str:
    """Returns the HTML that redirects `old` to `new`, given the anchors of every page."""
    pages: dict[str, str] = {}
    if new.endswith("/README.md"):
        folder = posixpath.dirname(new)
        parts = sorted(path for path in anchors if posixpath.dirname(path) == folder)
        for part in parts:
            for anchor in anchors[part]:
                pages.setdefault(f"#{anchor}", _link(old, part))
    return PAGE.substitute(target=_link(old, new), pages=json.dumps(pages, sort_keys=True))


def _link(source: str, target: str) -> str:
    return posixpath.relpath(address(target), posixpath.dirname(source))
