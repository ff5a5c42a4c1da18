"""The pages and examples of each release work on the present code.

What a later release or the present tree has unchanged is played only there. Comments
do not count as changes; see `content` and `script_of`.

If one fails here, mend the code. There are two exceptions: add a message for people that has new
words to `REWORDED`, and a result that the release had wrong to `CORRECTED`.
"""

import ast
import re
import shutil
import warnings
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from chaos.live.released import PACKAGES, RELEASES, ROOT, NoHistory
from tests.integration.docs.page import blocks_of
from tests.integration.releases.replay import Outcomes, Replay

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]


class Corrected(NamedTuple):
    """A wrong result that a released page shows, and what the present code gives instead."""

    wrong: str
    right: str
    reason: str


CORRECTED = (
    Corrected(
        "node1=HOST:PORT,node2=127.0.0.1:17382\n",
        "node1=127.0.0.1:17381,node2=127.0.0.1:17382\n",
        "`taskq cluster add` advised a placeholder although it knew the address of the member.",
    ),
)
# As a release has it in its pages or tests, and as it is now. They are replaced in this order.
REWORDED = {
    # taskq up
    "node2 leads.": "...\nnode2 is the leader.",  # 0.1.0 had no lines for REST and gRPC
    " leads now (term": " is now the leader (term",
    " ended (signal 9)": " exited (signal 9)",
    ".log. It ends with:": ".log. Last lines:",
    "(?= leads| ended| is started|": "(?= is (?:now )?the leader| exited|",
    # taskq dead list --group
    "order #...\n  the latest: ...\n": "order 47...\n  the latest: ...\n...\n",
    # Times are followed by their zone.
    "until 2027-02-03 10:15:04\n": "until 2027-02-03 10:15:04 ...\n",
    "every 2 s  10:18:20\n": "every 2 s  10:18:20 ...\n",
    # taskq cluster
    "members serve; the cluster goes on without any one of them": "nodes are healthy; one may fail",
    "members serve; the loss of another one stops the cluster": (
        "nodes are healthy; the cluster stops if one more fails"
    ),
    "'All 3 members serve'": "'All 3 nodes are healthy'",
    "'another raft.secret'": "'a different raft.secret'",
    "holds everything up to": "has everything up to",
    "leaves node1 alone, in a new": "makes node1 the only member of a new",
    "is a member now:": "is now a member:",
    "Before any of them starts again, name all in its raft.peers:": "... raft.peers:",
    "Before a member is restarted, set its raft.peers to all members:": "... raft.peers:",
    "Put the address of the Raft port of node1 in the place of HOST:PORT.\n": "",
    "Replace HOST:PORT by the address of the Raft port of node1.\n": "",
    # Other commands, the worker's log, and the `detail` of a REST error
    "Worker ended": "Worker stopped",
    ".backup: whole": ".backup: valid",
    "wait until `taskq unblock`": "are blocked until `taskq unblock`",
    "Pause: the limit openai is closed": "Pause: asked to close the limit openai",
    "unknown; there are:": "unknown field; the fields are:",
    # The text of a task's error is followed by its place in the source.
    "the mail server does not answer\n": "the mail server does not answer...\n",
    "'bob' has no @\n": "'bob' has no @...\n",
}
# A page shows a refusal with a payload that is too large, and the default limit has been raised.
TOO_LARGE = {"bytes(2_000_000)": "bytes(4_000_000)"}
EDITS = REWORDED | TOO_LARGE | {one.wrong: one.right for one in CORRECTED}

