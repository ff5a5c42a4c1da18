"""Renders the pages of the Python API, in `docs/reference/api/`."""

from pathlib import Path

from docs.generate.api_contents import COMMON, OUTBOX, PACKAGE, SUBJECTS, link_to, names_on
from docs.generate.api_entry import entry
from docs.generate.markdown import finish_page, table
from taskq.app.options import BatchOptions, CallOptions
from taskq.client.submitting.keywords import options_of
from taskq.client.submitting.options import OPTIONS, flag_of

PAGES = ("README", "options", *SUBJECTS)
_TEMPLATES = Path(__file__).parent / "templates" / "api"


def render(page: str) -> str:
    """Returns one of `PAGES` as Markdown.

    Raises KeyError if a public name is on no page, and ValueError if it has no docstring.
    """
    placed = {name for subject in SUBJECTS for name in names_on(subject)}
    differing = sorted(placed ^ {*PACKAGE.__all__, *OUTBOX})
    if differing:
        raise KeyError(f"docs/generate/api_contents.py: SUBJECTS and __all__ differ in {differing}")

    if page in SUBJECTS:
        text = _subject_page(page)
        source = "the docstrings in taskq/"
    else:
        template = (_TEMPLATES / f"{page}.md.in").read_text("utf-8")
        text = template.format(common=_common_names(), subjects=_all_names(), options=_options())
        source = f"docs/generate/templates/api/{page}.md.in"
    return finish_page(text, f"reference/api/{page}.md", source)


def _subject_page(page: str) -> str:
    subject = SUBJECTS[page]
    title = f"# Python API: {subject.title.lower()}\n"
    introduction = f"{subject.summary} For an introduction, see [the guide]({subject.guide}).\n"
    return "\n".join([title, introduction, *map(entry, names_on(page))])


def _common_names() -> str:
    rows = [(purpose, ", ".join(map(link_to, names))) for purpose, names in COMMON.items()]
    return table(("to", "use"), rows)


def _all_names() -> str:
    rows = []
    for page, subject in SUBJECTS.items():
        names = ", ".join(f"`{name}`" for name in subject.names.split())
        rows.append((f"[{subject.title}](reference/api/{page}.md)", names))
    return table(("page", "names"), rows)


def _options() -> str:
    """Returns the table of a task's options."""
    places = {"decorator": options_of(BatchOptions), "`options`": options_of(CallOptions)}
    rows = []
    for name, option in (OPTIONS | places["decorator"] | places["`options`"]).items():
        accepted_by = [place for place, options in places.items() if name in options]
        wire_name = ""
        if name in OPTIONS:
            accepted_by += ["client", f"`{flag_of(name)}`"]
            if not option.alias_of:
                wire_name = f"`{OPTIONS[name].wire}`"
        default = "" if option.default in (None, "", ()) else f"`{option.default!r}`"
        rows.append((f"`{name}`", option.meaning, default, ", ".join(accepted_by), wire_name))
    return table(("option", "meaning", "default", "accepted by", "on the wire"), rows)
