"""The names, commands, settings, metrics and loggers that the previous release documents stay."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.live.released import ROOT, NoHistory
from chaos.live.upgrade import PREVIOUS, environment

pytestmark = pytest.mark.slow

Interface = dict[str, dict[str, list[str]]]
# Patterns of differences that are intended, each with the reason.
ALLOWED = {
    r"setting broker\.queue_bytes_threshold no longer: defaults to `1GiB`": "It follows the disks.",
    r"setting persistence\.dead_letter_max_bytes no longer: defaults to `1GiB`": (
        "Dead letters are not deleted for their size."
    ),
}
# The user manual, without the pages for contributors.
MANUAL = (
    "README.md",
    "docs/*.md",
    "docs/guides/**/*.md",
    "docs/operations/**/*.md",
    "docs/reference/**/*.md",
)
# A block of code, or code within a line.
CODE = re.compile(r"^```.*?^```|`[^`\n]+`", re.MULTILINE | re.DOTALL)


def words_in_code(text: str) -> set[str]:
    """The names in a page's code. One that is called appears also with a parenthesis: `App(`."""
    code = "\n".join(CODE.findall(text))
    return {*re.findall(r"\w+", code), *re.findall(r"\w+\(", code)}


class Manual:
    """Knows which Python names the user manual of a tree shows."""

    def __init__(self, root: Path) -> None:
        pages = [page for pattern in MANUAL for page in root.glob(pattern)]
        self.text = "\n".join(page.read_text("utf-8") for page in pages)
        self._all_words = words_in_code(self.text)
        # For each name on the API pages, the words of its page.
        self._api_words: dict[str, set[str]] = {}
        for page in root.glob("docs/reference/api/*.md"):
            text = page.read_text("utf-8")
            for heading in re.findall(r"^## ([\w.]+)$", text, re.MULTILINE):
                self._api_words[heading] = {heading.rpartition(".")[2], *words_in_code(text)}

    def shows(self, name: str) -> bool:
        """Whether it shows a name such as `taskq.App`, `taskq.App()` or `taskq.App.task`."""
        parts = re.fullmatch(r"taskq\.((?:[a-z_]+\.)*)(\w+)(\(\))?(?:\.(\w+))?", name)
        assert parts is not None, name
        package, owner, call, member = parts.groups()
        words = self._api_words.get(package + owner, self._all_words)
        if call:
            return f"{owner}(" in words
        if member is None or member.startswith("__"):
            return owner in words
        return {owner, member} <= words


def interface_of(root: Path) -> Interface:
    command = [sys.executable, Path(__file__).with_name("interface.py"), root]
    variables = {**environment(root), "TASKQ_BUILD": "pure"}
    found: Interface = json.loads(subprocess.check_output(command, env=variables))
    # Other tests keep these two pages equal to the code.
    (settings_page,) = root.glob("docs/**/configuration.md")
    settings = settings_page.read_text("utf-8")
    for name, default in re.findall(r"^\| `(\w+\.\S+)` \| (.*?) \|", settings, re.MULTILINE):
        found[f"setting {name}"] = {"facts": [f"defaults to {default}"]}
    for page in root.glob("docs/**/metrics.md"):
        for name, labels in re.findall(r"`(tq_\w+)\{([\w, ]+)\}`", page.read_text("utf-8")):
            found[f"metric {name}"] = {"facts": [f"has {x}" for x in re.findall(r"\w+", labels)]}
        for name in re.findall(r"`(tq_\w+)`", page.read_text("utf-8")):
            found.setdefault(f"metric {name}", {})
    return found


def loggers_of(root: Path) -> set[str]:
    names = set()
    for path in (*root.glob("taskq/**/*.py"), *root.glob("cluster/**/*.py")):
        module = ".".join(path.relative_to(root).with_suffix("").parts)
        given = re.findall(r'get_?[lL]ogger\((?:__name__|"(.+?)")\)', path.read_text("utf-8"))
        names |= {name or module for name in given}
    return names


def differences(old: Interface, new: Interface) -> Iterator[str]:
    for name, was in sorted(old.items()):
        if name not in new:
            yield f"{name} is gone"
            continue
        for fact in sorted({*was.get("facts", ())} - {*new[name].get("facts", ())}):
            yield f"{name} no longer: {fact}"
        for argument in sorted({*new[name].get("required", ())} - {*was.get("required", ())}):
            yield f"{name} now requires {argument}"


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The packages and the manual of the previous release."""
    try:
        root = PREVIOUS.copy_packages(tmp_path_factory.mktemp("release"))
        return PREVIOUS.extract(root, "README.md", "docs")
    except NoHistory as error:
        pytest.skip(str(error))


def test_nothing_documented_is_taken_away(release: Path) -> None:
    manual = Manual(release)
    documented = {
        name: facts
        for name, facts in interface_of(release).items()
        if not name.startswith("taskq.") or manual.shows(name)
    }
    samples = {
        "taskq.Client.submit",
        "taskq.AsyncClient.submit",
        "taskq.outbox.Relay.drain",
        "taskq.testing.Broker.run",
        "$ taskq dead redrive",
        "setting broker.port",
        "metric tq_feature_level",
    }
    assert samples <= documented.keys()
    assert "takes max_retries=" in documented["taskq.App.task"]["facts"]
    assert "taskq.Worker.room_made" not in documented

    breaks = [
        difference
        for difference in differences(documented, interface_of(ROOT))
        if not any(re.fullmatch(pattern, difference) for pattern in ALLOWED)
    ]
    assert not breaks, "\n".join(breaks)


def test_the_comparison_finds_each_kind_of_break() -> None:
    old: Interface = {"removed": {}, "changed": {"facts": ["takes delay="], "required": []}}
    new: Interface = {"added": {}, "changed": {"facts": ["takes queue="], "required": ["queue"]}}
    assert list(differences(old, new)) == [
        "changed no longer: takes delay=",
        "changed now requires queue",
        "removed is gone",
    ]


def test_documented_loggers_keep_their_names(release: Path) -> None:
    documented = set(re.findall(r"logger\s+`([\w.]+)`", Manual(release).text))
    assert {"audit", "taskq.worker"} <= documented
    assert documented <= loggers_of(ROOT)
