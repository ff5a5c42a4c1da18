"""Pages for the source files and folders that the manual links to: the site needs no git host."""

import posixpath
import re

from docs.site.contents import ROOT, files_in

# Browsers show these as they are.
SHOWN_AS_IS = (".html", ".jsonl", ".png", ".svg")
LANGUAGES = {".proto": "protobuf", ".service": "ini", ".timer": "ini", ".yml": "yaml"}
# Each is reached by its link, and would only crowd the results of a search.
FRONT_MATTER = "---\nsearch: {exclude: true}\nhide: [navigation, toc]\n---\n"


def shown_at(path: str) -> str:
    """The path in the site that shows a file or folder of the repository."""
    if (ROOT / path / "README.md").is_file():
        return posixpath.normpath(f"{path}/README.md")
    if (ROOT / path).is_dir():
        return f"{path}/index.md"
    if path.endswith((".md", *SHOWN_AS_IS)) or not (ROOT / path).exists():
        return path
    return f"{path}.md"


def page_of(path: str) -> str:
    """Markdown that shows a source file, or lists a folder."""
    body = listing(path) if (ROOT / path).is_dir() else _code(path)
    return f"{FRONT_MATTER}# `{path}`\n\n{body}"


def listing(folder: str) -> str:
    """Links to the files of a folder, for a page in that folder."""
    files = [name for name in files_in(folder) if (ROOT / name).stat().st_size]
    names = [posixpath.relpath(name, folder) for name in files]
    return "".join(f"- [`{name}`]({name})\n" for name in names if name != "README.md")


def _code(path: str) -> str:
    text = (ROOT / path).read_text("utf-8").rstrip()
    suffix = posixpath.splitext(path)[1]
    fence = max(["``", *re.findall(r"`+", text)], key=len) + "`"
    return f"{fence}{LANGUAGES.get(suffix, suffix[1:] or 'text')}\n{text}\n{fence}\n"