# The tests that play a page or an example, below tests/integration of a release that has them.
PLAYERS = (
    "examples",
    "docs",
    "app/test_docs.py",
    "client/test_docs.py",
    "testing/test_page.py",
    "cluster/test_maps.py::test_the_page",
    "contrib_celery/test_program.py::test_both_kinds_of_worker_as_the_page_shows_them",
    "gateway/test_grpc_nodejs.py",
    "gateway/grpc/test_nodejs.py",
)
LEFT_OUT = (
    # These run no program of taskq.
    "docs/test_page.py",
    "docs/test_readme.py::test_links_lead_somewhere",
    "docs/test_search.py",
    "examples/test_index.py",
    # This one runs in pytest's own process, which imports the release.
    "docs/test_faq.py",
    # These install one particular version.
    "docs/test_production_page.py",
    "docs/test_upgrading_page.py",
)
# Pages for operators. They take long, and are thorough tests in the present tree, too.
OPERATIONS = "test_backup_pages or test_health_page"
# Two of them have fixed ports, which the present pages may be using at the same time.
PORTS = {
    before + old: before + new
    for before in ("port=", "127.0.0.1:")
    for old, new in (("173", "172"), ("647", "657"), ("648", "658"))
}
# The pages of 0.1.0 expect a restored cluster at the ports of the first one, and know no gateway.
OWN_PORTS = {
    'somebody.follow((DOCS / "operations" / f"{page}.md")': (
        'somebody._environment.update(TASKQ_BROKER__PORT="17290",'
        ' TASKQ_API__REST_PORT="0", TASKQ_API__GRPC_PORT="0");'
        ' somebody.follow((DOCS / "operations" / f"{page}.md")'
    )
}
# The player of the recipes kills a worker once six calls have finished. Its broker and client are
# those of the release, which list the present worker's notes about turns among the steps.
FINISHED_CALLS = {
    "len(app.client.steps.read(handle.id).steps) == 6": (
        'sum("/(turn " not in step.name for step in app.client.steps.read(handle.id).steps) == 6'
    )
}
# Releases do not know the browser that CI installs.
BROWSER = {'NAMES = ("chromium",': 'NAMES = ("chromium-headless-shell", "chromium",'}


def replay(version: str, home: Path, code: Path | None) -> Replay:
    edits = EDITS | PORTS | OWN_PORTS | FINISHED_CALLS if code else PORTS
    try:
        return Replay(RELEASES[version], home, code, edits | BROWSER)
    except NoHistory as error:
        pytest.skip(str(error))


def edited(path: Path) -> str:
    """The text of a file, in the present wording."""
    text = re.sub(r"(?<=taskq.cluster.)\d[\w.]*", "VERSION", path.read_text("utf-8", "replace"))
    for old, new in EDITS.items():
        text = text.replace(old, new)
    return text


def without_comments(source: str) -> str:
    """Python code without its comments and layout. A fragment stays as it is."""
    try:
        return ast.unparse(ast.parse(source))
    except SyntaxError:
        return source


def content(path: Path) -> object:
    """What counts of a file: of a page, only its blocks, and of Python code, no comment."""
    text = edited(path)
    if path.suffix == ".md":
        return [
            without_comments(block.body) if block.kind == "python" else block.body
            for block in blocks_of(text)
        ]
    return without_comments(text) if path.suffix == ".py" else text


def script_of(player: Path) -> list[str]:
    """What counts of a player: its assertions, and the strings that it types or expects. How it
    calls the helpers of its release does not count."""
    nodes = list(ast.walk(ast.parse(edited(player))))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    constants = [node for node in nodes if isinstance(node, ast.Constant)]
    strings = [node for node in constants if isinstance(node.value, str | bytes)]
    assertions = [node for node in nodes if isinstance(node, ast.Assert)]
    return sorted(ast.unparse(node) for node in (*strings, *assertions) if node not in docstrings)


def plays(tree: Path) -> dict[str, list[object]]:
    """For each player that CI runs in a tree: its script, and the pages and example it names."""
    found = {}
    pages = sorted([tree / "README.md", *tree.glob("docs/**/*.md")])
    tests = tree / "tests/integration"
    for player in (tests / one.partition("::")[0] for one in PLAYERS):
        for test in [player] if player.is_file() else player.rglob("test_*.py"):
            name, source = str(test.relative_to(tree)), test.read_text("utf-8")
            named = re.findall(r'([\w-]+\.md)"', source)
            read = [page for page in pages if page.name in named]
            if "mark.thorough" in source:
                continue
            if test.name == "test_howto.py":
                # A guide is played together with the reference of the same name.
                for page in sorted({*tree.glob("docs/**/howto/*.md"), *read}):
                    subject = page.stem.removesuffix("-reference")
                    found.setdefault(f"{name}::test_the_page[{subject}]", []).append(content(page))
                continue
            if test.name == "test_recipes.py":
                read = [page for page in pages if f'"{page.stem}"' in source]
                read += [test.with_name("model.py"), test.with_name("requirements.txt")]
            if player.name == "examples" or "grpc" in name:
                example = "grpc" if "grpc" in name else test.stem.removeprefix("test_")
                files = sorted((tree / "examples" / example).rglob("*"))
                read = [page for page in read if page.name != "README.md"]
                read += [one for one in files if one.is_file() and one.suffix != ".pyc"]
            if read:
                found[name] = [script_of(test), *map(content, read)]
    return found


