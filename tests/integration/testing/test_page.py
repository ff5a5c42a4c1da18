"""The snippets of docs/guides/howto/testing.md and its reference, as they are written there."""

import re
import textwrap
from pathlib import Path

import pytest

pytest_plugins = ["pytester"]

DOCS = Path(__file__).parents[3] / "docs"
PAGES = [DOCS / "guides/howto/testing.md", DOCS / "reference/testing.md"]
TEXT = "".join(page.read_text("utf-8") for page in PAGES)
SNIPPETS = re.findall(r"```python\n(.*?)```", TEXT, re.S)
(STRICT_FIXTURE,) = [text for text in SNIPPETS if ".dead()" in text]


@pytest.mark.lengthy
def test_snippets(pytester: pytest.Pytester) -> None:
    plain = [text for text in SNIPPETS if "Broker()" in text]
    (conftest,) = [text for text in SNIPPETS if "pytest_plugins" in text]
    suites = [text for text in SNIPPETS if "def test_" in text]
    assert len(plain) + len(suites) + len([conftest, STRICT_FIXTURE]) == len(SNIPPETS)
    pytester.makeconftest(conftest)
    tests = [
        f"def test_snippet_{number}():\n{textwrap.indent(text, '    ')}"
        for number, text in enumerate(plain)
    ]
    files = {f"test_suite_{number}": text for number, text in enumerate(suites)}
    pytester.makepyfile(test_plain="\n".join(tests), **files)
    outcome = pytester.inline_run("-q", "-p", "no:asyncio")
    outcome.assertoutcome(passed=6)


def test_the_strict_fixture_reports_only_the_test_whose_task_fails(
    pytester: pytest.Pytester,
) -> None:
    (suite,) = [text for text in SNIPPETS if "def test_a_mail_fails" in text]
    pytester.makeconftest('pytest_plugins = ["taskq.testing.fixtures"]')
    pytester.makepyfile(test_strict=suite + STRICT_FIXTURE)
    outcome = pytester.inline_run("-q", "-p", "no:asyncio")
    (failure,) = outcome.getfailures()
    assert failure.nodeid.endswith("test_a_mail_fails")
    assert "ConnectionError" in failure.longreprtext
