"""The pages and examples of the previous release work on the present code.

Those that the present tree has unchanged are left to its own tests. Comments do not count as
changes; see `content` and `script_of`.

If one fails here, mend the code, or add to `REWORDED`.
"""

import ast
import re
import shutil
import warnings
from pathlib import Path

import pytest

from chaos.live.released import PACKAGES, ROOT, NoHistory
from chaos.live.upgrade import PREVIOUS
from tests.integration.docs.page import blocks_of
from tests.integration.releases.replay import Outcomes, Replay

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

# Texts as the release has them in its pages or tests, and as they are now. List only messages for
# people that have new words, results that the release had wrong, and steps that are not played.
REWORDED = {
    # In the release, a submit by gRPC did not get the retries of its function.
    "TASK_STATE_COMPLETED Hello, Ann 3": "TASK_STATE_COMPLETED Hello, Ann 10",
    # In the release, a total timeout discarded the task.
    'total_timeout=3).submit("eve@example.org").result(timeout=30)\nexcept taskq.TaskCancelled': (
        'total_timeout=3).submit("eve@example.org").result(timeout=30)\nexcept taskq.TaskFailed'
    ),
    # The release did not say that the messages of a group differ.
    "ValueError: card declined for order 47...\n  the latest": (
        "ValueError: card declined for order 47...\n  the messages differ:\n...\n  the latest"
    ),
    # The release named no remedy for a set.
    "is a set, which json cannot carry\n": (
        "is a set, which json cannot carry; convert it to a list\n"
    ),
    # The tutorial is played from after its installation.
    "pip install --quiet 'taskq": "pip install --quiet --find-links . 'taskq",
    # The release reported success for a batch with a refused task, and for a refused row.
    '{"answers":[{"ok":true,': '{"type":"BATCH_FAILED",...,"answers":[{"ok":true,',
    "relay --once 2>/dev/null\nSent 0 rows.": (
        "relay --once 2>/dev/null || echo 'Rows are stuck.'\nSent 0 rows.\nRows are stuck."
    ),
}

# The tests that play a page or an example, below tests/integration of a release that has them.
PLAYERS = (
    "examples",
    "docs",
    "client/test_docs.py",
    "testing/test_page.py",
    "cluster/test_maps.py::test_the_page",
    "contrib_celery/test_program.py::test_both_kinds_of_worker_as_the_page_shows_them",
    "gateway/grpc/test_nodejs.py",
)
LEFT_OUT = (
    # These run no program of taskq.
    "docs/test_page.py",
    "docs/test_readme.py::test_links_lead_somewhere",
    "examples/test_index.py",
    # These run in pytest's own process, which imports the release.
    "docs/test_faq.py",
    "docs/test_job_status_page.py",
    "testing/test_page.py::test_the_strict_fixture_reports_only_the_test_whose_task_fails",
    "examples/test_orders.py::test_a_cancellation_during_the_charge_refunds_what_was_paid",
    "examples/test_orders.py::test_a_declined_charge_is_not_refunded",
    "examples/test_orders.py::test_a_refunded_order_is_charged_again_before_it_ships",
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


def replay(home: Path, code: Path | None) -> Replay:
    edits = REWORDED | PORTS if code else PORTS
    try:
        return Replay(PREVIOUS, home, code, edits)
    except NoHistory as error:
        pytest.skip(str(error))


def edited(path: Path) -> str:
    """The text of a file, in the present wording."""
    text = re.sub(r"(?<=taskq.cluster.)\d[\w.]*", "VERSION", path.read_text("utf-8", "replace"))
    for old, new in REWORDED.items():
        text = text.replace(old, new)
    return text


def without_comments(source: str) -> str:
    """Python code without its comments, layout and future import. A fragment stays as it is."""
    try:
        return ast.unparse(ast.parse(source.replace("from __future__ import annotations", "")))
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
                listed = re.findall(r'PAGES\["([\w-]+)"\] = .*/([\w-]+)\.md"', source)
                subjects = {stem: subject for subject, stem in listed}
                for page in sorted({*tree.glob("docs/**/howto/*.md"), *read}):
                    subject = subjects.get(page.stem, page.stem)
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


def unchanged_tests(folder: Path) -> list[str]:
    """The tests of the release that play the same as those of the present tree."""
    try:
        tree = PREVIOUS.extract(folder, "README.md", "docs", "examples", "tests/integration")
    except NoHistory as error:
        pytest.skip(str(error))
    present = plays(ROOT)
    return [test for test, play in plays(tree).items() if play == present.get(test)]


def compare(home: Path, code: Path, keywords: str, *left_out: str) -> Outcomes:
    """Plays what `keywords` select on `code`. Only what passes on the release counts as failed."""
    here = replay(home / "here", code)
    tests = [f"tests/integration/{player}" for player in PLAYERS]
    options = [f"--deselect=tests/integration/{one}" for one in LEFT_OUT]
    options += [f"--{how}={one}" for one in left_out for how in ("ignore", "deselect")]
    passed, failed = here.run(tests, "-k", keywords, "-n3", "--dist=loadfile", *options)
    if failed:
        # Some released tests assert times, and cannot be mended. They get a second try, alone.
        again, failed = here.run(failed)
        passed |= again
    excused = 0
    if failed:
        for test, report in replay(home / "there", None).run(failed).failed.items():
            warnings.warn(f"{test} also fails on the release itself:\n{report}", stacklevel=1)
            del failed[test]
            excused += 1
    assert excused <= (len(passed) + len(left_out)) // 20, (
        "too much fails on the release itself; see the warnings"
    )
    return Outcomes(passed, failed)


def test_pages_and_examples(tmp_path: Path) -> None:
    unchanged = unchanged_tests(tmp_path / "release")
    passed, failed = compare(tmp_path, ROOT, f"not ({OPERATIONS})", *unchanged)
    assert not failed, "\n".join(f"{test}\n{report}" for test, report in failed.items())
    for part in ("test_the_page[retries]", "test_thumbnails", "test_app_page", "client/test_docs"):
        assert any(part in test for test in (*passed, *unchanged)), f"{part} was not played"


@pytest.mark.thorough
def test_pages_for_operators(tmp_path: Path) -> None:
    passed, failed = compare(tmp_path, ROOT, OPERATIONS)
    assert not failed, "\n".join(f"{test}\n{report}" for test, report in failed.items())
    assert len(passed) >= 3


@pytest.mark.thorough
def test_a_break_is_noticed(tmp_path: Path) -> None:
    broken = tmp_path / "broken"
    for name in PACKAGES:
        shutil.copytree(ROOT / name, broken / name)
    shutil.copy(ROOT / "pyproject.toml", broken)
    with (broken / "taskq/__init__.py").open("a") as file:
        file.write("_loading.load_all()\ndel App\n")  # or its first use would load it again
    _, failed = compare(tmp_path, broken, "test_howto and retries")
    (report,) = failed.values()
    assert "has no attribute 'App'" in report
