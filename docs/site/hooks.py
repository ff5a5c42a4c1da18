"""What MkDocs calls while it builds the site. In the strict build, each warning is an error.

Pages keep their paths in the repository, so the same relative links work here and on a git host.
"""

from __future__ import annotations

import json
import logging
import posixpath
import re
import sys
import tomllib
from importlib import resources
from pathlib import Path

import yaml
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page
from mkdocs.utils import write_file

from docs.site import contents, redirects, rendering, sources
from docs.site.contents import INDEX, ROOT
from docs.site.search import model, phrasings, tables

log = logging.getLogger("mkdocs.hooks")

SEARCH = ROOT / "docs/site/search"
WORKER_SCRIPTS = ("keywords.js", "encoder.js", "worker.js")


def on_config(config: MkDocsConfig) -> None:
    """Takes the menu from the index, and the version from pyproject.toml."""
    for problem in contents.problems():
        log.warning(problem)
    config.nav = [*contents.menu((ROOT / INDEX).read_text("utf-8")), {"All pages": INDEX}]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    config.copyright = f"taskq {project['version']}, {project['license']} license"


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Adds all pages, whatever they link to, and the search worker."""
    waiting = [*contents.pages(), config.theme["logo"]]
    while waiting:
        path = waiting.pop()
        shown = sources.shown_at(path)
        if files.get_file_from_path(shown) or not (ROOT / path).exists():
            continue
        if (ROOT / shown).is_file():
            file = File(shown, str(ROOT), config.site_dir, use_directory_urls=False)
        else:
            file = _generated(config, shown, sources.page_of(path))
        files.append(file)
        if file.is_documentation_page():
            text = _with_files(shown, file.content_string)
            waiting += [contents.resolve(shown, link) for link in rendering.links(text)]

    (worker,) = (file for file in files if re.search(r"workers/search.*\.js$", file.src_uri))
    lunr = resources.files("mkdocs.contrib.search") / "templates/search/lunr.js"
    parts = [lunr, *(SEARCH / name for name in WORKER_SCRIPTS)]
    worker.content_string = "\n".join(part.read_text("utf-8") for part in parts)
    script = f"const WORKER_SOURCE = {json.dumps(worker.content_string)};\n"
    script += (SEARCH / "loader.js").read_text("utf-8")
    files.append(_generated(config, config.extra["polyfills"][0], script))


def _generated(config: MkDocsConfig, path: str, text: str) -> File:
    file = File(path, None, config.site_dir, False, inclusion=InclusionLevel.NOT_IN_NAV)
    file.content_string = text
    return file


def _with_files(page: str, markdown: str) -> str:
    """A git host shows the files of an example above its README; the site lists them below."""
    if not re.fullmatch(r"examples/\w+/README\.md", page):
        return markdown
    return f"{markdown}\n## Source\n\n{sources.listing(posixpath.dirname(page))}"


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Weights the page for searches, and points links to source files at pages that show them."""
    path = page.file.src_uri
    if page.ancestors:
        page.meta["search"] = {"boost": contents.search_weight(path, page.ancestors[-1].title)}
    elif path == INDEX:
        page.meta["search"] = {"exclude": True}  # it would match most queries, and answer none
    markdown = _with_files(path, markdown).replace("\n<details>", '\n<details markdown="1">')
    for link in rendering.links(markdown):
        target = contents.resolve(path, link)
        if sources.shown_at(target) != target:
            shown = posixpath.relpath(sources.shown_at(target), Path(path).parent)
            markdown = re.sub(rf"\]\({re.escape(link)}(?=[#)])", f"]({shown}", markdown)
    return markdown


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Checks that the page looks as it does on a git host, and adjusts its HTML for the site."""
    # In a table a git host needs `\|` even inside code, where Python-Markdown keeps the backslash.
    html = re.sub(r"<td.*?</td>", lambda cell: cell[0].replace(r"\|", "|"), html)
    for fault in rendering.faults(page.markdown, html):
        log.warning("%s: %s", page.file.src_uri, fault)
    html = tables.with_hidden_punctuation(html)
    # Otherwise a line may end inside a short name, for example after the dashes of a flag.
    return re.sub(r"<code>(?=[^<\n]{1,28}</code>)", '<code class="short">', html)


def on_env(_env: object, config: MkDocsConfig, files: Files) -> None:
    """Writes the redirects. MkDocs calls this once it knows the anchors of all pages."""
    anchors = {file.src_uri: file.page.present_anchor_ids for file in files.documentation_pages()}
    for old, new in redirects.MOVED.items():
        html = redirects.page(old, new, anchors)
        write_file(html.encode(), str(Path(config.site_dir, redirects.address(old))))


def on_post_build(config: MkDocsConfig) -> None:
    """Adds the search's phrasings and model.

    MkDocs calls this once the search index is written, and before the plugin `offline` copies it.
    """
    index_path = Path(config.site_dir, "search/search_index.json")
    index = json.loads(index_path.read_text("utf-8"))
    listed = yaml.safe_load((SEARCH / "phrasings.yml").read_text("utf-8"))
    for link in phrasings.attach(listed, index["docs"]):
        log.warning("docs/site/search/phrasings.yml lists %s, which is not a section", link)
    index_path.write_text(json.dumps(index), "utf-8")

    try:
        embedding_model = model.Model()
    except OSError as error:
        # A logged warning would fail the build, but the site is usable without the model.
        sys.stderr.write(
            f"WARNING: cannot download the model {model.REPOSITORY} from Hugging Face: {error}\n"
            "The search will match keywords only. Run `make site` again when you are online.\n"
        )
        return
    index_path.with_name("model.js").write_text(embedding_model.export(index["docs"]), "utf-8")