@pytest.fixture(scope="module")
def repeated(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """For each release, the tests that play the same as in the next one, or in the present tree."""
    paths = ("README.md", "docs", "examples", "tests/integration")
    try:
        trees = [one.extract(tmp_path_factory.mktemp("tree"), *paths) for one in RELEASES.values()]
    except NoHistory as error:
        pytest.skip(str(error))
    pairs = pairwise(map(plays, (*trees, ROOT)))
    return {
        version: [test for test in ours if ours[test] == later.get(test)]
        for version, (ours, later) in zip(RELEASES, pairs, strict=True)
    }


def compare(version: str, home: Path, code: Path, keywords: str, *left_out: str) -> Outcomes:
    """Plays what `keywords` select on `code`. Only what passes on the release counts as failed."""
    here = replay(version, home / "here", code)
    tests = [f"tests/integration/{one}" for one in PLAYERS]
    tests = [one for one in tests if (here.tree / one.partition("::")[0]).exists()]
    options = [f"--deselect=tests/integration/{one}" for one in LEFT_OUT]
    options += [f"--{how}={one}" for one in left_out for how in ("ignore", "deselect")]
    passed, failed = here.run(tests, "-k", keywords, "-n3", "--dist=loadfile", *options)
    if failed:
        # Some released tests assert times, and cannot be mended. They get a second try, alone.
        again, failed = here.run(failed)
        passed |= again
    excused = 0
    if failed:
        for test, report in replay(version, home / "there", None).run(failed).failed.items():
            warnings.warn(f"{test} also fails on {version} itself:\n{report}", stacklevel=1)
            del failed[test]
            excused += 1
    assert excused <= (len(passed) + len(left_out)) // 20, (
        "too much fails on the release itself; see the warnings"
    )
    return Outcomes(passed, failed)


@pytest.mark.parametrize("version", RELEASES)
def test_pages_and_examples(version: str, tmp_path: Path, repeated: dict[str, list[str]]) -> None:
    passed, failed = compare(version, tmp_path, ROOT, f"not ({OPERATIONS})", *repeated[version])
    assert not failed, "\n".join(f"{test}\n{report}" for test, report in failed.items())
    # Version 0.4.0 moved the test of the app's guide.
    app_guide = "app/test_docs" if RELEASES[version].level < 4 else "docs/test_app_page"
    for part in ("test_the_page[retries]", "test_thumbnails", app_guide, "client/test_docs"):
        assert any(part in one for one in (*passed, *repeated[version])), f"{part} was not played"


@pytest.mark.thorough
@pytest.mark.parametrize("version", RELEASES)
def test_pages_for_operators(version: str, tmp_path: Path) -> None:
    passed, failed = compare(version, tmp_path, ROOT, OPERATIONS)
    assert not failed, "\n".join(f"{test}\n{report}" for test, report in failed.items())
    assert len(passed) >= 3


def test_a_break_is_noticed(tmp_path: Path) -> None:
    broken = tmp_path / "broken"
    for name in PACKAGES:
        shutil.copytree(ROOT / name, broken / name)
    shutil.copy(ROOT / "pyproject.toml", broken)
    with (broken / "taskq/__init__.py").open("a") as file:
        file.write("_loading.load_all()\ndel App\n")  # or its first use would load it again
    _, failed = compare("0.1.0", tmp_path, broken, "test_howto and retries")
    (report,) = failed.values()
    assert "has no attribute 'App'" in report
