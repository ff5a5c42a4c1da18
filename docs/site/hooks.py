"""What MkDocs calls while it builds the site. In the strict build, each warning is an error.

Pages keep their paths in the repository, so the same relative links work here and on a git host.
"""

import json
import logging
import posixpath
import re
import tomllib
from pathlib import Path
from string import Template

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page
from mkdocs.utils import write_file

from docs.site import contents, llms_txt, redirects, rendering, sources
from docs.site.contents import BUILT, BUILT_INDEX, INDEX, ROOT

log = logging.getLogger("mkdocs.hooks")

# A page that is opened as a file may not start a worker from a file, but it may from a blob.
# This script starts Material's search worker that way, without a shim from another host.
WORKER_LOADER = Template("""if (location.protocol === "file:") {
  const url = URL.createObjectURL(new Blob([$source], { type: "text/javascript" }));
  window.Worker = class extends Worker {
    constructor() {
      super(url);
    }
  };
}
""")


def on_config(config: MkDocsConfig) -> None:
    """Takes the menu from the index, and the version from pyproject.toml."""
    for problem in contents.problems():
        log.warning(problem)
    config.nav = [*contents.menu(_index()), {"All pages": INDEX}]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    config.copyright = f"taskq {project['version']}, {project['license']} license"


def _index() -> str:
    """Returns the list of the site's pages, including those that are not committed."""
    committed = (ROOT / INDEX).read_text("utf-8")
    return contents.with_built_pages(committed, (BUILT / BUILT_INDEX).read_text("utf-8"))


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Adds all pages, whatever they link to, and the loader of the search worker."""
    for path in contents.pages(BUILT):
        files.append(File(path, str(BUILT), config.site_dir, use_directory_urls=False))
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
    script = WORKER_LOADER.substitute(source=json.dumps(worker.content_string))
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
    """Sets the page's search boost, and points links to source files at pages that show them."""
    path = page.file.src_uri
    if page.ancestors:
        page.meta["search"] = {"boost": contents.search_boost(path, page.ancestors[-1].title)}
    elif path == INDEX:
        page.meta["search"] = {"exclude": True}  # it would match most queries, and answer none
        markdown = _index()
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
    # Otherwise a line may end inside a short name, for example after the dashes of a flag.
    return re.sub(r"<code>(?=[^<\n]{1,28}</code>)", '<code class="short">', html)


def on_env(_env: object, config: MkDocsConfig, files: Files) -> None:
    """Writes the redirects. MkDocs calls this once it knows the anchors of all pages."""
    anchors = {file.src_uri: file.page.present_anchor_ids for file in files.documentation_pages()}
    for old, new in redirects.MOVED.items():
        html = redirects.page(old, new, anchors)
        write_file(html.encode(), str(Path(config.site_dir, redirects.address(old))))


def on_post_page(_html: str, page: Page, config: MkDocsConfig) -> None:
    """Writes the page's Markdown next to its HTML, for the readers of `llms.txt`."""
    write_file(page.markdown.encode(), str(Path(config.site_dir, page.file.src_uri)))


def on_post_build(config: MkDocsConfig) -> None:
    """Writes `llms.txt`, and checks that the site has every file that it links to."""
    text = llms_txt.render(config.site_name, config.site_description, _index())
    write_file(text.encode(), str(Path(config.site_dir, "llms.txt")))
    for link in sorted(rendering.links(text)):
        if not Path(config.site_dir, link).is_file():
            log.warning("llms.txt links to %s, which is not in the site", link)
